"""In a worker: the warnings that go back with an item's results, and the form in which its texts go back."""

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zlb.workspace.project_paths import PathReplacer

DISCARDED_TOPIC = "zlb: discarded files"
CHANGED_ON_PEER = "has changed during a discarded attempt"
"""Marks a warning on a worker's stderr. Such an attempt has no results that a notice could follow."""
SPARED = "items that have lost some of their output delete nothing, so %s is kept. Further such files are not named"


class Notices:
    """Warnings for the submitter, which follow the next results. It logs one for each topic."""

    def __init__(self) -> None:
        self.are_for_commands = False
        """Whether remedies name the options of `zlb run`, instead of Python's. `ShellCommand` sets it when it is loaded
        or called, and `WorkDirectory` resets it."""
        self._pending: list[tuple[str, str]] = []
        self._topics: set[str] = set()
        self._for_failure: dict[str, str] = {}
        self._for_marks: dict[str, str] = {}
        self.before_next: list[Callable[[], None]] = []
        """Each is called once, when the running batch has ended, and may add notices."""

    def add(self, text: str, topic: str = "") -> None:
        if (topic := topic or text) not in self._topics:
            self._topics.add(topic)
            self._pending.append((topic, restore_text(text)))

    def add_again(self, text: str) -> None:
        """For a failure that may be repeated: the submitter reads only the results of the last attempt."""
        self._topics.discard(text)
        self.add(text)

    def add_on_failure(self, text: str, topic: str) -> None:
        """For a difference from a run at home that is usually harmless. It waits for `note_failure`."""
        self._for_failure[topic] = text

    def add_on_mark(self, text: str, mark: str) -> None:
        """For a difference that concerns only some subprocesses. It waits until one creates the file `mark`."""
        self._for_marks[mark] = text

    def note_failure(self) -> None:
        for topic, text in self._for_failure.items():
            self._topics.discard(topic)  # see `add_again`
            self.add(text, topic)

    def add_report(self, text: str) -> None:
        """For a fact about the running batch. It is dropped if these results have no room for it."""
        if not result_format.is_data or len(self._pending) < result_format.notices_max:
            self._pending.append(("", text))

    def take(self) -> list[tuple[str, str]]:
        while self.before_next:
            self.before_next.pop()()
        for mark, text in self._for_marks.items():
            if text not in self._topics and os.path.exists(mark):
                self.add(text)
        if not self._pending:
            return []
        count = result_format.notices_max if result_format.is_data else len(self._pending)
        taken, self._pending = self._pending[:count], self._pending[count:]
        return taken


class ResultFormat:
    is_data = False
    """See `plain_data.py`."""
    has_volunteers = False
    """Whether the run uses volunteers. It then has no project, and sends few variables."""
    is_on_engine = False
    """Whether the run uses an engine, for which some remedies differ."""
    refuses_discarding = True
    """See `Settings`."""
    notices_max = 0
    """How many notices the submitter reads with such results."""
    to_home: PathReplacer | None = None
    """Set in a project, whose copy may have another path."""


notices, result_format = Notices(), ResultFormat()


def report_discarded(name: str) -> None:
    """For an item whose user has chosen which files come back."""
    writers = "commands" if notices.are_for_commands else "calls"
    notices.add(
        f"files that {writers} write, such as {name}, are discarded: {advise_on_returning()}", DISCARDED_TOPIC
    )


def advise_on_returning() -> str:
    option, project = "the option outputs=", "project=True"
    if notices.are_for_commands:
        option, project = "--return", "--project"
    if result_format.has_volunteers:
        return f"name them in {option}"
    return f"name them in {option}, or pass {project}"


def restore_text(text: str) -> str:
    """Return a text with the project's own path in place of its copy's."""
    return result_format.to_home(text) if result_format.to_home else text
