"""``python -m knarr.control hollow``: many nodes in one process, whose pods run no containers."""

import argparse
import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, cast

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api.cluster.nodes import HOLLOW
from knarr.control.client import Client, Informer
from knarr.control.client.events import EventRecorder
from knarr.control.client.flags import add_client_flags, client_of
from knarr.control.hollow.node import HollowNode, HollowReporter, ReportPacing
from knarr.control.hollow.provisioner import HollowProvisioner
from knarr.control.hollow.runtime import HollowRuntime, addresses_in
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.node.machine import Machine, parse_capacity, with_capacity
from knarr.control.kubelet.node.nodestatus import Identity
from knarr.control.kubelet.shared_state import Services
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.rpc.metrics_server import metrics_server
from knarr.rpc.serving import running

FIRST_ADDRESS, ADDRESSES_PER_NODE = 0xC6120000, 128
"""The first pod IP, and the number of pod IPs per node. RFC 2544 reserves 198.18.0.0/15 for benchmarks."""
NODES_MAX = (1 << 17) // ADDRESSES_PER_NODE
WRITERS = 8
CPUS, MEMORY_BYTES, STORAGE_BYTES = 32, 128 << 30, 1 << 40
"""The capacity of each node."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the command-line flags of the ``hollow`` command."""
    add_client_flags(parser)
    add = parser.add_argument
    add(
        "--nodes",
        type=int,
        default=100,
        help=f"number of nodes, at most {NODES_MAX}; they are named hollow-1, hollow-2 and so on",
    )
    add("--lease-seconds", type=float, default=20.0, help="how often each node renews its lease")
    add("--no-taint", action="store_true", help="admit all pods, not only those that tolerate hollow nodes")
    add(
        "--capacity",
        type=parse_capacity,
        action="append",
        default=[],
        help="size of the next node, such as cpu=2,memory=1Gi, or empty for the default; repeatable",
    )
    add("--listen", default="127.0.0.1:10260", help="address of the gRPC health service (plaintext)")


async def serve(args: argparse.Namespace) -> None:
    """Simulate the nodes until canceled. The Node and Pod objects are not deleted on exit."""
    if not 1 <= args.nodes <= NODES_MAX:
        raise SystemExit(f"error: --nodes {args.nodes} is out of range: 1 to {NODES_MAX}")
    # Like the other components' status ports, this server refuses connections from the host's other users.
    server = metrics_server(lambda _: asyncio.sleep(0))
    async with client_of(args, "kubelet") as client, running(server, listen=[], insecure=[args.listen]):
        await simulate(client, args.nodes, args.lease_seconds, not args.no_taint, args.capacity)


async def simulate(
    client: Client, number: int, lease_s: float, is_tainted: bool = True, capacities: Sequence[Mapping[str, int]] = ()
) -> None:
    """Simulate ``number`` nodes until canceled. ``capacities[i]``, if present, overrides the capacity of node i."""
    recorder = EventRecorder(client, "kubelet")
    known: Informer[core.Node] = Informer(client, core.Node, label_selector=HOLLOW)
    pods: Informer[core.Pod] = Informer(client, core.Pod, field_selector="spec.nodeName!=")
    pacing = ReportPacing(lease_s, asyncio.Semaphore(WRITERS))
    async with TaskGroup() as tasks:
        nodes: dict[str, HollowNode] = {}
        for index in range(number):
            runtime = HollowRuntime(
                addresses_in(FIRST_ADDRESS + index * ADDRESSES_PER_NODE + 1, ADDRESSES_PER_NODE - 2)
            )
            identity = _identity(index, is_tainted)
            services = _services(client, runtime, recorder, identity.name)
            machine = with_capacity(_machine(identity.name), capacities[index] if index < len(capacities) else {})
            reporter = HollowReporter(services, identity, machine, known, pacing)
            nodes[identity.name] = HollowNode(services, runtime, reporter, tasks.create_task)

        def pod_changed(old: core.Pod | None, new: core.Pod | None) -> None:
            pod = new if new is not None else old
            if pod is not None and (node := nodes.get(pod.spec.nodeName)) is not None:
                node.pod_changed(old, new)

        def node_changed(old: core.Node | None, new: core.Node | None) -> None:
            """Report again if a controller has marked the node Unknown, or the node was deleted."""
            node = nodes.get((new or old).metadata.name) if new or old else None  # type: ignore[union-attr]
            if node is not None and (
                new is None or any(condition.status == "Unknown" for condition in new.status.conditions)
            ):
                node.reporter.forget()

        tasks.create_task(recorder.run(), name="events")
        tasks.create_task(known.run(), name="informer-nodes")
        await known.synced()
        known.add_handler(node_changed)
        for node in nodes.values():
            tasks.create_task(node.reporter.run(), name="node")
        pods.add_handler(pod_changed)
        tasks.create_task(pods.run(), name="informer-pods")
        tasks.create_task(HollowProvisioner(client, recorder, nodes).run(), name="provisioner")


def _identity(index: int, is_tainted: bool) -> Identity:
    cidr = f"{next(addresses_in(FIRST_ADDRESS + index * ADDRESSES_PER_NODE, 1))}/{33 - ADDRESSES_PER_NODE.bit_length()}"
    taints = (core.Taint(key=HOLLOW, value="true", effect="NoSchedule"),) if is_tainted else ()
    return Identity(f"hollow-{index + 1}", "", 0, labels=((HOLLOW, "true"),), pod_cidr=cidr, taints=taints)


def _machine(name: str) -> Machine:
    return Machine(CPUS, MEMORY_BYTES, STORAGE_BYTES, name, name, name, "none", "hollow", "amd64")


def _services(client: Client, runtime: HollowRuntime, recorder: EventRecorder, name: str) -> Services:
    """Build the dependencies that a node's pod workers share, omitting images, volumes and the HTTP client."""
    nothing = cast(Any, None)
    shared = {"images": nothing, "volumes": nothing, "http": nothing, "service_list": nothing}
    return Services(client, cast(Any, runtime), node=Node(name), recorder=recorder, runtime_name="hollow", **shared)
