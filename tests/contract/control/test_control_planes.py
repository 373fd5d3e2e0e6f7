"""Three API servers, two controller managers and two schedulers share one store while some of them are killed."""

import asyncio
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.reservations import free_port
from support.waiting import until_async

from knarr.control.api.codec import from_json
from knarr.control.client import Client, errors
from knarr.control.client.election import LEASE_S, RETRY_S
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.coordination_v1_pb2 import Lease
from knarr.protos.k8s.networking_v1_pb2 import IPAddress


class Planes:
    """The processes, keyed by listen address."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        store, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self._start(
            store,
            *("raftstore", f"--data-dir={directory}/store", f"--listen-client-urls={store}"),
            *(f"--advertise-client-urls={store}", f"--listen-peer-urls={peer}"),
            *(f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"),
        )
        self.servers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        for address in self.servers:
            self._start(address, "control", "apiserver", f"--store-endpoints={store}", f"--listen={address}")
        for component in ("controllers", "scheduler") * 2:
            address = f"127.0.0.1:{free_port()}"
            command = ("control", component, f"--listen={address}", f"--server={','.join(self.servers)}")
            self._start(address, *command)

    def _start(self, address: str, module: str, *arguments: str) -> None:
        with (self._directory / f"{len(self.processes)}.log").open("wb") as log:
            command = [sys.executable, "-m", module, *arguments]
            self.processes[address] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self, address: str) -> None:
        self.processes[address].kill()
        self.processes[address].wait()


@pytest.fixture
def planes(tmp_path: Path) -> Iterator[Planes]:
    instance = Planes(tmp_path)
    yield instance
    for address in instance.processes:
        instance.kill(address)


def deployment(replicas: int) -> Deployment:
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    obj: Deployment = from_json(
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template},
        }
    )
    return obj


async def create_services(server: str, others: list[str], numbers: range) -> list[core.Service]:
    """Create Services through ``server``, or through the others if it is down. Return the acknowledged ones."""
    created = []
    async with Client([server, *others]) as client:
        for number in numbers:
            service = core.Service(metadata={"name": f"s{number}", "namespace": "default"})
            service.spec.type = "NodePort"
            service.spec.ports.add(port=80)
            try:
                created.append(await client.create(service))
            except errors.Unavailable, errors.AlreadyExists:
                continue  # the Service may or may not exist
    return created


async def test_a_cluster_survives_the_loss_of_any_server_or_leader(planes: Planes) -> None:
    async with Client(planes.servers) as client:
        await until_async(lambda: client.get(core.Service, "kubernetes", namespace="default"), retry_on=errors.ApiError)
        node = await client.create(core.Node(metadata={"name": "n"}))
        node.status.conditions.add(type="Ready", status="True")
        for resource, amount in (("cpu", "8"), ("memory", "8Gi"), ("pods", "100")):
            node.status.allocatable[resource].string = amount
        node.metadata.resourceVersion = ""  # controllers write the node, too
        await client.update_status(node)
        await client.create(deployment(2))

        async def placed() -> int:
            return len([pod for pod in (await client.list(core.Pod)).items if pod.spec.nodeName])

        async def has(count: int) -> bool:
            return await placed() == count

        await until_async(lambda: has(2), retry_on=errors.ApiError)

        writers = [
            create_services(server, [other for other in planes.servers if other != server], range(at, 90, 3))
            for at, server in enumerate(planes.servers)
        ]
        writing = asyncio.gather(*writers)
        await until_async(lambda: client.get(core.Service, "s9", namespace="default"), retry_on=errors.NotFound)
        planes.kill(planes.servers[0])
        acknowledged = [service for batch in await writing for service in batch]
        stored = {service.metadata.name: service for service in (await client.list(core.Service)).items}
        assert len(acknowledged) > 60
        assert all(stored[name.metadata.name].spec == name.spec for name in acknowledged)
        assert set(Counter(service.spec.clusterIP for service in stored.values()).values()) == {1}
        assert (
            max(
                Counter(
                    port.nodePort for service in stored.values() for port in service.spec.ports if port.nodePort
                ).values()
            )
            == 1
        )
        claimed = {ip_address.metadata.name for ip_address in (await client.list(IPAddress)).items}
        assert claimed == {service.spec.clusterIP for service in stored.values()}

        for lease in ("kube-controller-manager", "kube-scheduler"):
            holder = (await client.get(Lease, lease, namespace="kube-system")).spec.holderIdentity
            planes.kill(holder.removeprefix(f"{socket.gethostname()}_").rpartition("_")[0])
        await client.patch(Deployment, "web", {"spec": {"replicas": 4}}, namespace="default")
        await until_async(
            lambda: has(4), timeout_s=LEASE_S + 2 * RETRY_S + 40, retry_on=errors.ApiError
        )  # the latter allows for a busy host
