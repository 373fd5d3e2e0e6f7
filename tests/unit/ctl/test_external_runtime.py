"""``ctl up --runtime-endpoint``: using an external container runtime for the node."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from knarr.containers import containerd
from knarr.ctl.client.context import Context
from knarr.ctl.local.host import external_runtime
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components, runtime
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.resolution import check
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings

SOCKET = "/run/containerd/containerd.sock"
ON_CONTAINERD = Settings("a", "192.0.2.1", runtime=f"unix://{SOCKET}")


def test_the_kubelet_uses_the_external_runtime_and_the_built_in_one_is_not_started(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    argv = {component.name: component.argv for component in components(LocalCluster(layout, ON_CONTAINERD))}
    assert "cri_runtime" not in argv
    assert {f"--runtime-endpoint=unix://{SOCKET}", "--shared-runtime", "--pod-cidr=10.244.255.0/24"} <= {
        *argv["kubelet"]
    }
    assert "--pods-masqueraded-beyond=10.244.0.0/16,10.96.0.0/16,10.98.0.0/24" in argv["proxy"]
    builtin = runtime(
        LocalCluster(layout, ON_CONTAINERD), nodes(ON_CONTAINERD)[0]
    )  # for 'ctl image' and 'ctl container'
    assert builtin == runtime(
        LocalCluster(layout, replace(ON_CONTAINERD, runtime="")), nodes(Settings("a", "192.0.2.1"))[0]
    )


def test_an_unusable_runtime_socket_is_refused(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    assert external_runtime.choose_runtime(layout, None) is None
    assert external_runtime.choose_runtime(layout, SOCKET) == f"unix://{SOCKET}"
    assert external_runtime.choose_runtime(layout, layout.runtime_endpoint) == ""
    with pytest.raises(LocalClusterError, match="is not a socket"):
        external_runtime.choose_runtime(layout, "containerd.sock")
    with pytest.raises(LocalClusterError, match="no runtime responds at"):
        external_runtime.check(f"unix://{tmp_path}/none.sock")
    with pytest.raises(LocalClusterError, match="several nodes need a runtime each"):
        check(replace(ON_CONTAINERD, nodes=2))


def test_a_node_keeps_its_runtime(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_settings(layout, replace(ON_CONTAINERD, runtime=""))
    assert external_runtime.choose_runtime(layout, SOCKET)  # only 'ctl image' was used here
    layout.config.touch()
    with pytest.raises(LocalClusterError, match="runs its pods with the built-in runtime, which cannot be changed"):
        external_runtime.choose_runtime(layout, SOCKET)


def test_commands_use_the_runtime_of_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CONTAINER_RUNTIME_ENDPOINT", raising=False)
    layout = Layout(tmp_path)
    context = Context(state_dir=tmp_path)
    layout.run.mkdir()
    assert (context.runtime_endpoint, context.neighbors()) == (layout.runtime_endpoint, [])
    layout.foreign_socket.symlink_to(SOCKET)
    assert (context.runtime_endpoint, context.neighbors()) == (f"unix://{SOCKET}", [f"unix://{SOCKET}"])
    monkeypatch.setenv("CONTAINER_RUNTIME_ENDPOINT", f"unix://{SOCKET}")  # by 'ctl env'
    assert context.neighbors() == [f"unix://{SOCKET}"]
    monkeypatch.setenv("CONTAINER_RUNTIME_ENDPOINT", layout.runtime_endpoint)  # by 'ctl env', with knarr's runtime
    assert context.neighbors() == [f"unix://{SOCKET}"]
    named = Context(
        state_dir=tmp_path, runtime_flag=f"unix://{SOCKET}"
    )  # set by the user, who gets an error because this runtime has no image API
    assert (named.ensure_runtime(), named.neighbors()) == (f"unix://{SOCKET}", [])


def test_the_settings_of_containerd_are_read_from_its_status(tmp_path: Path) -> None:
    (tmp_path / "ptp").touch()
    runtimes = {"defaultRuntimeName": "runc", "runtimes": {"runc": {"options": {"SystemdCgroup": True}}}}
    config = {"cni": {"binDir": str(tmp_path), "confDir": "/cni", "confTemplate": ""}, "containerd": runtimes}
    info = {"config": json.dumps(config)}
    assert containerd.cni_conf_dir(info) == Path("/cni")
    assert containerd.missing_plugins(info, ["ptp", "host-local"]) == (tmp_path, ["host-local"])
    assert containerd.uses_systemd_cgroups(info) and not containerd.uses_systemd_cgroups({})
    template = {"config": json.dumps({"cni": {"confTemplate": "/template"}})}
    assert containerd.cni_conf_dir(template) is None
    assert containerd.cni_conf_dir({"config": "no JSON"}) == containerd.CNI_CONF_DIR
