"""Supervisors outlive an upgrade, so the daemon starts processes in the pods of the previous release."""

from pathlib import Path
from typing import Any

import pytest
from support import releases

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

IDS = [{"host_id": 1 << 20, "length": 65536}]
USERS = {"mode": cri.POD, "uids": IDS, "gids": IDS}


def test_the_pods_of_the_previous_release_accept_execs_and_containers(
    own_runtime: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    releases.unpack(releases.PREVIOUS, tmp_path)
    own_runtime.stop()
    with monkeypatch.context() as older:
        older.chdir(tmp_path)
        own_runtime.start()
    pods = []
    for options in ({"pid": cri.CONTAINER}, {"pid": cri.POD}, {"pid": cri.CONTAINER, "userns_options": USERS}):
        config = own_runtime.sandbox_config()
        config.linux.security_context.namespace_options.CopyFrom(cri.NamespaceOption(**options))
        sandbox = own_runtime.run_sandbox(config)
        pods.append((sandbox, own_runtime.run(sandbox, "sleep", "1000", name="old")))
    supervisor = (own_runtime.base / "state" / "pods" / pods[0][0][0] / "supervisor.pid").read_text()
    assert str(tmp_path) in Path(f"/proc/{supervisor}/cmdline").read_text()
    own_runtime.stop()
    own_runtime.start()

    def with_init_and_terminal(config: cri.ContainerConfig) -> None:
        config.annotations["dev.knarr/init"] = "true"
        config.tty = True

    for sandbox, old in pods:
        assert own_runtime.sh(old, "id -u; echo shared > /dev/shm/file") == "0"
        for name, change in (("plain", lambda config: None), ("kept", with_init_and_terminal)):
            new = own_runtime.run(sandbox, "sh", "-c", "cat /dev/shm/file; exit 3", name=name, change=change)
            assert own_runtime.exited(new).exit_code == 3
            assert "shared" in own_runtime.log_of(new)
