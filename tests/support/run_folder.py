"""The temporary folder that all files of a test run share, for what is expensive to make."""


def find_run_folder(tmp_path_factory):
    """With `--fresh`, each file has a numbered folder in it."""
    own = tmp_path_factory.getbasetemp()
    return own.parent if own.name.isdigit() else own
