"""The names by which pickles refer to classes and functions that are defined elsewhere.

Checkpoints, their digests, job folders and peers of other releases know these names, so they are a format. `import zlb`
registers a module for each, which forwards to the definition on first use. The definition carries `@keep_name`, so
new pickles have the same name as old ones. Anything else that pickles name must stay where it is, or be added here.
"""

import sys

TYPE_CHECKING = False  # as in `typing`, which takes 5 ms to load
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any, TypeVar

    Definition = TypeVar("Definition", bound=Callable[..., Any])
else:
    ModuleType = type(sys)

DEFINITIONS: dict[str, dict[str, str]] = {
    "zlb.api.errors": {
        name: f"zlb.core.grid_errors:{name}" for name in ("JobFailed", "Refused", "Unreachable", "WorkerLost")
    },
    "zlb.api.word_search": {"WordHit": "zlb.search.word_search:WordHit"},
    "zlb.calls.commands": {},
    "zlb.calls.commands.execution": {
        "_load": "zlb.commands.execution:load_with_words",
        "_load_new": "zlb.commands.execution:load_command",
        "load_requirements": "zlb.commands.requirements:load_requirements",
        "CommandCode": "zlb.commands.command_call:CommandCode",
        "ItemSettings": "zlb.commands.released_forms:ItemSettings",
        "CommandFailed": "zlb.calls.exchange.command_errors:CommandFailed",
        "CommandNotFound": "zlb.calls.exchange.command_errors:CommandNotFound",
    },
    "zlb.calls.commands.shared_directory": {
        "check_proof": "zlb.commands.shared_directory:check_proof",
        "DirectoryNotShared": "zlb.commands.shared_directory:DirectoryNotShared",
    },
    "zlb.calls.input_files": {"File": "zlb.workspace.inputs.input_files:File"},
    "zlb.calls.files": {},
    "zlb.calls.files.project": {},
    "zlb.calls.files.project.definition": {
        "Project": "zlb.workspace.project.definition:Project",
        "ProjectError": "zlb.workspace.project.definition:ProjectError",
    },
}
"""For each module and name in pickles, where it is defined."""


class _ForwardingModule(ModuleType):
    """A module that has only the names in `DEFINITIONS`."""

    def __getattr__(self, name: str) -> object:
        place = DEFINITIONS[self.__name__].get(name)
        if place is None:
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        module, _, attribute = place.partition(":")
        definition = getattr(__import__(module, fromlist=[attribute]), attribute)
        setattr(self, name, definition)
        return definition


def register_modules() -> None:
    for module in DEFINITIONS:
        sys.modules[module] = _ForwardingModule(module)


def keep_name[Definition: Callable[..., Any]](definition: Definition) -> Definition:
    """Make pickles refer to a class or function by its name in `DEFINITIONS`."""
    place = f"{definition.__module__}:{definition.__name__}"
    for module, places in DEFINITIONS.items():
        for name in places:
            if places[name] == place:
                definition.__module__ = module
                definition.__name__ = definition.__qualname__ = name
                return definition
    raise LookupError(f"{place} is missing from {__name__}.DEFINITIONS")
