"""Lists the submitter's programs, so that a worker can tell one that it lacks from one that is missing at home too."""

import os
import re
from typing import TYPE_CHECKING

from zlb.commands.line.references import mark_values
from zlb.commands.line.simple_commands import list_certain_programs, list_optional_programs
from zlb.commands.requirements import BEFORE_REMEDY
from zlb.commands.submitter.path_advice import advise
from zlb.commands.variables import resolve_search_path
from zlb.commands.worker.missing_programs import ProgramNeeds, list_names, pack_names

if TYPE_CHECKING:
    from zlb.commands.submitter.plan import CommandPlan


def describe_programs(plan: CommandPlan, lists_all: bool) -> ProgramNeeds:
    """Without `lists_all`, as for volunteers, only the programs that the line names are revealed."""
    line = mark_values(plan.command)
    named = set(re.findall(r"[\w.+-]+", line))
    home = []
    seen: set[str] = set()
    for folder in resolve_search_path(plan.environment, plan.directory).split(os.pathsep):
        names = set(list_names(folder)) - seen
        if not lists_all:
            names &= named
        seen |= names
        if names:
            is_sent = plan.project and plan.project.parts.contains(folder)
            is_of_no_use = is_sent or os.path.basename(folder) == "shims"  # those of pyenv only forward
            advice = advise(plan, [] if is_of_no_use or not lists_all else [folder])
            home.append((BEFORE_REMEDY + advice, pack_names(names)))
    certain = list_certain_programs(line, plan.function_names)
    return ProgramNeeds(tuple(home), tuple(certain), tuple(sorted(list_optional_programs(line))))
