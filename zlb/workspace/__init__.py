"""What an item sees, and what comes back. It keeps contents in `store/`, and knows nothing of where items run.

    inputs/, project/    in the submitter: snapshots of the files that items get
    directory/           in a worker: an item's private directory, and its changes
    outputs/             in the submitter: delivers those changes
    moved_in/            in both: keeps an outside file safe that an item has moved into its directory
    undo/                in the submitter: records each change to the user's files, and takes it back

The modules beside these folders serve both processes.
"""

import os

PROJECT_VARIABLE = "ZLB_PROJECT"
CONDA_VARIABLE = "ZLB_CONDA"
INCLUDE_VARIABLE = "ZLB_INCLUDE"
PEER_PATH_VARIABLE = "ZLB_PEER_PATH"
OVERLAY_VARIABLE = "ZLB_OVERLAY"
UNUSED_CONDA = f"{CONDA_VARIABLE} has no effect without a project: set {PROJECT_VARIABLE}=. too"
UNUSED_INCLUDES = f"{INCLUDE_VARIABLE} has no effect without a project: set {PROJECT_VARIABLE}=. too"
UNDO_FOLDER = "undo"
"""In the state directory."""
UNDO_PREFIX = ".zlb-undo-"
"""Of the directories among the user's files that hold former versions."""


def is_undo_wanted() -> bool:
    return os.environ.get("ZLB_UNDO") != "0"
