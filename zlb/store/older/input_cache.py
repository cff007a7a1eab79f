"""The cache of input files of releases before 0.6.0. The store has replaced it, so nothing would evict from it."""

import shutil

from zlb.drivers.system.directories import locate_cache_directory


def remove_input_cache() -> None:
    shutil.rmtree(locate_cache_directory() / "inputs-v1", ignore_errors=True)
