"""Makes a job's Snakemake use the environments and sources that have followed it, instead of conda and the network.

Snakemake has no interface for this, so some of its methods are replaced. `checked_snakemake.py` loads this file by
path, and it must not import zlb. `plan` is what `RuleRunner` has written.
"""

import os
import sys
import sysconfig
from pathlib import Path
from typing import Any


def install(plan: dict[str, Any]) -> None:
    if software := plan.get("software"):
        _use_sources(**software["sources"])
        _use_rule_environments(plan["jobs"], software["job_prefixes"], software["activations"])
        _use_global_environments(software["global_prefixes"])
    _lock_image_pulls()


def replace(owner: Any, name: str, value: object) -> None:
    """Raise if Snakemake lacks the attribute, since a plain assignment would then silently have no effect."""
    if not hasattr(owner, name):
        raise RuntimeError(
            f"zlb does not support this version of Snakemake: it lacks {owner.__name__}.{name}"
        )
    setattr(owner, name, value)


def _use_sources(copies: dict[str, str], missing: list[str], git_paths: dict[str, list[str]]) -> None:
    from snakemake import sourcecache
    from snakemake_interface_common.exceptions import WorkflowError

    fetch = sourcecache.SourceCache._do_cache
    split = sourcecache.split_git_path

    def copy_or_fetch(cache: Any, source: Any, entry: Path) -> None:
        address = source.get_path_or_uri(secret_free=True)
        if address in missing:
            raise WorkflowError(f"the submitting machine could not fetch {address}")
        if address in copies:
            source = sourcecache.LocalSourceFile(copies[address])
            source.mtime = lambda: None  # the submitter's time may be in this machine's future
        fetch(cache, source, entry)

    sourcecache.SourceCache._do_cache = copy_or_fetch
    sourcecache.split_git_path = lambda address: git_paths.get(address) or split(address)


def _use_rule_environments(
    jobs: list[dict[str, Any]], prefixes: list[str | None], activations: dict[str, str]
) -> None:
    """Each job's environment becomes an existing directory, which Snakemake neither creates nor inspects."""
    from snakemake.deployment import conda
    from snakemake.jobs import Job

    def find_environment(job: Any) -> Any:
        for planned, prefix in zip(jobs, prefixes, strict=True):
            if prefix and planned["name"] == [job.rule.name, dict(job.wildcards_dict)]:
                return conda.CondaEnvDirSpec(prefix)
        return None

    def prepend_activation(_: Any, prefix: str, command: str) -> str:
        return f"{activations[prefix]}\n{command}"

    sys.argv += "--conda-prefix", ".snakemake/conda"  # Snakemake would try to create the submitter's
    replace(Job, "conda_env_spec", property(find_environment))
    replace(conda.Env, "content", b"")  # only for the records, which this Snakemake does not keep
    conda.Conda.prefix_path = os.devnull  # with any value, it does not look for conda
    replace(conda.Conda, "shellcmd", prepend_activation)


def _use_global_environments(prefixes: list[str]) -> None:
    """Like Snakemake, put their packages and programs after all others."""
    from snakemake.workflow import Workflow

    remaining = iter(prefixes)

    def inject(_workflow: Any, _file: object) -> None:
        if prefix := next(remaining, None):  # there are none without --sdm conda
            sys.path.append(f"{prefix}/lib/python{sysconfig.get_python_version()}/site-packages")
            os.environ["PATH"] += f":{prefix}/bin"

    replace(Workflow, "global_conda", inject)


def _lock_image_pulls() -> None:
    """Jobs that start together would pull one image at once, or run one that is half written."""
    from snakemake.deployment.singularity import Image

    pull = Image.pull

    def pull_alone(image: Any, dryrun: bool = False) -> None:
        if sys.platform == "win32" or image.is_local or not os.access(os.path.dirname(image.path), os.W_OK):
            pull(image, dryrun)
        else:
            import fcntl

            with open(f"{image.path}.{os.getuid()}.lock", "wb") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                pull(image, dryrun)

    Image.pull = pull_alone
