"""The kinds of requests for conda packages.

A run may have several environments, and a Python besides. Each has a *scope*, which precedes the kind of its requests:
`conda-0.list`, `conda-python.archive`. What pip has added is requested as usual, but in that scope.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.core.software import Wanted

if TYPE_CHECKING:
    from zlb.software.supply import Answer, SubmitterLink

CONDA_LIST = "list"
"""A `CondaList` for a platform. In `PYTHON_SCOPE`, the request's name is the minor version."""
CONDA_ARCHIVE = "archive"
"""A file of such a list. The name is its `sha256`."""
CONDA_INSTALLER = "installer"
"""The program micromamba for a platform."""
PYTHON_SCOPE = "python"
"""The scope of an environment is its position in `PackageOrigin.conda`."""


def narrow_link(link: SubmitterLink, scope: int | str) -> SubmitterLink:
    """Return a link whose requests are in a scope."""

    def fetch(wanted: Sequence[Wanted]) -> Sequence[Answer]:
        return link.fetch([replace(one, kind=name_kind(scope, one.kind)) for one in wanted])

    return link._replace(fetch=fetch)


def name_kind(scope: int | str, kind: str) -> str:
    return f"conda-{scope}.{kind}"
