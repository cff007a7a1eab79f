"""The version of a kernel in a job that a release up to 0.14.0 has submitted: the text of its module alone."""


def is_module_version(submitted: str, loaded: str) -> bool:
    """Return whether `submitted` is such a version of the loaded kernel. It is the first part of a present one."""
    return submitted == loaded.partition(".")[0]
