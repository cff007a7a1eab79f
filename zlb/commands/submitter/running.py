"""The description of a run, and its items as the input of a `map`."""

import glob
import os
import pickle
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from msgspec.structs import replace

from zlb.commands.command_call import CommandCall
from zlb.commands.display import RunDisplay
from zlb.commands.execution import ShellCommand
from zlb.commands.item_extras import ItemExtras
from zlb.commands.line.placeholders import SLOT, Item
from zlb.commands.released_forms import Row, decode_row, encode_row
from zlb.commands.requirements import ItemNeeds, expand
from zlb.commands.settings import CommandSettings
from zlb.commands.submitter.directory_choice import CanReach, DirectoryChoice, RequireDirectory
from zlb.commands.submitter.item_code import ItemCode
from zlb.commands.submitter.named_files import NamedFiles, advise_on_git, drop_named
from zlb.commands.submitter.plan import TEMPORARY, CommandPlan
from zlb.core.humanize import clip
from zlb.core.limits import COMMAND_OUTPUT_BYTES_MAX
from zlb.maps.halting import HaltRule
from zlb.maps.input_reader import BlockingInput
from zlb.maps.slot_numbers import SLOT_MARK
from zlb.workspace.moved_in.remains import SpareTrail
from zlb.workspace.sharing_tokens import SharingTokens

if TYPE_CHECKING:
    from zlb.commands.submitter.blocks import Blocks, BlockWindow
    from zlb.commands.submitter.requirement_search import RequirementSearch


class RunOptions(NamedTuple):
    """How commands run. Times are in seconds."""

    jobs: int | None = None
    timeout: float | None = None
    tries: int = 1
    memory: int | None = None
    cores: int | None = None
    wait: float | None = None
    halt: HaltRule | None = None
    output_bytes_max: int = COMMAND_OUTPUT_BYTES_MAX
    checkpoint: Path | None = None
    if_changed: str = "error"
    volunteers: bool = False
    verify: str | None = None
    keeps_order: bool = False
    is_live: bool = False
    tags_lines: bool = False
    gpus: float = 0
    labels: tuple[str, ...] = ()
    echo_stream: int = 0
    job_log: bytes = b""
    appends_to_log: bool = False
    """See `RunDisplay` for these three."""
    keeps_versions: bool = True


class CommandRun(NamedTuple):
    """All that a run needs besides machines."""

    plan: CommandPlan
    items: Iterable[Item]
    options: RunOptions

    def list_labels(self) -> set[str] | None:
        """Return the items as the journal names them; None if they arrive during the run."""
        return set(map(label_item, self.items)) if isinstance(self.items, Sized) else None

    def describe(self, prints_json: bool) -> RunDisplay:
        options = self.options
        return replace(
            self.plan.describe(),
            checkpoint=os.fspath(options.checkpoint or ""),
            keeps_order=options.keeps_order,
            is_live=options.is_live,
            tags_lines=options.tags_lines,
            uses_volunteers=options.volunteers,
            halts_on_success=options.halt is not None and not options.halt.counts_failures,
            prints_json=prints_json,
            halt=options.halt,
            items_are_commands=self.plan.line.items_are_commands,
            echo_stream=options.echo_stream,
            job_log=options.job_log,
            appends_to_log=options.appends_to_log,
        )


class CommandRows:
    """The function and the rows of a run. `require_directory` is None if all of it stays on this machine."""

    def __init__(
        self,
        run: CommandRun,
        require_directory: RequireDirectory | None,
        can_reach: CanReach | None = None,
        tokens: SharingTokens | None = None,
    ) -> None:
        self._plan, self._items, self._options = run
        self._is_remote = require_directory is not None
        tokens = tokens or SharingTokens()  # a local run leaves none
        self._directories = DirectoryChoice(
            run.plan, require_directory, run.options.volunteers, run.options.cores, can_reach, tokens
        )
        self._search: RequirementSearch | None = None
        if self._is_remote or run.plan.project:
            from zlb.commands.submitter.requirement_search import RequirementSearch

            self._search = RequirementSearch(run.plan, self._is_remote, not run.options.volunteers, tokens)
        self._named_files = None
        if run.plan.project or run.plan.transfers.is_used:
            has_volunteers = run.options.volunteers and self._is_remote
            is_streamed = not isinstance(run.items, Sized)
            self._named_files = NamedFiles(run.plan, has_volunteers, is_streamed)
        self._live_display = run.describe(prints_json=False) if run.options.is_live else None
        self._window: BlockWindow | None = None
        self.pending: dict[int, Item] = {}
        """The items that were read, by the number of their call. The consumer removes them with `take_item`."""
        self.problem_count = 0
        self.first_problem = ""
        """Of the items that cannot run at all, such as those whose input is missing."""
        self.outside_output = ""
        """The first outside path that an item is known to change."""
        self.spare_trail = SpareTrail()

    def make_function(self) -> ShellCommand:
        plan = self._plan
        options = self._options
        is_temporary = plan.line.workdir == TEMPORARY
        runs_elsewhere = self._is_remote or is_temporary
        takes_files = plan.transfers.is_used or plan.project
        settings = CommandSettings(
            is_isolated=runs_elsewhere and not takes_files,
            keeps_files=not (is_temporary or plan.project),
            output_bytes_max=options.output_bytes_max,
            is_timed=options.verify is None,  # two machines would never agree on it
            is_live=options.is_live,
            returns_output=not options.is_live or options.checkpoint is not None,
        )
        shares_variables = not (options.volunteers and self._is_remote)
        function = plan.make_function(settings, shares_variables, self._is_remote)
        function.git_remedy = advise_on_git(plan) if takes_files else ""
        if self._is_remote:
            from zlb.commands.submitter.home_programs import describe_programs

            function.program_needs = tuple(describe_programs(plan, shares_variables))
        return function

    def limit_read_ahead(self, count_slots: Callable[[], int]) -> None:
        """Let the blocks of `--pipe` wait for `take_item`, which another thread than their reader must call."""
        if self._plan.line.is_piped:
            from zlb.commands.submitter.blocks import BlockWindow

            self._window = BlockWindow(count_slots)

    def take_item(self, number: int) -> Item:
        item = self.pending.pop(number)
        if self._window:
            self._window.remove(item)
        return item

    def open(self) -> Iterable[Row]:
        if self._plan.line.is_piped:
            return BlockingInput(self._list_block_rows(), has_large_items=True)
        if isinstance(self._items, Sized):
            return _Counted(self._list_rows(), len(self._items))
        return BlockingInput(self._list_rows())

    def list_keys(self, number: int, row: Sequence[Any]) -> list[tuple[Any, ...]]:
        """For the checkpoint."""
        call = drop_named(decode_row(row[0]))
        item = self.pending[number]
        keys = self._plan.list_keys(item, number + 1, call, self._options.if_changed == "reuse")
        if self._named_files is None or self._plan.project:
            return keys
        found = self._named_files.list_own_matches(item, number + 1, call)
        if found is None:
            return keys
        names = list(map(os.fsencode, found))  # strings would be watched as paths
        return [*((*key, names) for key in keys), *keys]  # earlier releases have stored the latter

    def list_own_inputs(self, number: int) -> list[str]:
        """For the checkpoint."""
        item = self.pending[number]
        if self._named_files and not self._plan.project:
            return self._named_files.list_own(item, number + 1, self._plan.make_call(item, number + 1))
        words = self._plan.list_own_inputs(item, number + 1)
        if self._plan.may_use_directory:  # in a project, zlb sees what is opened
            words += map(_shorten, self._item_code.list_files(item, number + 1))
        return self._locate(words)

    @cached_property
    def _item_code(self) -> ItemCode:
        return ItemCode(self._plan)

    def list_common_inputs(self) -> list[str]:
        found = self._plan.script_files
        if self._named_files and not self._plan.project:
            named = self._named_files.list_common()
        else:
            named = self._locate(self._plan.common_inputs)
        return [*named, *map(_shorten, found.settings + found.data)]

    def list_matches(self) -> list[str]:
        return self._named_files.list_matches() if self._named_files and not self._plan.project else []

    def list_sources(self) -> list[str]:
        return list(map(_shorten, self._plan.script_files.sources))

    def _locate(self, words: Sequence[str]) -> list[str]:
        if not (self._plan.may_use_directory or self._plan.project):
            return []
        return [os.path.join(self._plan.line.workdir, word) for word in words]

    def _list_rows(self) -> Iterator[Row]:
        for index, item in enumerate(self._items):
            self.pending[index] = item
            yield self._make_row(item, index + 1)

    def _list_block_rows(self) -> Iterator[Row]:
        for index, (item, data) in enumerate(cast("Blocks", self._items).read()):
            self.pending[index] = item
            if self._window:
                self._window.add(item)
            yield self._make_row((), index + 1, pickle.PickleBuffer(data))
            if self._window:
                self._window.wait_for_room()

    def _make_row(self, item: Item, number: int, stdin: pickle.PickleBuffer | None = None) -> Row:
        call = self._make_call(item, number)
        if self._plan.uses_slots and not call.problem:
            fields = self._plan.find_template(item).fields
            positions = tuple(index for index, field in enumerate(fields) if field == SLOT)
            tag_pieces = self._live_display.cut_tag(item, number) if self._live_display else ()
            call = call._replace(extras=ItemExtras(SLOT_MARK, positions, tag_pieces, stdin))
        elif stdin is not None:
            call = call._replace(extras=ItemExtras(stdin=stdin))
        return encode_row(call)

    def _make_call(self, item: Item, number: int) -> CommandCall:
        call = self._plan.make_call(item, number)
        if self._named_files and not call.problem:
            call = self._named_files.complete(item, number, call)
        if call.problem:
            self.problem_count += 1
            self.first_problem = self.first_problem or call.problem
            return call
        line = self._plan.find_line(item, call.values)
        directory = self._directories.choose(item, call.values, is_line=bool(line))
        if directory:
            call = call._replace(directory=directory, environment=self._directories.environment)
        if self._search and (needs := self._search.find(item, call, line, bool(directory))):
            call = call._replace(needs=self._expect_spares(needs))
            self.outside_output = self.outside_output or needs.show_written()
        if self._live_display:
            call = call._replace(tag=self._live_display.make_tag(item, number))
        if code := self._plan.find_own_code(item, call.values):
            call = call._replace(code=code)
        return call

    def _expect_spares(self, needs: ItemNeeds) -> ItemNeeds:
        if not self._plan.project:
            return needs
        for path in needs.paths:
            if path.pattern:  # else it is a program, or the directory of an output
                self.spare_trail.add_input(expand(path.pattern, self._plan.environment, glob.escape))
        return needs._replace(spare_tag=self.spare_trail.tag)


def label_item(item: Item) -> str:
    return clip(" ".join(item))


def _shorten(path: str) -> str:
    """A checkpoint knows a file by its relative path where it can, because the project may move."""
    return path.removeprefix(os.getcwd() + os.sep)


class _Counted:
    """Rows whose number is known before they are made."""

    def __init__(self, rows: Iterator[Row], size: int) -> None:
        self._rows = rows
        self._size = size

    def __iter__(self) -> Iterator[Row]:
        return self._rows

    def __len__(self) -> int:
        return self._size
