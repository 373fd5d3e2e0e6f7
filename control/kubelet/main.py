"""The kubelet's entry point, ``python -m knarr.control kubelet``: flags and wiring."""

import argparse
import asyncio
import functools
import hashlib
import json
import logging
import os
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

lazy from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from knarr.concurrency.tasks import TaskGroup
from knarr.containers.component_records import read_records
from knarr.containers.node_files import LOGINS, MOUNT_SYNTAX, POD_LOGS, NodeFiles, NodeMount
from knarr.control.api.security import nodecertificates
from knarr.control.client import Informer
from knarr.control.client.events import EventRecorder
from knarr.control.client.flags import add_client_flags, client_of, client_tls
from knarr.control.kubelet.api.rpc import SERVICE, NodeService
from knarr.control.kubelet.config.settings import DEFAULTS, Settings, add_housekeeping_flags, read_settings
from knarr.control.kubelet.config.thresholds import SettingError
from knarr.control.kubelet.cri.built_images import is_built_by_test
from knarr.control.kubelet.cri.cgroups import hierarchies
from knarr.control.kubelet.cri.cpu_weights import CpuWeights
from knarr.control.kubelet.cri.images import Images
from knarr.control.kubelet.cri.peer_images import PeerImages
from knarr.control.kubelet.cri.podnetwork import PodNetwork, uses_systemd
from knarr.control.kubelet.cri.pullrecords import PullRecords
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.cri.workload_images import WorkloadImages
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.decisions.dns import DNS, parse_resolv_conf
from knarr.control.kubelet.decisions.hugepages import limits_hugepages
from knarr.control.kubelet.devices.device_plugins import DevicePlugins
from knarr.control.kubelet.devices.dra import Devices
from knarr.control.kubelet.devices.host_gpus import GpuOffer
from knarr.control.kubelet.kubelet import Kubelet
from knarr.control.kubelet.node.apiservers import follow
from knarr.control.kubelet.node.certificate_rotation import NodeCertificate, run_rotation
from knarr.control.kubelet.node.kind_differences import DifferenceReporter
from knarr.control.kubelet.node.machine import parse_capacity, read_machine, with_capacity
from knarr.control.kubelet.node.nodestatus import PODS_MAX, Identity, NodeReporter, allocatable_of
from knarr.control.kubelet.policy_gate import PolicyGate
from knarr.control.kubelet.probing.http import Http
from knarr.control.kubelet.shared_state import Services
from knarr.control.kubelet.storage.csi.mounter import Mounter
from knarr.control.kubelet.storage.csi.plugins import Plugins
from knarr.control.kubelet.storage.emulated_mounts import EmulatedMounts
from knarr.control.kubelet.storage.node_mounts import KernelMounts, NodeMounts
from knarr.control.kubelet.storage.provisioner import Provisioner
from knarr.control.kubelet.storage.volumes import Volumes
from knarr.installation.release import release
from knarr.linux import bridges, procfs, ptrace_mode, resolver
from knarr.linux.layer_formats import layer_format
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr.node_pb2_grpc import add_NodeServicer_to_server
from knarr.rpc.serving import TLS, running, shared_server
from knarr.rpc.shared_port import Load
from knarr.storage import full_disk
from knarr.storage.moved_paths import MovedPaths
lazy from knarr.control.kubelet.api.access import Access
lazy from knarr.control.kubelet.api.configz import configuration
lazy from knarr.control.kubelet.api.server import http_server

if TYPE_CHECKING:
    from aiohttp import web

log = logging.getLogger(__name__)

RUNTIME_WAIT_S = 0.2


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the kubelet's command-line flags."""
    add_client_flags(parser)
    add = parser.add_argument
    add("--node-name", required=True, help="name of this node")
    add("--node-ip", default="127.0.0.1", help="address of this node")
    add("--node-labels", default="", help="additional labels of the node, as KEY=VALUE, comma-separated")
    add("--register-with-taints", default="", help="taints of a new node, as KEY=VALUE:EFFECT, comma-separated")
    add(
        "--capacity",
        type=parse_capacity,
        default="",
        help="simulate a node of this size, such as cpu=2,memory=1Gi; default: that of the host",
    )
    add(
        "--pod-cidr",
        default="",
        help="range of pod addresses on this node; default: the control plane assigns one",
    )
    add("--machine-ip", default="", help="address of this host, if other hosts cannot reach --node-ip")
    add("--host-netns", type=Path, metavar="FILE", help="network namespace of hostNetwork pods; default: the kubelet's")
    add("--wireguard-key", type=Path, metavar="FILE", help="private key of this host; its public key is published")
    add("--wireguard-port", type=int, default=51820, metavar="PORT", help="UDP port at which the proxy uses this key")
    add("--max-pods", type=int, default=PODS_MAX, help="maximum number of pods on this node")
    add(
        "--gpu-shares",
        type=int,
        default=0,
        metavar="N",
        help="offer each GPU of this host to N pods, which needs knarr's runtime; default: only plugins offer GPUs",
    )
    add("--runtime-endpoint", default="unix:///run/knarr/cri.sock", help="socket of the CRI runtime")
    add(
        "--shared-runtime",
        action="store_true",
        help="use an external runtime: ignore pods of other kubelets, and configure its pod network if it has none",
    )
    add("--keep-id", action="store_true", help="the runtime has this flag, which changes the owners that pods see")
    add("--root-dir", type=Path, default=Path("/var/lib/knarr/kubelet"), help="directory for volumes and logs of pods")
    add("--host-paths-dir", type=Path, help="where to keep the hostPath volumes that may not be created on the host")
    add("--moved-paths", type=json.loads, default={}, help="JSON map from former directories of volumes to new ones")
    add("--node-files", action="store_true", help="resolve hostPath volumes in the node's own tree in --root-dir")
    add(
        "--node-mount",
        type=NodeMount.parse,
        action="append",
        default=[],
        metavar=MOUNT_SYNTAX,
        help="with --node-files: a path of the host that the node has; repeatable",
    )
    add("--components", type=Path, metavar="FILE", help="show the processes that this file describes as pods")
    add(
        "--cgroup-root",
        default="",
        help="parent cgroup of pods; default: one named after --root-dir, so that several nodes can share a host",
    )
    add("--listen", default="127.0.0.1:10250", help="address of the kubelet's API (HTTP and gRPC)")
    add("--tls-cert-file", type=Path, help="server certificate of this node")
    add("--tls-private-key-file", type=Path, help="key of --tls-cert-file")
    add(
        "--rotate-certificates",
        action="store_true",
        help="renew this node's certificates before they expire; the cluster must sign them",
    )
    add("--client-ca-file", type=Path, help="CA of client certificates")
    add(
        "--cluster-dns",
        default="",
        help="addresses of the cluster DNS, comma-separated; default: pods use the node's DNS",
    )
    add("--proxy", metavar="HOST:PORT", help="knarr's proxy, for which pods with NetworkPolicies wait; default: none")
    add(
        "--policy-holders-dir",
        type=Path,
        metavar="DIR",
        help="with --proxy: as the proxy's flag of this name",
    )
    add("--cluster-domain", default="cluster.local", help="domain of the cluster DNS")
    add("--resolv-conf", type=Path, default=Path("/etc/resolv.conf"), help="resolver configuration of the node")

    add_housekeeping_flags(parser)


def _wireguard_key_and_port(args: argparse.Namespace) -> str:
    """Return this host's WireGuard public key and port as ``KEY:PORT``, or "" if no key is configured.

    Raises OSError or ValueError.
    """
    if args.wireguard_key is None:
        return ""
    key = X25519PrivateKey.from_private_bytes(b64decode(args.wireguard_key.read_text()))
    return f"{b64encode(key.public_key().public_bytes_raw()).decode()}:{args.wireguard_port}"


async def serve(args: argparse.Namespace) -> None:
    """Run the kubelet until canceled. The pods keep running afterwards."""
    os.umask(0o022)  # containers' users must be able to read their files; private files get a mode of their own
    full_disk.set_data_directory(args.root_dir)
    if args.proxy and not args.policy_holders_dir:
        raise SystemExit("error: --proxy needs --policy-holders-dir")
    settings = _settings(args)
    rotated = _certificates_to_rotate(args)
    async with services(args, settings) as (shared, service_informer):
        identity = Identity(
            args.node_name, args.node_ip, int(args.listen.rpartition(":")[2]), labels=_labels(args.node_labels),
            pods_max=args.max_pods, pod_cidr=args.pod_cidr, machine_ip=args.machine_ip, release=release(),
            tunnel=_wireguard_key_and_port(args), taints=_taints(args.register_with_taints),
        )  # fmt: skip
        machine = with_capacity(read_machine(args.root_dir), args.capacity)
        network = PodNetwork(shared.runtime, args.root_dir.absolute() / "addresses") if args.shared_runtime else None
        reporter = NodeReporter(shared.client, shared.runtime, identity, machine, network=network)
        reporter.find_policy_obstacle = find_policy_obstacle
        provisioner = Provisioner(shared.client, shared.recorder, args.node_name, args.root_dir.absolute() / "claims")
        components = read_records(args.components) if args.components else []
        kubelet = Kubelet(shared, reporter, provisioner, settings, components)
        tls = _server_tls(args)
        server = shared_server(_http_loader(args, kubelet, secure=tls is not None))
        add_NodeServicer_to_server(NodeService(kubelet, shared.http, tls is not None, args.apiservers_file), server)
        # Terminals and followed logs do not end by themselves, and 'ctl down' kills a component after five seconds.
        async with running(server, [args.listen], tls, services=[SERVICE], drain_s=1.0) as health:
            health.refusal = lambda: reporter.refusal
            log.info("kubelet started", extra={"node": args.node_name, "runtime": args.runtime_endpoint})
            async with TaskGroup() as tasks:
                for certificate in rotated:
                    tasks.create_task(run_rotation(shared.client, args.node_name, certificate), name="rotation")
                if args.apiservers_file:
                    tasks.create_task(follow(shared.client, args.apiservers_file), name="apiservers")
                if components and args.node_files:  # the cluster was created by 'ctl kind'
                    files = _node_files(args, args.root_dir.absolute())
                    differences = DifferenceReporter(shared.client, shared.recorder, args.node_name, files, settings)
                    tasks.create_task(differences.run(kubelet.pods, service_informer), name="kind-differences")
                tasks.create_task(WorkloadImages(shared.client, shared.runtime).run(), name="workload-images")
                tasks.create_task(kubelet.run(service_informer), name="kubelet")


def _http_loader(args: argparse.Namespace, kubelet: Kubelet, secure: bool) -> Load:
    """Return a function that imports the HTTP API lazily, when its first client connects."""

    def load() -> Callable[[], web.Server]:
        access = Access(kubelet.services.client, args.node_name) if secure else None
        return lambda: http_server(kubelet, access, configuration(args))

    return load


def _certificates_to_rotate(args: argparse.Namespace) -> list[NodeCertificate]:
    """Return the certificates that the kubelet must renew.

    Exit with an error if the certificates are not stored in files.
    """
    if not args.rotate_certificates:
        return []
    tls = client_tls(args)
    if tls is None or tls.cert.is_relative_to("/proc") or args.tls_cert_file is None:
        raise SystemExit(
            "error: --rotate-certificates needs --tls-cert-file, and a client certificate in a file that is named by "
            "--client-certificate or the kubeconfig"
        )
    hosts = (args.node_name, args.node_ip)
    return [
        NodeCertificate(tls.cert, tls.key, nodecertificates.CLIENT),
        NodeCertificate(args.tls_cert_file, args.tls_private_key_file, nodecertificates.SERVING, hosts, args.node_ip),
    ]


def _settings(args: argparse.Namespace) -> Settings:
    try:
        settings = read_settings(args)
    except (SettingError, OSError) as err:
        raise SystemExit(f"error: {err}") from err
    if settings.unused:
        log.warning("ignoring unsupported settings of --config", extra={"settings": ", ".join(settings.unused)})
    return settings


def _install_isolation() -> NodeMounts:
    """Install the objects for the node's isolation, namespaces or ptrace, and return the mounts that suit it."""
    if not ptrace_mode.is_requested():
        return KernelMounts()
    ptrace_mode.enter()
    return EmulatedMounts()


def find_policy_obstacle() -> str:
    """Return why this node cannot enforce NetworkPolicies, or "". With ptrace, that takes no kernel module."""
    return "" if ptrace_mode.is_requested() else bridges.find_obstacle()


def prepare(root: Path) -> None:
    """Create the kubelet's directories. The ``pods`` directory is private because it holds secrets."""
    # The manifests of CSI drivers and device plugins expect the plugin directories to exist.
    for name in ("pods", "logs", "plugins", "plugins_registry", "device-plugins"):
        (root / name).mkdir(parents=True, exist_ok=True)
    (root / "pods").chmod(0o700)
    for volume in root.glob("claims/pvc-*/"):
        layer_format().mark_volume(volume)


def _node_files(args: argparse.Namespace, root: Path) -> NodeFiles:
    """Return the directory tree that serves as the node's file system, creating the tree if the node is new."""
    files = NodeFiles.of(root, Path(args.runtime_endpoint.removeprefix("unix://")), args.node_mount)
    files.create(args.node_name)
    return files


@asynccontextmanager
async def services(
    args: argparse.Namespace, settings: Settings = DEFAULTS
) -> AsyncIterator[tuple[Services, Informer[core.Service]]]:
    """Wait for the container runtime, and yield the clients and managers that all pod workers share."""
    root: Path = args.root_dir.absolute()
    mounts = _install_isolation()
    prepare(root)
    mounts.recover(root / "pods")
    files = _node_files(args, root) if args.node_files else None
    default_logs = files.locate(POD_LOGS).host_path if files else root / "logs"
    cgroup_root = args.cgroup_root or own_cgroup(root)
    runtime = Runtime(args.runtime_endpoint, cgroup_root if args.shared_runtime else "")
    try:
        version, systemd_cgroups = await _wait_for_runtime(runtime)
        machine = with_capacity(read_machine(root), args.capacity)
        hugepages: tuple[str, ...] = ()
        has_cgroups = not ptrace_mode.is_requested()
        if has_cgroups and limits_hugepages():
            hugepages = tuple(size for size, total in machine.hugepages if total)
        node = Node(
            name=args.node_name,
            ip=args.node_ip,
            log_root=settings.pod_logs_dir or str(default_logs),
            memory_bytes=machine.memory_bytes,
            hugepages=hugepages,
            systemd_cgroups=systemd_cgroups,
            manages_cgroups=has_cgroups and not systemd_cgroups,
            unified_cgroups=procfs.cgroup_version() == 2,
            keeps_id=args.keep_id,
            cgroup_root=cgroup_root,
            owner=cgroup_root if args.shared_runtime else "",
            seccomp_root=str(root / "seccomp"),
        )
        async with (
            client_of(args, "kubelet") as client,
            Http(args.host_netns) as http,
            aclosing(PolicyGate(client, args.proxy, args.policy_holders_dir)) if args.proxy else nullcontext() as gate,
        ):
            informer: Informer[core.Service] = Informer(client, core.Service)
            plugins = Plugins(client, args.node_name, root / "plugins_registry")
            stages = root / "plugins/kubernetes.io/csi"
            peers = PeerImages(client, runtime, args.node_name, client_tls(args))
            records = PullRecords(root / "pulled-images")
            is_pinned = functools.partial(is_built_by_test, client)
            devices = Devices(client, plugins, root / "pods")
            gpus = GpuOffer(root / "gpus.json", args.gpu_shares)
            await gpus.search()
            pod_services = Services(
                client=client,
                runtime=runtime,
                images=Images(runtime, fetch=peers.fetch, records=records, is_pinned=is_pinned),
                volumes=Volumes(root / "pods", files, args.host_paths_dir, MovedPaths(args.moved_paths), mounts),
                node=node,
                read_dns=functools.partial(read_dns, args),
                recorder=EventRecorder(client, "kubelet", args.node_name),
                http=http,
                mounter=Mounter(client, args.node_name, plugins, root / "pods", stages),
                devices=devices,
                device_plugins=DevicePlugins(root / "device-plugins", root / "pods", gpus, devices.active_drivers),
                policy_gate=gate,
                cpu_weights=CpuWeights(cgroup_root, hierarchies()) if node.manages_cgroups else None,
                service_list=informer.list,
                runtime_name=version.runtime_name,
                dead=settings.dead,
                allocatable=allocatable_of(machine),
                logins_file=files.locate(LOGINS).host_path if files else root / LOGINS.name,
            )
            yield pod_services, informer
    finally:
        await runtime.aclose()


def own_cgroup(root_dir: Path) -> str:
    """Return the default parent cgroup for pods, named after a hash of ``root_dir``."""
    # The name contains no dashes, because systemd treats them as hierarchy separators.
    return f"/knarr_{hashlib.sha256(os.fsencode(root_dir)).hexdigest()[:8]}"


async def _wait_for_runtime(runtime: Runtime) -> tuple[cri.VersionResponse, bool]:
    """Wait for the runtime, which may be starting. Return its version, and whether systemd manages its cgroups."""
    waiting = False
    while True:
        try:
            version = await runtime.version()
            return version, await runtime.systemd_cgroups() or await uses_systemd(runtime)
        except RuntimeCallError as err:
            if not waiting:
                log.warning("waiting for the runtime", extra={"endpoint": runtime.endpoint, "cause": str(err)})
            waiting = True
            await asyncio.sleep(RUNTIME_WAIT_S)


def read_dns(args: argparse.Namespace) -> DNS:
    """The node's current resolver settings. Raises OSError."""
    cluster = tuple(address for address in args.cluster_dns.split(",") if address)
    shared = None if args.host_netns else parse_resolv_conf(resolver.read(args.resolv_conf))
    usable = resolver.read_for_pods(args.resolv_conf)
    dns = parse_resolv_conf(usable.text)
    return replace(dns, cluster=cluster, domain=args.cluster_domain, missing=usable.missing, shared=shared)


def _labels(text: str) -> tuple[tuple[str, str], ...]:
    pairs = (entry.partition("=") for entry in text.split(",") if entry)
    return tuple((key, value) for key, _, value in pairs)


def _taints(text: str) -> tuple[core.Taint, ...]:
    taints = []
    for label, _, effect in (entry.partition(":") for entry in text.split(",") if entry):
        key, _, value = label.partition("=")
        taints.append(core.Taint(key=key, value=value or None, effect=effect))
    return tuple(taints)


def _server_tls(args: argparse.Namespace) -> TLS | None:
    files = (args.tls_cert_file, args.tls_private_key_file, args.client_ca_file)
    if not any(files):
        return None
    if not all(files):
        raise SystemExit("error: --tls-cert-file, --tls-private-key-file and --client-ca-file are needed together")
    return TLS(*files, tokens=True)
