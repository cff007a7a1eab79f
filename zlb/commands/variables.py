"""Chooses the environment of a command, in its worker.

On the submitter's machine the worker has the submitter's environment already. On another one, a command in the
submitter's directory is given that environment on top of the machine's, and any other command only the variables that
it names. Those have the submitter's values, unless they describe the machine.
"""

import os
import re
from collections.abc import Mapping

from zlb.calls.exchange.host_variables import LABELS_VARIABLE, RESERVED_THREAD_VARIABLES, is_allocated
from zlb.calls.exchange.regional_settings import choose_language, report_settings
from zlb.calls.packing.resources import CORES_VARIABLE
from zlb.commands.settings import IMPLIED_VARIABLES, CommandSettings
from zlb.drivers.system.gpus import list_assigned_variables
from zlb.workspace.directory.git_ceilings import CEILINGS_VARIABLE, add_ceilings
from zlb.workspace.notices import notices, result_format


def choose_additions(settings: CommandSettings) -> dict[str, str]:
    """Return the variables to set on top of this machine's."""
    present = {*os.environ, *list_assigned_variables()}
    lacking = {name: value for name, value in settings.machine_variables if name not in present}
    forced = dict(settings.forced_variables)
    additions = choose_language(settings.language, forced) | lacking | _choose_submitters(settings) | forced
    if CEILINGS_VARIABLE in additions:
        additions[CEILINGS_VARIABLE] = add_ceilings(additions[CEILINGS_VARIABLE])
    return additions


def _choose_submitters(settings: CommandSettings) -> dict[str, str]:
    """Return the variables in which the submitter's value wins. `choose_language` decides on LANG."""
    implied = [(name, value) for name, value in settings.machine_variables if name in IMPLIED_VARIABLES]
    chosen = {}
    for name, value in (*settings.named_variables, *implied):
        if value is not None and name != "LANG" and not _is_assigned(name):
            chosen[name] = _relocate(value)
    return chosen


def _is_assigned(name: str) -> bool:
    """Return whether this machine has set a variable to tell the command which cores or devices it has."""
    if name in list_assigned_variables():
        return True
    is_reserved = name in RESERVED_THREAD_VARIABLES and CORES_VARIABLE in os.environ
    return name in os.environ and (is_reserved or is_allocated(name))


def adopt_environment(settings: CommandSettings, submitted: Mapping[str, str]) -> dict[str, str]:
    """Return the submitter's whole environment on top of this machine's. Both contribute to `PATH`."""
    here = os.environ | choose_additions(settings)
    variables = {**here, **submitted}
    path = os.get_exec_path(variables)
    path += [folder for folder in os.get_exec_path() if folder not in path]
    variables["PATH"] = os.pathsep.join(path)
    for name in IMPLIED_VARIABLES:
        if here.get(name) and name not in submitted and name not in dict(settings.forced_variables):
            remedy = f"pass --env {name}=VALUE to choose another"
            notices.add(f"{name} is set only there, and commands use its value: {remedy}", f"variable {name}")
    if "LANG" in submitted and "LANG" in here:  # it is the submitter's if that is installed
        variables["LANG"] = here["LANG"]
    if "HOME" in here and not os.access(submitted.get("HOME", ""), os.W_OK):
        variables["HOME"] = here["HOME"]
    return variables | dict(settings.forced_variables)


def resolve_search_path(variables: Mapping[str, str], directory: str) -> str:
    """Return `PATH` as bash reads it in `directory`, with entries such as `node_modules/.bin` or `~/bin` resolved."""
    folders = []
    for entry in os.get_exec_path(variables):
        if entry.partition("/")[0] == "~" and "HOME" in variables:
            entry = variables["HOME"] + entry[1:]
        folders.append(os.path.join(directory, entry or os.curdir))
    return os.pathsep.join(folders)


def report_differences(settings: CommandSettings, used: Mapping[str, str]) -> None:
    """Report the settings that a volunteer cannot apply, and prepare a hint for each variable that is set only here."""
    if result_format.has_volunteers:
        language = {"LANG": settings.language} if settings.language else {}
        report_settings(language | dict(settings.forced_variables))
    for name, value in settings.named_variables:
        is_only_here = value is None and name in used  # the command probably means the machine's own
        if is_only_here and name != LABELS_VARIABLE and not _is_assigned(name):
            remedy = f"you have not set it, so pass --env {name}= to make it empty"
            notices.add_on_failure(
                f"{name} has another value there, which commands use: {remedy}", f"variable {name}"
            )


def _relocate(value: str) -> str:
    """Return a value of the submitter's with the paths that its conda environments have on this machine."""
    from zlb.software.conda.activation import read_prefixes

    prefixes = read_prefixes()
    if not prefixes:
        return value
    whole_prefix = f"({'|'.join(map(re.escape, sorted(prefixes, reverse=True)))})(?![\\w.-])"
    return re.sub(whole_prefix, lambda found: prefixes[found[1]], value)


def name_function(name: str) -> str:
    """Return the variable in which bash exports a function."""
    return f"BASH_FUNC_{name}%%"
