"""A command that begins with a shell function which only the host exports, as `module load` does."""

import pytest

from zlb.calls.exchange.command_errors import CommandNotFound
from zlb.commands.settings import CommandSettings
from zlb.commands.worker.launch import Launcher


@pytest.mark.parametrize("words", [[], [["site_module"], ["load"]]])
def test_a_hosts_function_is_left_to_bash(words, monkeypatch):
    launcher = Launcher(CommandSettings(shell=""), words, "site_module", ())
    with pytest.raises(CommandNotFound):
        launcher.check_machine("")
    monkeypatch.setenv("BASH_FUNC_site_module%%", "() { echo loaded; }")
    launch = launcher.make_launch(None, "")
    assert launch.shell.endswith("bash") and not launch.executable
