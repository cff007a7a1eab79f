"""The layout of Hugging Face's cache, so that a hint names all of one model, and nothing else.

huggingface/token                                     the user's login
huggingface/hub/models--ORG--NAME/snapshots/REV/FILE  a link to the next
huggingface/hub/models--ORG--NAME/blobs/HASH          the file, or a link to the next
huggingface/hub/blobs/XX/HASH                         a file that several models may share
"""

import os


def find_model_folder(path: str) -> str:
    """Return the folder of the model or data set that a normalized path lies in, or "". This reads no disk."""
    names = path.split(os.sep)
    for count, name in enumerate(names, 1):
        if name.startswith(("models--", "datasets--")) and ".locks" not in names:
            return os.sep.join(names[:count])
    return ""


def list_shared_blobs(folder: str) -> list[str]:
    """Return the files outside a model's folder that belong to the model. Other folders have none."""
    if find_model_folder(folder) != folder:
        return []
    shared = set()
    for parent, _, names in os.walk(os.path.join(folder, "blobs")):
        for name in names:
            blob = os.path.join(parent, name)
            if os.path.islink(blob) and os.path.isfile(blob):
                shared.add(os.path.normpath(os.path.join(parent, os.readlink(blob))))
    return sorted(shared)


def find_hub_beside_token(folder: str) -> str:
    """Return the directory of all models if `folder` holds both that and the login token, or else ""."""
    for home in (folder, os.path.join(folder, "huggingface")):
        hub = os.path.join(home, "hub")
        if os.path.isdir(hub) and os.path.isfile(os.path.join(home, "token")):
            return hub
    return ""


def is_login_token(path: str) -> bool:
    folder, name = os.path.split(path)
    return name in ("token", "stored_tokens") and bool(find_hub_beside_token(folder))
