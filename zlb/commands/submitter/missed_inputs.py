"""Reads from a command's results, before they are delivered, whether it has missed a file that the user has.

Only the worker sees the complaint (`worker/missed_paths.py`), and only the submitter knows whether the file exists.
"""

from zlb.calls.client.objections import list_notices
from zlb.calls.exchange.results import REPORT_MARK
from zlb.calls.packing.pickled_calls import relay_notices, report_receivers
from zlb.commands.requirements import BEFORE_REMEDY, OR_DECLARING
from zlb.store.blobs import Blob
from zlb.workspace.outside_paths import advise_declaring, advise_including, choose_include
from zlb.workspace.path_facts import COMMANDS_ADDRESS

_BEFORE_FACT = f"{REPORT_MARK} {COMMANDS_ADDRESS} may_move=1 fact="
REPEATED_FOR_INPUT = (
    "an item has missed one of your files and runs again, so it may write twice outside the project: "
    "to avoid that, name the file's directory in --include or --peer-path"
)


def explain_missed_input(results: bytes | Blob, where: str) -> str:
    """Return the error for such a path, if the item may run again. The peer `where` must be a trusted one."""
    comparison = report_receivers.get(COMMANDS_ADDRESS)
    if comparison is None:  # the run has no project
        return ""
    notices = list_notices(results)
    facts = [text.removeprefix(_BEFORE_FACT) for _, text in notices if text.startswith(_BEFORE_FACT)]
    missed: str = next(filter(None, map(comparison.find_missed, facts)), "")
    if not missed:
        return ""
    # A worker sends each warning only once, so they must not be discarded with these results.
    relay_notices([(topic, text) for topic, text in notices if topic], where, warns=True)
    if comparison.parts.contains(missed):  # a portable copy has not translated it
        return f"{missed} is missing{BEFORE_REMEDY}use a relative path"
    declaring = advise_declaring([choose_include(missed) or missed], for_commands=True)
    including = advise_including(missed, for_commands=True)
    return f"{missed} is missing{BEFORE_REMEDY}{including}{OR_DECLARING.format(declaring)}"
