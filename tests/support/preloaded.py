"""What the fork server of `module_process.py` imports: the modules that most commands need."""

import gc
from importlib import import_module
from pkgutil import walk_packages

PACKAGES = (
    "calls.client", "calls.host", "calls.packing", "calls.pool", "calls.program", "calls.runners",
    "api.catalog", "commands", "jobs", "maps", "membership", "nodes", "peer", "search", "software.packages",
    "store", "tracker", "workspace",
)  # fmt: skip
MODULES = (
    "api.command_job", "gateway.serving",
    "kernels.hashes.searching.candidates_compiled", "kernels.hashes.searching.loop_proof",
    "cli.main", "cli.commands.collect", "cli.commands.grid", "cli.commands.jobs", "cli.commands.peer",
    "cli.commands.run", "cli.commands.submit", "cli.commands.tracker", "cli.commands.tracker_members",
    "cli.output.run_report", "tasks.balancing_policies",
)  # fmt: skip

for name in PACKAGES:
    package = import_module(f"zlb.{name}")
    for module in walk_packages(package.__path__, f"zlb.{name}."):
        import_module(module.name)
for name in MODULES:
    import_module(f"zlb.{name}")
gc.set_threshold(50_000)  # as the installed command does
