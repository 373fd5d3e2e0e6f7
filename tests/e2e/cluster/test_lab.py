"""A cluster on the machines of ``ctl lab``, as users' programs and tests use it."""

import subprocess
from collections.abc import Iterator

import pytest
from support.waiting import until

from knarr.ctl.lab.cluster import Cluster
from knarr.protos.k8s import core_v1_pb2 as core

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def machines() -> Iterator[Cluster]:
    with Cluster(machines=2, control_planes=1) as cluster:
        yield cluster


async def test_programs_on_the_host_use_the_cluster(machines: Cluster) -> None:
    async with machines.client() as client:
        assert [node.metadata.name for node in (await client.list(core.Node)).items] == ["a", "b"]


def test_kubectl_on_the_host_uses_the_cluster(machines: Cluster) -> None:
    argv = ["kubectl", "--kubeconfig", str(machines.kubeconfig), "get", "nodes", "-o", "name"]
    result = subprocess.run(argv, capture_output=True, text=True, timeout=60)
    assert result.stdout.split() == ["node/a", "node/b"], result.stderr


def test_a_killed_machine_rejoins_and_the_cluster_records_the_event(machines: Cluster) -> None:
    machines.kill("b")
    machines.start("b")
    assert "Healthy" in machines.ctl("status", machine="b")
    events = until(lambda: machines.ctl("get", "events") if _has_event(machines) else None, "an event")
    assert "machine b was killed" in events
    assert "machine b was killed" in machines.ctl("history")
    assert "machine b was killed" in machines.ctl("history", "node/b")
    assert "machine b was killed" not in machines.ctl("history", "node/a")


def _has_event(machines: Cluster) -> bool:
    return machines.ctl("get", "events").count("machine b was started") == 2
