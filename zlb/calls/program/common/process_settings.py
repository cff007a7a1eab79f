"""What `submitter/program_tracker.py` captures of a process, and `worker/program.py` applies."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from zlb.calls.program.common.module_variables import ModuleChanges
from zlb.calls.program.common.warning_filters import Filter

EnvironmentChanges = Mapping[str, tuple[str | None, str | None]]
"""Each variable's value at the program's first call, and now. None means that it is not set."""
WORKERS_LOCK = "workers"
"""A file in `Settings.home_folder`."""


class Settings(NamedTuple):
    """State of the submitter's process. It travels as a pickled dict, so fields with defaults can be added."""

    machine: str
    directory: str
    path: tuple[str, ...]
    """Where the program's modules are on `machine`."""
    argv: tuple[str, ...]
    recursion_limit: int
    numeric: bytes = b""
    batch_ns: int = 0
    """After this long a worker returns the results that it has, and the submitter sends the other calls again."""
    own_modules: frozenset[str] = frozenset()
    versions: Mapping[str, str] = {}
    """The installed packages, unless workers have the same anyway or were given requirements."""
    variables: ModuleChanges = {}, ()
    returns_data: bool = False
    """Whether results are to be plain data instead of pickles."""
    report_to: str = ""
    """The address for `reports.py`."""
    reports_modules: bool = False
    log_levels: Mapping[str, int] = {}
    """Empty if the submitter takes no log records."""
    plots: Mapping[str, bytes] = {}
    notices_max: int = 8
    """See `ResultFormat`. The default is for stored jobs that lack it."""
    activation: Mapping[str, Any] = {}
    """The fields of an `Activation`, if the programs that calls start get the run's packages too."""
    search_paths: Mapping[str, Sequence[Sequence[str]]] = {}
    """See `exchange/search_paths.py`."""
    own_directories: Mapping[str, int] = {}
    """For `LeftFiles`."""
    away_notice: str = ""
    """What the user is told when a call runs on another machine."""
    report_paths_to: str = ""
    """The address for `PathFact`s. Empty unless the calls are Python functions with a project."""
    has_volunteers: bool = False
    regional_variables: Mapping[str, str] | None = None
    """For Python functions with volunteers: `LANG`, and those of `env=`. See `exchange/regional_settings.py`."""
    is_on_engine: bool = False
    """Whether packages are the cluster's own, which changes the advice about them."""
    refuses_discarding: bool = False
    """Whether an item fails if it leaves a file that is discarded. The default is for stored jobs that lack it, whose
    submitters can no longer declare outputs."""
    revision: int = 0
    home_revision: int = 0
    """How often something has changed that calls may use. The second, which is `RunSetup.revision`, also counts the
    environment, which only workers on the program's machine get."""
    revised: str = ""
    """What has changed last."""
    environment: Mapping[str, tuple[str | None, str | None]] = {}
    """The `EnvironmentChanges` for the program's own child processes."""
    home_folder: str = ""
    home_changes: str = ""
    """For the workers of the program's own peer: a private folder, and the file in it that has `environment`."""
    zone: str | None = None
    """The program's `TZ`, for other workers. Volunteers get it only by `env=`."""
    unsent_variables: frozenset[str] = frozenset()
    """For other workers: `digest_name` of each environment variable that calls may miss, as it is not sent."""
    reports_reads: bool = False
    reports_opens: bool = False
    """Whether the program has a checkpoint of Python calls, and one with a project. See `read_reports.py`."""
    reports_lookups: bool = False
    """For Python functions on other machines, without a project. See `worker/lookups.py`."""
    warning_filters: Sequence[Filter] = ()
