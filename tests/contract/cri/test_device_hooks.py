"""Hooks in CDI device specs, as NVIDIA's specs use them."""

import json
import os
import sys
from pathlib import Path
from typing import Any

import grpc
import pytest

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

HOOK = """
import json, os, sys
state = json.load(sys.stdin)
root = json.load(open(state["bundle"] + "/config.json"))["root"]["path"]
sees_container = os.path.ismount(root + "/proc")
if sees_container:
    os.symlink("driver/libgpu.so.1", root + "/libgpu.so")
seen = [sys.argv[1], state["status"], sees_container, os.readlink("/proc/self/ns/net") == os.environ["NODE_NET"]]
print(json.dumps(seen), file=open(sys.argv[2], "a"))
"""


def with_device(runtime: Any, name: str, **edits: Any) -> cri.ContainerConfig:
    """The config of a container with a device whose spec has these edits."""
    spec = {"cdiVersion": "0.6.0", "kind": f"x.test/{name}", "devices": [{"name": "0", "containerEdits": edits}]}
    (runtime.base / "cdi").mkdir(exist_ok=True)
    (runtime.base / f"cdi/{name}.json").write_text(json.dumps(spec))
    return runtime.container_config("sleep", "1000", CDI_devices=[cri.CDIDevice(name=f"x.test/{name}=0")])


def test_hooks_run_in_order_and_create_container_can_change_the_root(
    runtime: Any, sandbox: Any, tmp_path: Path
) -> None:
    (tmp_path / "library").write_text("the driver")
    mount = {"hostPath": str(tmp_path / "library"), "containerPath": "/driver/libgpu.so.1", "options": ["ro", "noexec"]}
    env = [f"NODE_NET={os.readlink('/proc/self/ns/net')}"]  # noqa: PTH115
    hooks = [
        {
            "hookName": name,
            "path": sys.executable,
            "args": [sys.executable, "-Sc", HOOK, name, f"{tmp_path}/seen"],
            "env": env,
        }
        for name in ("poststop", "poststart", "createContainer", "createRuntime", "prestart")
    ]
    config = with_device(runtime, "gpu", mounts=[mount], hooks=hooks)
    config.linux.security_context.readonly_rootfs = True
    container = runtime.create(sandbox, config)
    runtime.start_container(container)
    assert runtime.sh(container, "cat /libgpu.so") == "the driver"
    runtime.cri.StopContainer(cri.StopContainerRequest(container_id=container))
    assert [json.loads(line) for line in (tmp_path / "seen").read_text().splitlines()] == [
        ["prestart", "creating", False, True],
        ["createRuntime", "creating", False, True],
        ["createContainer", "creating", True, False],
        ["poststart", "running", False, True],
        ["poststop", "stopped", False, True],
    ]


@pytest.mark.parametrize(
    ("hook", "says"),
    [
        ({"path": "/bin/sh", "args": ["sh", "-c", "echo no driver >&2; exit 3"]}, "exit code 3: no driver"),
        ({"path": "/bin/sleep", "args": ["sleep", "1000"], "timeout": 1}, "it did not end in 1 s"),
        ({"path": "/no/hook"}, "No such file or directory"),
    ],
)
def test_a_failed_hook_fails_the_start(runtime: Any, sandbox: Any, hook: dict[str, Any], says: str) -> None:
    container = runtime.create(sandbox, with_device(runtime, "bad", hooks=[{"hookName": "createContainer", **hook}]))
    with pytest.raises(grpc.RpcError) as caught:
        runtime.start_container(container)
    assert f"createContainer hook {hook['path']}" in caught.value.details() and says in caught.value.details()
