"""Creates a named cluster with ``ctl up``."""

import asyncio
import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from knarr.containers.kind import NETWORK, differences
from knarr.control.api.serialization.errors import DecodeError
from knarr.control.api.serialization.parsing import yaml_documents
from knarr.ctl.admin.down import down
from knarr.ctl.admin.up import up
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.kind import contexts, docker_cli, system_objects
from knarr.ctl.kind.config import Config
from knarr.ctl.kind.control_plane import choose_control_plane
from knarr.ctl.kind.in_process import run_command
from knarr.ctl.kind.translate import Host, Plan, translate
from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.port_offset import free_offset, free_port
from knarr.ctl.local.host.ports import PORT_OFFSETS
from knarr.ctl.local.host.rootless.isolation import Need
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.host.stored_commands import update_scripts
from knarr.ctl.local.state import named_clusters, reservations, topology
from knarr.ctl.local.state.addresses import own_address
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import AddressTaken
from knarr.ctl.local.state.isolation import current_isolation
from knarr.ctl.local.state.kind_network import engine_of
from knarr.ctl.local.state.layout import DEFAULT_STATE_DIR, Layout
from knarr.ctl.local.state.lock import claim_cluster, exclusive
from knarr.ctl.local.state.owned_files import check_unused
from knarr.ctl.local.state.ranges import FIRST_NETWORKS, NETWORKS
from knarr.ctl.local.state.resolution import free_network, needed_addresses, node_address
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings, write_settings
from knarr.formats.text import decode_source, reason
from knarr.linux.host_access import LOWEST_PORT
from knarr.linux.privileges import NO_CONTAINERS
from knarr.storage.files import replace_file

ALREADY_EXISTS = 'node(s) already exist for a cluster with the name "{}"'
PREFERRED_OFFSET = 12_000
"""The preferred amount to add to a new cluster's port numbers, chosen to avoid commonly used ports."""


@dataclass(frozen=True)
class Output:
    """Callbacks for progress messages. ``info`` prints kind-style messages, and ``detail`` prints verbose output."""

    info: Callable[[str], None]
    detail: Callable[[str], None]

    def warn(self, text: str) -> None:
        """Print a warning."""
        self.info(f"WARNING: {text}")


def create(config: Config, kubeconfig: str | None, retains: bool, output: Output) -> None:
    """Start a new cluster, and make it kubectl's current context. Raises CtlError, OSError.

    Without root, this process enters the cluster's namespaces, and stays there.
    """
    name = config.name
    with reserved(name) as layout:
        contexts.check_replaceable(contexts.name_of(name), kubeconfig, output.warn)
        update_scripts()  # the docker on the PATH may be one of them
        docker_socket = docker_cli.daemon_socket()
        plan = translate(config, layout, _inspect_host(layout, docker_socket))
        _create_mount_sources(plan)
        output.info(f'Creating cluster "{name}" ...')
        for warning in plan.warnings:
            if warning not in plan.breaking:
                output.warn(warning)
        plan.flags += choose_control_plane(plan, output.info, output.warn)
        if plan.breaking:
            output.info(differences.warning(plan.breaking, is_rootless=bool(rootless_user())))
        planned = LocalCluster(layout, place(name, layout, plan, docker_socket))
        with docker_cli.creating_network(output.warn):
            start_new(planned, plan, contexts.name_of(name), kubeconfig, retains, output)


@contextmanager
def reserved(name: str) -> Iterator[Layout]:
    """Keep other commands from creating or deleting the cluster ``name``. Raises CtlError if it exists."""
    layout = named_clusters.layout_of(name)
    reservation = claim_cluster(layout)
    with reservation or nullcontext():
        if reservation is None or layout.settings.exists():
            raise CtlError(ALREADY_EXISTS.format(name))
        check_unused(layout, named_clusters.VARIABLE)
        yield layout


def start_new(
    planned: LocalCluster, plan: Plan, context_name: str, kubeconfig: str | None, retains: bool, output: Output
) -> None:
    """Start a cluster whose name is ``reserved``, and add its context. If that fails, it is deleted unless retained."""
    layout = planned.layout
    with inside(layout, "ctl kind create cluster", need=Need.PODS), exclusive(layout):
        if layout.settings.exists():  # 'ctl up' does not reserve the name
            raise CtlError(ALREADY_EXISTS.format(planned.settings.cluster_name))
        if "--node-networks" in plan.flags:
            _describe_network(planned, output)
        try:
            _prepare(layout, planned.settings, plan)
            _start(layout, [*plan.flags, "--rest", "--no-kubeconfig"], output)
            cluster = LocalCluster.load(layout)
            output.info(f" • Pods use {cluster.settings.cluster_cidr}, and Services {cluster.settings.service_cidr}")
            asyncio.run(system_objects.install(cluster, output.warn))
            is_internal = any(flag.startswith("--node-ip=") for flag in plan.flags)
            cluster_kubeconfig.export(cluster, context_name, contexts.server_of(cluster, is_internal), kubeconfig)
        except BaseException:
            if not retains:
                run_command(down, layout, ["--purge"], output.detail)
            raise


def _create_mount_sources(plan: Plan) -> None:
    """Create the host paths that are missing, as Docker does for bind mounts. Raises CtlError."""
    for path in plan.directories:
        try:
            if not path.exists():
                path.mkdir(parents=True)
        except OSError as err:
            raise CtlError(
                f"extraMounts: cannot create the hostPath {path}: {err.strerror}. Create it yourself, for example "
                f"with 'sudo mkdir -p {shlex.quote(str(path))}', or choose another path"
            ) from err


def _describe_network(cluster: LocalCluster, output: Output) -> None:
    """Tell the user about any limits on connectivity between the nodes, the host and containers."""
    if lacking := current_isolation().lacking(bool(rootless_user())):
        output.info(
            f" • Without {lacking}, the host, containers and other clusters cannot reach the addresses of nodes and "
            "load balancers, and pods cannot reach containers. Mapped ports work"
        )
    elif Path(cluster.settings.docker_socket).is_socket() and engine_of(cluster) is None:
        output.info(f" • Docker's firewall may keep pods from reaching the containers in the network {NETWORK}")


def _inspect_host(layout: Layout, docker_socket: str) -> Host:
    is_root = os.geteuid() == 0
    taken = topology.host_networks()
    lowest_port = 0 if is_root else int(LOWEST_PORT.read_text())
    others = {DEFAULT_STATE_DIR, *reservations.reserving_clusters()} - {layout.state_dir}
    for directory in others if is_root else ():  # without root, each cluster has a network of its own
        with suppress(OSError, CtlError):
            other = read_settings(Layout(directory))
            taken |= dict.fromkeys(map(IPv4Network, other.ranges), f"the cluster in {directory}")
    running_socket = docker_socket if os.access(docker_socket, os.F_OK) else ""
    return Host(Path.cwd(), free_port, _read_yaml, own_address, taken, lowest_port, running_socket, os.environ)


def _read_yaml(path: Path) -> dict[str, Any]:
    try:
        documents = yaml_documents(decode_source(path.read_bytes()), warn=lambda text: None)
    except (OSError, DecodeError) as err:
        raise ValueError(reason(err)) from err
    if not documents or not isinstance(documents[0], dict):
        raise ValueError("it must be a YAML mapping")
    return documents[0]


def place(name: str, layout: Layout, plan: Plan, docker_socket: str) -> Settings:
    """Return a new cluster's initial settings, with ports and IP ranges that no running or stopped cluster uses."""
    others = [cluster.settings for cluster in named_clusters.find_all()]
    used_offsets = {0, *reservations.offsets(), *(other.port_offset for other in others)}
    offsets = sorted(set(PORT_OFFSETS) - used_offsets, key=lambda offset: abs(offset - PREFERRED_OFFSET))
    networks = sorted(set(range(FIRST_NETWORKS, NETWORKS)) - {other.network for other in others})
    network = free_network(
        needed=needed_addresses(), networks=networks, avoided=[*topology.host_networks(), *plan.subnets]
    )
    offset = free_offset(layout, offsets)
    return Settings(plan.node_names[0], node_address(), offset, network, cluster_name=name, docker_socket=docker_socket)


def _prepare(layout: Layout, settings: Settings, plan: Plan) -> None:
    write_settings(layout, settings)  # first, so that the cluster can be deleted if this command is killed
    for path, text in plan.files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, text, 0o600, durable=True)
    differences.record(layout.kubelet, plan.breaking)


def _start(layout: Layout, flags: Sequence[str], output: Output) -> None:
    output.detail(shlex.join(["ctl", "--state-dir", str(layout.state_dir), "up", *flags]))
    try:
        run_command(up, layout, flags, output.detail)
    except AddressTaken as err:  # its remedy is a flag of 'ctl up'
        key = "networking.apiServerPort" if err.component == "apiserver" else "the hostPort in extraPortMappings"
        by = f" by {err.holder}" if err.holder else ""
        raise CtlError(f"the port {err.address} is taken{by}: stop that process, or change {key}") from err
    if not read_settings(layout).has_node:
        raise CtlError(NO_CONTAINERS)
