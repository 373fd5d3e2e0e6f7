"""``--teardown`` removes every trace of the daemon from the node, even if it was killed while it had pods."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

from knarr.cri_runtime import TEARDOWN_REQUEST
from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root


def _teardown(runtime: Any) -> None:
    command = [
        *(sys.executable, "-m", "knarr.cri_runtime", "--teardown", "--bridge", runtime.tag, "--listen", runtime.listen),
        *("--root", str(runtime.base / "root"), "--state", str(runtime.base / "state")),
        *("--pod-cidr", runtime.pod_cidr),
    ]
    subprocess.run(command, check=True, timeout=60)


def _host_state(runtime: Any, parent: str) -> dict[str, Any]:
    tops = [Path("/sys/fs/cgroup"), *Path("/sys/fs/cgroup").iterdir()]
    tables = subprocess.run(["nft", "list", "tables"], capture_output=True, text=True, check=True).stdout
    return {
        "processes": runtime.pids(),
        "mounts": [line for line in Path("/proc/self/mounts").read_text().splitlines() if str(runtime.base) in line],
        "cgroups": [str(top / name) for top in tops for name in (runtime.tag, parent) if (top / name).is_dir()],
        "bridge": Path(f"/sys/class/net/{runtime.tag}").exists(),
        "table": f"knarr_{runtime.tag}" in tables,
    }


NOTHING = {"processes": [], "mounts": [], "cgroups": [], "bridge": False, "table": False}


def test_teardown_after_a_kill_stops_pods_leaks_nothing_and_can_be_repeated(own_runtime: Any) -> None:
    chosen = own_runtime.run_sandbox()
    own_runtime.run(chosen, "sh", "-c", "sleep 1000 & sleep 1000")
    default_parent = own_runtime.sandbox_config()
    default_parent.linux.cgroup_parent = ""
    other = own_runtime.cri.RunPodSandbox(_request(default_parent)).pod_sandbox_id
    running = own_runtime.run((other, default_parent), "sleep", "1000")
    own_runtime.create((other, default_parent), own_runtime.container_config("sleep", "1", name="never-started"))
    parent = next(
        line.rpartition(":")[2].split("/")[1]
        for line in Path(f"/proc/{_pid(own_runtime, running)}/cgroup").read_text().splitlines()
        if ":memory:" in line or line.startswith("0::")
    )
    assert parent.startswith("knarr-")
    own_runtime.kill()
    assert _host_state(own_runtime, parent)["cgroups"]  # it would notice

    _teardown(own_runtime)

    until(lambda: _host_state(own_runtime, parent) == NOTHING, f"a clean node, not {_host_state(own_runtime, parent)}")
    _teardown(own_runtime)
    assert _host_state(own_runtime, parent) == NOTHING
    own_runtime.start()  # the fixture's own check of its daemon


def test_a_daemon_tears_down_on_exit_only_if_it_was_asked_to_while_it_ran(own_runtime: Any) -> None:
    request = own_runtime.base / "state" / TEARDOWN_REQUEST
    container = own_runtime.run(own_runtime.run_sandbox(), "sleep", "1000")
    pid = _pid(own_runtime, container)
    own_runtime.kill()
    request.touch()
    own_runtime.start()
    assert own_runtime.stop() == 0
    assert Path(f"/proc/{pid}").exists() and _host_state(own_runtime, "none")["bridge"]

    own_runtime.start()
    request.touch()
    assert own_runtime.stop() == 0

    assert not request.exists() and not Path(f"/proc/{pid}").exists()
    until(lambda: _host_state(own_runtime, "none") == NOTHING, "a clean node")
    own_runtime.start()  # the fixture's own check of its daemon


def test_the_daemons_parent_cgroup_is_removed_with_its_last_pod(runtime: Any) -> None:
    config = runtime.sandbox_config()
    config.linux.cgroup_parent = ""
    sandbox = runtime.cri.RunPodSandbox(_request(config)).pod_sandbox_id
    container = runtime.run((sandbox, config), "sleep", "1000")
    lines = Path(f"/proc/{_pid(runtime, container)}/cgroup").read_text().splitlines()
    parents = {line.rpartition(":")[2].split("/")[1] for line in lines if container in line}
    (parent,) = parents
    runtime.remove(sandbox)
    until(lambda: not _host_state(runtime, parent)["cgroups"], "end of the parent")


def _request(config: Any) -> Any:
    return cri.RunPodSandboxRequest(config=config)


def _pid(runtime: Any, container: str) -> int:
    response = runtime.cri.ContainerStatus(cri.ContainerStatusRequest(container_id=container, verbose=True))
    return int(json.loads(response.info["info"])["pid"])
