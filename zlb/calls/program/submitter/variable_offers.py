"""Chooses the variables that are *offered* to workers. `module_state.py` explains that word with an example.

Sending every variable would give each call the program's values. But it would also send passwords and large tables that
no call reads, and replace values that are meant to be each machine's own, such as a device. So:

| A variable that                                          | Local workers | Peers        | Volunteers |
|----------------------------------------------------------|---------------|--------------|------------|
| may have changed unseen, as before `import zlb`          | offered       | once reached | never      |
| is made from the clock, from chance or a changed one     | offered       | once reached | never      |
| is any other small data, unless `env=` changes something | offered       | never        | never      |
| is made from an environment variable that `env=` changes | never         | never        | never      |

Volunteers get no offers, because any variable may hold a secret that the import has read. If that may lose a setting,
their calls fail (`early_settings.py`). Where such a grid's calls stay on this machine, it offers just those settings.

The worker's half is `common/offers.py`.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from functools import cached_property

from zlb.calls.program.common.import_records import import_records
from zlb.calls.program.common.module_variables import Keys, Variable
from zlb.calls.program.submitter.doubts import Doubts
from zlb.calls.program.submitter.early_settings import EarlySettings, find_early_settings
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.calls.program.submitter.import_statements import DRAWN, ENVIRONMENT, find_derived
from zlb.calls.program.submitter.variable_changes import Comparison
from zlb.calls.program.submitter.watched_modules import OFFERED_BYTES_MAX, WatchedModule, is_code

LOCAL_BYTES_MAX = 64 << 10
"""The limit for data that is offered only because workers are local."""


class Recipients(Enum):
    """The workers for which a grid packs its variables."""

    LOCAL = auto()
    """The program's own child processes."""
    LOCAL_AS_PEERS = auto()
    """Those of a map that is packed as for peers, but runs on this machine's own cores."""
    PEERS = auto()
    """Those of trusted peers, or of an engine such as Dask."""
    VOLUNTEERS = auto()
    """Those of peers that may belong to strangers."""


class _OfferedVariable:
    """The record of one offer."""

    def __init__(self, known: Comparison, bytes_max: int, is_withheld: bool) -> None:
        self.known = known
        self.bytes_max = bytes_max
        """A larger field is left out, and only compared."""
        self.is_withheld = is_withheld
        """Whether it stays here because no call can reach it so far. Once released, it is not withheld again."""


class Offers:
    """The offers of one grid. `modules` is the watcher's own dictionary, which grows."""

    def __init__(
        self,
        modules: Mapping[str, WatchedModule],
        recipients: Recipients,
        env: NamedVariables,
        doubts: Doubts,
    ) -> None:
        self._modules = modules
        self.recipients = recipients
        self._env = env
        self._doubts = doubts
        """Knows which variables calls can reach."""
        self._records: dict[Variable, _OfferedVariable] = {}
        """`choose` replaces it as a whole, because the threads that compare reports read it."""
        self._withheld_at: int | None = None
        """`Doubts.count_reached` when the withheld offers were last looked at; None if there are none."""
        self.releases = 0
        """How often calls have come to reach further offers."""
        self.set_by_env: set[str] = set()
        """The names of variables that are meant to differ, because `env` gives workers other values."""

    # -- choosing

    def choose(self, comparisons: Collection[Comparison]) -> None:
        """Decide again which variables are offered, given all those of the watched modules."""
        statements = [statement for module in self._modules.values() for statement in module.statements]
        differing_env = self._env.list_differing()
        self.set_by_env = find_derived(statements, differing_env)
        if self.recipients is Recipients.VOLUNTEERS:
            return

        # These sets hold bare names, as they stand in the source.
        changed = {known.variable[2] for known in comparisons if known.is_changed}
        derived = find_derived(statements, DRAWN | changed) - find_derived(statements, ENVIRONMENT)
        unrepeatable = DRAWN | changed | derived
        offers_all_data = self.recipients is Recipients.LOCAL and not differing_env

        records = {}
        for known in filter(self._may_offer, comparisons):
            variable = known.variable
            module, _, name = variable
            is_derived = name in derived
            if is_derived and known.is_changed:  # `from config import cfg` elsewhere derives only that copy
                is_derived = self._is_made_from(variable, unrepeatable)
            may_have_changed_unseen = not known.is_recorded
            if is_derived or may_have_changed_unseen:
                bytes_max = self._modules[module].unrecorded.get(variable, OFFERED_BYTES_MAX)
            elif offers_all_data and not is_code(known.value):
                bytes_max = LOCAL_BYTES_MAX
            else:
                continue
            records[variable] = _OfferedVariable(known, bytes_max, self._must_withhold(variable))
        self._records = records
        self._release_reached()

    def _may_offer(self, known: Comparison) -> bool:
        _, _, name = known.variable
        if not known.kept:  # no field is left to the worker's import
            return False
        if name in self.set_by_env:
            return False
        if self._env.has_volunteers:  # but these calls stay on this machine, or `choose` would have returned
            return self.may_be_early_setting(known)
        return True

    def _is_made_from(self, variable: Variable, words: Collection[str]) -> bool:
        """Return whether its own module assigns it with one of the words."""
        module, _, name = variable
        assignments = (statement for statement in self._modules[module].statements if name in statement.bound)
        return any(not statement.words.isdisjoint(words) for statement in assignments)

    def may_be_early_setting(self, known: Comparison) -> bool:
        """Return whether the program may have set this variable before `import zlb`."""
        module, _, name = known.variable
        if import_records.has_seen_end(module):  # zlb has recorded its import, and so sees every change
            return False
        if name in self.set_by_env:
            return False
        return self.early_settings.may_include(name, known.value)

    @cached_property
    def early_settings(self) -> EarlySettings:
        return find_early_settings(self._modules)

    # -- withholding

    def _must_withhold(self, variable: Variable) -> bool:
        if earlier := self._records.get(variable):
            return earlier.is_withheld
        return self.recipients is not Recipients.LOCAL

    def follow_reach(self) -> bool:
        """Release the offers that calls have come to reach, and return whether there are any. It runs for each call."""
        if self._withheld_at is None:
            return False
        if self._doubts.count_reached() <= self._withheld_at:
            return False
        return self._release_reached()

    def _release_reached(self) -> bool:
        withheld = [variable for variable, record in self._records.items() if record.is_withheld]
        if withheld:  # else the walk over what calls can reach is skipped
            self._withheld_at = self._doubts.count_reached()
        reached = self._doubts.select_reached(withheld)
        for variable in reached:
            self._records[variable].is_withheld = False
        if len(reached) == len(withheld):
            self._withheld_at = None
        if reached:
            self.releases += 1
        return bool(reached)

    # -- questions

    def list_fields(self, known: Comparison) -> set[Keys]:
        """Return the fields of a variable that its offer includes, even if it is withheld. `()` is the value itself."""
        record = self._records.get(known.variable)
        if record is None:
            return set()
        return known.list_sendable(record.bytes_max, is_remote=self.recipients is not Recipients.LOCAL)

    def list_released(self) -> dict[Variable, set[Keys]]:
        """Return the offers that travel, with their fields."""
        released = {}
        for variable, record in self._records.items():
            if record.is_withheld:
                continue
            if fields := self.list_fields(record.known):
                released[variable] = fields
        return released

    def list_unchanged(self) -> set[Variable]:
        """Return the offered variables of which the program has changed no field."""
        return {variable for variable, record in self._records.items() if not record.known.is_changed}
