"""Passes the requests of a scope to its offer, which is imported and made on first use."""

from collections.abc import Callable, Mapping
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.core.software import PACKAGE, PACKAGE_LIST, Wanted
from zlb.software.conda.requests import CONDA_ARCHIVE, CONDA_INSTALLER, CONDA_LIST, PYTHON_SCOPE, name_kind

if TYPE_CHECKING:
    from zlb.software.conda.offer import CondaOffer
    from zlb.software.supply import Provider


def offer_environment(position: int, prefix: Path, variables: Mapping[str, str]) -> dict[str, Provider]:
    def make_offer() -> CondaOffer:
        from zlb.software.conda.offer import EnvironmentOffer

        return EnvironmentOffer(prefix, variables)

    return _list_providers(position, cache(make_offer))


def offer_python() -> dict[str, Provider]:
    def make_offer() -> CondaOffer:
        from zlb.software.conda.offer import PythonOffer

        return PythonOffer()

    return _list_providers(PYTHON_SCOPE, cache(make_offer))


def _list_providers(scope: int | str, get_offer: Callable[[], CondaOffer]) -> dict[str, Provider]:
    def answer(kind: str, wanted: Wanted, folder: Path) -> Path:
        return get_offer().answer(replace(wanted, kind=kind), folder)

    kinds = CONDA_LIST, CONDA_ARCHIVE, CONDA_INSTALLER, PACKAGE_LIST, PACKAGE
    return {name_kind(scope, kind): partial(answer, kind) for kind in kinds}
