"""The controller manager, ``python -m knarr.control controllers``: one elected leader runs all controllers."""

import argparse
import logging
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from knarr.concurrency.tasks import TaskGroup
from knarr.control.client import Client, LeaderElector
from knarr.control.client.election import identity_of
from knarr.control.client.flags import add_client_flags, client_of
from knarr.control.controllers.auth.bootstrap_tokens import JoinTokenController
from knarr.control.controllers.auth.certificates import CertificateController
from knarr.control.controllers.auth.csr_cleaner import CSRCleanerController, PodRequestCleanerController
from knarr.control.controllers.auth.service_accounts import AccountController
from knarr.control.controllers.autoscaling.autoscaler import AutoscalerController
from knarr.control.controllers.cleanup.garbage_collector import GarbageCollector
from knarr.control.controllers.cleanup.pod_gc import PodGCController
from knarr.control.controllers.cleanup.stale_disruptions import StaleDisruptionController
from knarr.control.controllers.cleanup.storage_migration import MigrationController
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.devices.resource_claims import ResourceClaimController
from knarr.control.controllers.devices.runtime_class import RuntimeClassController
from knarr.control.controllers.jobs.cronjob import CronJobController
from knarr.control.controllers.jobs.job import JobController, OrphanedPodController
from knarr.control.controllers.network.endpoints import EndpointsController
from knarr.control.controllers.network.endpointslices import EndpointSliceController
from knarr.control.controllers.network.gateway import GatewayController
from knarr.control.controllers.network.ingress import IngressController
from knarr.control.controllers.network.load_balancer import ServiceLBController
from knarr.control.controllers.network.mirroring import MirroringController
from knarr.control.controllers.nodes.ipam import NodeIPAMController
from knarr.control.controllers.nodes.lifecycle import EVICTION_TIMEOUT_S, GRACE_S, NodeController
from knarr.control.controllers.portability import PortabilityController
from knarr.control.controllers.storage.attachments import AttachmentController
from knarr.control.controllers.storage.claims import ClaimController
from knarr.control.controllers.storage.ephemeral import EphemeralVolumeController
from knarr.control.controllers.storage.volumes import VolumeController
from knarr.control.controllers.workloads.daemonset import DaemonSetController
from knarr.control.controllers.workloads.deployment import DeploymentController
from knarr.control.controllers.workloads.disruption import DisruptionController
from knarr.control.controllers.workloads.replicaset import ReplicaSetController, ReplicationManager
from knarr.control.controllers.workloads.statefulset import StatefulSetController
from knarr.processes.metrics import Text
from knarr.rpc.metrics_server import metrics_server
from knarr.rpc.serving import running

log = logging.getLogger(__name__)

LEASE = "kube-controller-manager"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the controller manager's flags to ``parser``."""
    add_client_flags(parser)
    parser.add_argument(
        "--listen", default="127.0.0.1:10257", help="address of the health service and of /metrics (plaintext)"
    )
    parser.add_argument("--load-balancer-cidr", default="10.98.0.0/24", help="address range for LoadBalancer services")
    parser.add_argument(
        "--cluster-cidr",
        default="",
        help="pod address range of the cluster, from which each node gets a subnet; default: none are allocated",
    )
    parser.add_argument("--cluster-signing-cert-file", type=Path, help="CA that signs certificates of nodes and users")
    parser.add_argument("--cluster-signing-key-file", type=Path, help="key of that CA; without it, nothing is signed")
    parser.add_argument(
        "--root-ca-file",
        type=Path,
        help="CA to publish, with a default service account, in each namespace; only for the Kubernetes API server",
    )
    parser.add_argument(
        "--node-monitor-grace-period",
        type=float,
        default=GRACE_S,
        help="seconds without a heartbeat after which a node is NotReady",
    )
    parser.add_argument(
        "--pod-eviction-timeout",
        type=float,
        default=EVICTION_TIMEOUT_S,
        help="seconds after which pods of a NotReady node are deleted, unless they tolerate the taint longer",
    )


SELECTABLE: dict[str, tuple[Callable[[Environment], Controller], ...]] = {
    "replicationcontroller": (ReplicationManager,),
    "replicaset": (ReplicaSetController,),
    "deployment": (DeploymentController,),
    "horizontal-pod-autoscaler": (AutoscalerController,),
    "daemonset": (DaemonSetController,),
    "statefulset": (StatefulSetController,),
    "job": (JobController, OrphanedPodController),
    "token-cleaner": (JoinTokenController,),
    "cronjob": (CronJobController,),
    "disruption": (DisruptionController, StaleDisruptionController),
    "endpoints": (EndpointsController,),
    "endpointslice": (EndpointSliceController,),
    "endpointslice-mirroring": (MirroringController,),
    "persistentvolume-binder": (ClaimController, VolumeController),
    "ephemeral-volume": (EphemeralVolumeController,),
    "persistentvolume-attach-detach": (AttachmentController,),
    "pod-garbage-collector": (PodGCController,),
    "certificatesigningrequest-cleaner": (CSRCleanerController,),
    "podcertificaterequest-cleaner": (PodRequestCleanerController,),
    "storage-version-migrator": (MigrationController,),
    "resourceclaim": (ResourceClaimController,),
    "garbage-collector": (GarbageCollector,),
}
"""The controllers that can run without extra flags or knarr nodes, keyed by their kube-controller-manager names."""


def controllers(env: Environment, args: argparse.Namespace) -> list[Controller]:
    """Create all controllers that the flags enable."""
    return [
        *(create(env) for group in SELECTABLE.values() for create in group),
        ServiceLBController(env, args.load_balancer_cidr),
        IngressController(env),
        GatewayController(env),
        PortabilityController(env),
        RuntimeClassController(env),
        NodeController(env, args.node_monitor_grace_period, args.pod_eviction_timeout),
        *([AccountController(env, args.root_ca_file.read_text())] if args.root_ca_file else []),
        *([CertificateController(env, *_ca_files(args))] if args.cluster_signing_key_file else []),
        *([NodeIPAMController(env, args.cluster_cidr)] if args.cluster_cidr else []),
    ]


def _ca_files(args: argparse.Namespace) -> tuple[Path, Path]:
    """Return the paths of the CA's files. Exit with an error message if a file cannot be read."""
    files = args.cluster_signing_cert_file, args.cluster_signing_key_file
    try:
        for path in files:
            path.read_bytes()
    except (OSError, AttributeError) as err:
        raise SystemExit(f"error: --cluster-signing-cert-file and --cluster-signing-key-file: {err}") from err
    return files


async def serve(args: argparse.Namespace) -> None:
    """Take part in leader election until canceled, and run all controllers while this process is the leader."""
    async with client_of(args, "kube-controller-manager") as client:
        elector = LeaderElector(client, LEASE, identity_of(args.listen))
        leading: list[Controller] = []

        async def describe(text: Text) -> None:
            write_metrics(text, leading)

        async with running(metrics_server(describe), insecure=[args.listen], listen=[]):
            await elector.run(lambda: run_all(client.checked(elector.check), args, leading))


async def run_all(client: Client, args: argparse.Namespace, leading: list[Controller] | None = None) -> None:
    """Run every controller until canceled. While they run, they are listed in ``leading``."""
    env = Environment(client)
    active = controllers(env, args)
    leading = [] if leading is None else leading
    leading[:] = active
    try:
        await run_controllers(env, active)
    finally:
        leading.clear()


async def run_controllers(env: Environment, active: Iterable[Controller]) -> None:
    """Run controllers and their informers until canceled."""
    async with TaskGroup() as tasks:
        tasks.create_task(env.run(), name="informers")
        for controller in active:
            tasks.create_task(controller.run(), name=controller.name)


def write_metrics(text: Text, leading: Sequence[Controller]) -> None:
    """Write the work queue metrics of the controllers, under Kubernetes' names."""
    text.gauge("leader_election_master_status", "Whether this process is the leader.", int(bool(leading)), name=LEASE)
    for controller in leading:
        text.gauge("workqueue_depth", "Current depth of the work queue.", len(controller.queue), name=controller.name)
        text.counter("workqueue_adds_total", "Keys added to the queue.", controller.queue.adds, name=controller.name)
        text.counter(
            "workqueue_retries_total", "Retries of failed keys.", controller.queue.retries, name=controller.name
        )
