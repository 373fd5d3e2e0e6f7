"""CDI devices: what vendor specs add to a container."""

import json
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.pod.cdi import inject
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.protos.cri import runtime_pb2 as cri

GPU = {"name": "gpu0", "containerEdits": {"env": ["GPU=0"], "deviceNodes": [{"path": "/dev/null"}]}}


def spec(directory: Path, name: str, *devices: dict[str, Any], **edits: Any) -> None:
    text = json.dumps({"cdiVersion": "0.6.0", "kind": "x.test/gpu", "devices": devices, "containerEdits": edits})
    directory.mkdir(exist_ok=True)
    (directory / name).write_text(text)  # JSON is YAML


def config(*names: str) -> cri.ContainerConfig:
    return cri.ContainerConfig(CDI_devices=[{"name": name} for name in names], envs=[{"key": "GPU", "value": b"none"}])


def test_a_device_adds_its_variables_nodes_and_mounts(tmp_path: Path) -> None:
    mount = {"hostPath": "/usr/lib/gpu", "containerPath": "/gpu", "options": ["ro", "nosuid", "nodev", "rbind"]}
    spec(tmp_path, "gpu.yaml", GPU, {"name": "gpu1"}, mounts=[mount], additionalGids=[44])
    (tmp_path / "broken.json").write_text("{")
    container = config("x.test/gpu=gpu0", "x.test/gpu=gpu1")
    inject(container, [tmp_path / "missing", tmp_path])
    assert [(env.key, env.value) for env in container.envs] == [("GPU", b"0")]
    assert [(device.container_path, device.host_path, device.permissions) for device in container.devices] == [
        ("/dev/null", "/dev/null", "rwm")
    ]
    assert [(added.container_path, added.host_path, added.readonly) for added in container.mounts] == [
        ("/gpu", "/usr/lib/gpu", True)
    ]
    assert list(container.linux.security_context.supplemental_groups) == [44]


def test_a_later_directory_has_priority(tmp_path: Path) -> None:
    spec(tmp_path / "etc", "gpu.json", GPU)
    spec(tmp_path / "run", "gpu.json", {"name": "gpu0", "containerEdits": {"env": ["GPU=run"]}})
    container = config("x.test/gpu=gpu0")
    inject(container, [tmp_path / "etc", tmp_path / "run"])
    assert [env.value for env in container.envs] == [b"run"]


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("x.test/gpu=gone", 'no CDI spec on this node has the device "x.test/gpu=gone"'),
        ("gpu0", "is not a device name such as"),
        ("x.test/gpu=hooked", 'its spec requires a hook "startContainer", but this runtime supports prestart'),
    ],
)
def test_a_device_that_cannot_be_added_is_refused(tmp_path: Path, name: str, why: str) -> None:
    hook = {"hookName": "startContainer", "path": "/bin/true"}
    spec(tmp_path, "gpu.json", GPU, {"name": "hooked", "containerEdits": {"hooks": [hook]}})
    with pytest.raises(InvalidConfig, match=why):
        inject(config(name), [tmp_path])
