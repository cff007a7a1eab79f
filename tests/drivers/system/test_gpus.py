"""Finding GPUs, with stand-ins for the vendors' tools."""

import sys

import pytest

from zlb.drivers.system import gpus as system
from zlb.drivers.system.gpus import (
    ASSIGNED_VARIABLE,
    CUDA,
    GPU_VARIABLES,
    HIP,
    ORDINAL,
    ROCR,
    find_gpus,
    list_assigned_variables,
)

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the stand-ins are shell scripts")
NVIDIA = {
    "nvidia-smi": """GPU 0: NVIDIA A100-SXM4-40GB (UUID: GPU-aa11-0)
  MIG 3g.20gb     Device  0: (UUID: MIG-cc33-0)
  MIG 3g.20gb     Device  1: (UUID: MIG-GPU-aa11-0/2/0)
GPU 1: Tesla T4 (UUID: GPU-bb22-0)"""
}
WHOLE = {"nvidia-smi": "GPU 0: Tesla T4 (UUID: GPU-aa11-0)\nGPU 1: Tesla T4 (UUID: GPU-bb22-0)"}
AMD = {
    "rocminfo": "".join(
        f"Agent\n  Device Type:             {kind}   \n" for kind in ("CPU", "GPU", "DSP", "GPU")
    )
}
JETSON = {"nvidia-smi": "GPU 0: Orin (nvgpu) (UUID: dd44-0)"}
INSTANCES = "MIG-cc33-0", "MIG-GPU-aa11-0/2/0"


@pytest.fixture
def install(tmp_path, monkeypatch):
    def install(tools, variables, exit_code=0):
        monkeypatch.setattr(system, "TOOL_DIRECTORIES", [])
        for name in GPU_VARIABLES:
            monkeypatch.delenv(name, raising=False)
        for name, value in (variables | {"PATH": str(tmp_path)}).items():
            monkeypatch.setenv(name, value)
        for name, output in tools.items():
            (tmp_path / name).write_text(f"#!/bin/sh\necho '{output}'\nexit {exit_code}\n")
            (tmp_path / name).chmod(0o755)

    return install


@pytest.mark.parametrize(
    ("tools", "variables", "wanted", "names", "narrowed"),
    [
        (NVIDIA, {}, None, (*INSTANCES, "GPU-bb22-0"), (CUDA,)),
        (NVIDIA, {}, ["0"], INSTANCES, (CUDA,)),
        (NVIDIA, {}, ["GPU-bb", "1"], ("GPU-bb22-0",), (CUDA,)),
        (NVIDIA, {CUDA: "3,2,3,-1,1"}, None, ("3", "2"), (CUDA,)),
        (NVIDIA, {CUDA: "3,2"}, ["2"], ("2",), (CUDA,)),
        (NVIDIA, {CUDA: ""}, None, (), (CUDA,)),
        (NVIDIA, {CUDA: "NoDevFiles"}, None, (), (CUDA,)),
        (AMD, {}, None, ("0", "1"), (ROCR,)),
        (AMD, {ROCR: "2,GPU-DEADBEEF"}, None, ("2", "GPU-DEADBEEF"), (ROCR,)),
        (AMD, {ROCR: "2,3", HIP: "1", CUDA: "0,1"}, None, ("1",), (CUDA, HIP)),
        (AMD, dict.fromkeys((ROCR, CUDA, ORDINAL), "0,1"), None, ("0", "1"), (CUDA, ORDINAL)),
    ],
)
def test_devices_come_from_the_variables_or_else_the_tool(install, tools, variables, wanted, names, narrowed):
    install(tools, variables)
    gpus = find_gpus(wanted)
    assert (gpus.names, gpus.variables, gpus.needs_bus_order) == (names, narrowed, False)


def test_whole_gpus_get_the_indices_of_nvidia_smi(install):
    install(WHOLE, {})
    assert find_gpus(["GPU-bb"]).names == ("1",)
    expected = {CUDA: "1", ASSIGNED_VARIABLE: "1", "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}
    assert find_gpus().make_environment(["1"]) == expected


@pytest.mark.parametrize(
    ("tools", "variables", "identities"),
    [
        (WHOLE, {}, {"0": "GPU-aa11-0", "1": "GPU-bb22-0"}),
        (WHOLE, {CUDA: "1,GPU-aa"}, {"1": "GPU-bb22-0", "GPU-aa": "GPU-aa11-0"}),
        (WHOLE, {CUDA: "1,2,0"}, {"1": "GPU-bb22-0"}),
        (WHOLE, {CUDA: "GPU-ee,0"}, {}),
        (WHOLE, dict.fromkeys((CUDA, ROCR, ORDINAL), "1"), {"1": "GPU-bb22-0"}),
        (JETSON, {}, {"0": "GPU-dd44-0"}),
        (WHOLE, {CUDA: "1", ASSIGNED_VARIABLE: "1"}, {}),
        (AMD, {ROCR: "2,3", HIP: "1"}, {"1": "3"}),
        (AMD, {ROCR: "3"}, {"3": "3"}),
    ],
)
def test_a_device_has_one_identity_however_it_is_named(install, tools, variables, identities):
    install(tools, variables)
    assert find_gpus().identities == identities


@pytest.mark.parametrize(
    ("tools", "uuid", "names"),
    [
        (WHOLE, "bb22-0", ("1",)),
        (NVIDIA, "cc33-0", INSTANCES[:1]),
        (JETSON, "dd44-0", ("0",)),
        (WHOLE, "", ("0", "1")),
        (AMD, "ee55-0", ("0", "1")),
    ],
)
def test_a_drivers_device_is_matched_by_uuid_or_may_be_any(install, tools, uuid, names):
    install(tools, {})
    assert find_gpus().list_candidates(uuid) == names


def test_the_tool_is_found_outside_the_path(install, monkeypatch, tmp_path):
    install(WHOLE, {})
    monkeypatch.setenv("PATH", str(tmp_path / "other"))
    monkeypatch.setattr(system, "TOOL_DIRECTORIES", [str(tmp_path)])
    assert find_gpus().names == ("0", "1")


@pytest.mark.parametrize("word", ["2", "MIG-", ""])
def test_a_missing_or_ambiguous_device_is_refused(install, word):
    install(NVIDIA, {})
    with pytest.raises(ValueError, match="does not name a GPU of this machine, which has 0, 1"):
        find_gpus([word])


def test_a_failing_tool_is_reported(install, caplog):
    install(NVIDIA, {}, exit_code=9)
    assert not find_gpus().names
    assert "the GPUs that nvidia-smi lists are not used" in caplog.text


def test_the_devices_differ_on_purpose_only_in_a_worker_that_was_given_some(monkeypatch):
    monkeypatch.delenv(ASSIGNED_VARIABLE, raising=False)
    assert list_assigned_variables() == ()
    monkeypatch.setenv(ASSIGNED_VARIABLE, "1")
    assert CUDA in list_assigned_variables()
