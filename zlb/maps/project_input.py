"""A map takes its project when it begins, but reads its input later, which may write files or wait for them."""

import os
from collections.abc import Iterable, Iterator
from operator import length_hint
from pathlib import PurePath
from types import GeneratorType
from typing import Any

from zlb.maps.input_reader import BlockingInput
from zlb.maps.plan import MapRequest
from zlb.maps.result_iterator import Results
from zlb.workspace.inputs.checkpoint_files import note_checkpoint
from zlb.workspace.project.named_paths import NamedPaths
from zlb.workspace.project.project_files import ProjectFiles


def scan_for_map(project: ProjectFiles, request: MapRequest) -> MapRequest:
    """Scan the project, and return the request with the input to use. Raise `ZlbError`."""
    iterables = list(map(_finish_stage, request.iterables))
    if request.checkpoint:
        note_checkpoint(request.checkpoint)
    named = NamedPaths(project.scan_now())
    for index, items in enumerate(iterables):
        if isinstance(items, BlockingInput):
            iterables[index] = BlockingInput(_check_each(items, named))
        elif isinstance(items, GeneratorType | map | filter | Results):
            iterables[index] = _check_each(items, named)
    return request._replace(iterables=tuple(iterables))


def _finish_stage(items: Iterable[Any]) -> Iterable[Any]:
    """In `map(second, map(first, items))`, the second stage needs the first one's files. An endless one stays lazy."""
    if isinstance(items, Results) and length_hint(items):
        return list(items)
    return items


def _check_each(items: Iterable[Any], named: NamedPaths) -> Iterator[Any]:
    for item in items:
        named.check_late(_list_paths(item))
        yield item


def _list_paths(item: object) -> list[str]:
    values = item if type(item) is tuple else (item,)
    return [os.fspath(value) for value in values if isinstance(value, str | PurePath)]
