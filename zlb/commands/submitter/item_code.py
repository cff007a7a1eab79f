"""Finds the files of items that are themselves code, for a checkpoint without a project.

Such an item is a whole command, as in `zlb run < jobs.txt`, or a script, as in `python {}`.
"""

from functools import lru_cache

from zlb.commands.line.placeholders import Item
from zlb.commands.line.references import (
    find_script_on_path,
    join_programs,
    list_line_inputs,
    list_scripts,
    runs_a_value,
)
from zlb.commands.submitter.plan import CommandPlan


class ItemCode:
    """The search of one run. Most of its items run the same few scripts, so those are read once."""

    def __init__(self, plan: CommandPlan) -> None:
        self._plan = plan
        self._runs_a_value = runs_a_value(plan.command)
        self._find_program = lru_cache(find_script_on_path)
        self._search_scripts = lru_cache(plan.search_scripts)

    def list_files(self, item: Item, number: int) -> list[str]:
        """Return the paths that an item and its scripts may read; none if it is only data."""
        plan = self._plan
        line = plan.find_line(item, plan.find_template(item).read(item, number))
        if not (line or self._runs_a_value):
            return []
        line = line or plan.show(item, number)
        scripts = list_scripts(line, plan.directory, self._find_program).values()
        found = self._search_scripts(join_programs(line), *scripts)
        return [*list_line_inputs(line), *scripts, *found.sources, *found.settings, *found.data]
