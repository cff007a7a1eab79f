"""Compares the variables that workers have computed for themselves with those of the program.

With `HOST = socket.gethostname()` in a module, a call on a peer sees another value than the program. That may be meant
or not, so it must not happen in silence. After an import, a worker reports a digest of each variable and field
(`common/reports.py`). A digest that is not ours becomes a `Doubt`: a warning, which is shown once calls can reach the
variable. With volunteers, a difference that may be a lost setting fails the calls instead.

The reports of a detached map may arrive after the program has exited. So `list_expected` gives the digests in advance,
for `LateReports` and `KeeperReports` (`worker_reports.py`).

Each variable has a `Comparison` (`variable_changes.py`), called `known` here, and `keys` is the path to one field:

* A field is *kept* if the program has not changed it, so that a worker keeps the value from its own import.
* An *offer* sends a kept field all the same, and a worker takes it if its own value differs (`variable_offers.py`).
* A variable `is_recorded` if zlb saw it at the end of its module's import. Otherwise, what seems unchanged may
  include changes that the program made before `import zlb`.
"""

from collections.abc import Iterable, Mapping

from zlb.calls.program.common.import_records import import_records
from zlb.calls.program.common.module_digests import digest_entry, name_entry
from zlb.calls.program.common.module_variables import Keys
from zlb.calls.program.submitter.doubts import Doubt, Doubts
from zlb.calls.program.submitter.variable_changes import Comparison, format_variable
from zlb.calls.program.submitter.variable_offers import Offers, Recipients
from zlb.calls.program.submitter.watched_modules import WatchedModule
from zlb.calls.program.submitter.worker_reports import (
    ExpectedVariable,
    explain_lost_setting,
    explain_variable,
)


class VariableReports:
    """What the workers of one grid should report. `compare` runs in any thread that unpacks results."""

    def __init__(
        self,
        modules: Mapping[str, WatchedModule],
        offers: Offers,
        doubts: Doubts,
    ) -> None:
        self._modules = modules
        self._offers = offers
        self._doubts = doubts
        self._entries: dict[str, tuple[Comparison, Keys]] = {}
        """The variable and the field for each name in a report. It is replaced as a whole, so it needs no lock."""

    # -- before any report

    def review(self, comparisons: Iterable[Comparison]) -> None:
        """Note what workers should report for these variables, and the doubts that need no report."""
        entries = {}
        for known in comparisons:
            if known.doubt:
                self._doubts.add_difference(known.variable, known.doubt)
            for keys in known.kept:
                entries[name_entry(known.variable, keys)] = known, keys
        self._entries = entries

    def refuse_added_settings(self, comparisons: Iterable[Comparison]) -> None:
        """Fail the calls that can reach a variable which the program has added to a module before `import zlb`.

        A volunteer's module lacks that variable, so no report names it, and a call may read it with a default.
        """
        for known in comparisons:
            module, _, name = known.variable
            if known.is_changed or not self._is_difference_fatal(known):
                continue
            if name not in self._offers.early_settings.stored:
                continue
            if any(name in statement.bound for statement in self._modules[module].statements):
                continue  # the module assigns it too, so workers report it
            expected = ExpectedVariable(format_variable(known.variable), digest="", digest_with_env="")
            text = explain_lost_setting(expected, "")
            self._doubts.add(known.variable, Doubt(expected.name, text, is_fatal=True))

    # -- reports

    def compare(self, entry: str, digest: str, where: str) -> None:
        """Handle one entry of a report from the peer `where`, which is empty for a local worker."""
        found = self._entries.get(entry)
        if found is None:
            return
        known, keys = found
        if digest != digest_entry(known.kept[keys]):
            self._doubt_value(known, keys, where)

    def _doubt_value(self, known: Comparison, keys: Keys, where: str) -> None:
        expected = self._expect(known, keys)
        if expected is None:
            return
        is_fatal = self._is_difference_fatal(known)
        explain = explain_lost_setting if is_fatal else explain_variable
        text = explain(expected, where)
        doubt = Doubt(expected.name, text, may_differ=not expected.is_sent, is_fatal=is_fatal)
        self._doubts.add(known.variable, doubt)

    # -- which differences matter

    def _expect(self, known: Comparison, keys: Keys) -> ExpectedVariable | None:
        """Return what workers should report for a field; None if another value is no reason for a warning."""
        module, _, name = known.variable
        field = known.kept[keys]
        is_sent = keys in self._offers.list_fields(known)
        if is_sent and not self._may_override_peer(known):
            return None  # calls get our value, as they should
        if known.is_recorded and name in self._offers.set_by_env:
            return None  # the user has asked for the difference
        if field.line and self._modules[module].has_moved_lines:
            return None  # the digest includes a line number, and the file was edited
        digest = digest_entry(field)
        return ExpectedVariable(
            format_variable(known.variable, keys), digest=digest, digest_with_env=digest, is_sent=is_sent
        )

    def _may_override_peer(self, known: Comparison) -> bool:
        """Return whether an offer may replace a value that is meant to be each peer's own.

        That is so if it is offered only because its module was imported before zlb.
        """
        module, _, _ = known.variable
        if self._offers.recipients is Recipients.LOCAL:
            return False
        if known.is_recorded:
            return False
        return not import_records.has_seen_end(module)

    def _is_difference_fatal(self, known: Comparison) -> bool:
        return self._offers.recipients is Recipients.VOLUNTEERS and self._offers.may_be_early_setting(known)

    # -- for a detached map

    def list_expected(self) -> dict[str, ExpectedVariable]:
        """Return what workers should report for the variables that calls can reach."""
        variables = {known.variable for known, _ in self._entries.values()}
        reached = set(self._doubts.select_reached(variables))
        expectations = {}
        for entry, (known, keys) in self._entries.items():
            if known.variable not in reached:
                continue
            if expected := self._expect(known, keys):
                expectations[entry] = expected
        return expectations

    def list_early_settings(self) -> dict[str, ExpectedVariable]:
        """Return the part of `list_expected` in which a difference fails the calls."""
        if self._offers.recipients is not Recipients.VOLUNTEERS:
            return {}
        settings = {}
        for entry, expected in self.list_expected().items():
            known, _ = self._entries[entry]
            if self._is_difference_fatal(known):
                settings[entry] = expected
        return settings
