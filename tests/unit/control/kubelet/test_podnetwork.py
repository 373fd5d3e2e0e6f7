"""The kubelet configures a preexisting runtime without disturbing its network or its other pods."""

import json
from pathlib import Path
from typing import Any

import pytest

from knarr.containers.containerd import NETWORK
from knarr.control.kubelet.cri.podnetwork import PodNetwork, configuration
from knarr.control.kubelet.cri.runtime import Runtime
from knarr.control.kubelet.decisions.state import OWNER, POD_UID
from knarr.protos.cri import runtime_pb2 as cri


class Containerd:
    """Reports a ready network as soon as a CNI configuration exists."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    async def call(self, name: str, request: Any, timeout_s: float) -> cri.StatusResponse:
        assert name == "Status" and request.verbose
        is_ready = any(self.directory.iterdir())
        response = cri.StatusResponse(info={"config": json.dumps({"cni": {"confDir": str(self.directory)}})})
        response.status.conditions.add(type="NetworkReady", status=is_ready)
        return response


async def test_a_runtime_without_a_network_gets_one_with_the_addresses_of_the_node(tmp_path: Path) -> None:
    (tmp_path / "cni").mkdir()
    network = PodNetwork(Containerd(tmp_path / "cni"), tmp_path / "records")  # type: ignore[arg-type]
    for pod_cidr in ("10.244.1.0/24", "10.244.2.0/24"):
        await network.provide(pod_cidr)
        assert pod_cidr in (tmp_path / "cni" / NETWORK).read_text()


async def test_an_existing_network_configuration_is_preserved(tmp_path: Path) -> None:
    (tmp_path / "10-theirs.conf").write_text("{}")
    await PodNetwork(Containerd(tmp_path), tmp_path).provide("10.244.1.0/24")  # type: ignore[arg-type]
    assert [path.name for path in tmp_path.iterdir()] == ["10-theirs.conf"]


def test_host_ports_need_iptables() -> None:
    types = [
        [plugin["type"] for plugin in configuration("10.244.1.0/24", "", has_iptables)["plugins"]]
        for has_iptables in (True, False)
    ]
    assert types == [["ptp", "portmap", "firewall"], ["ptp"]]


async def test_pods_of_other_owners_are_not_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    sandboxes = [
        cri.PodSandbox(id=uid, metadata={"uid": uid}, annotations=annotations)
        for uid, annotations in (("ours", {OWNER: "/a"}), ("theirs", {}), ("another", {OWNER: "/b"}))
    ]
    containers = [cri.Container(id=uid, labels={POD_UID: uid}) for uid in ("ours", "theirs", "lost")]

    async def call(self: Runtime, name: str, request: Any) -> Any:
        if name == "ListPodSandbox":
            return cri.ListPodSandboxResponse(items=sandboxes)
        return cri.ListContainersResponse(containers=containers)

    monkeypatch.setattr(Runtime, "call", call)
    for owner, expected in (("/a", {"ours"}), ("", {"ours", "theirs", "another", "lost"})):
        runtime = Runtime("unix:///nowhere", owner)
        assert {*await runtime.fingerprint()} == expected
        await runtime.aclose()
