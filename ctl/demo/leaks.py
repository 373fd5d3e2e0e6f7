"""Finds resources that a cluster leaks, by comparing snapshots of the host from before and after the cluster ran.

Other programs also change the host. So a new resource counts as leaked only if its name mentions one of the cluster's
directories, cgroups, networks, or pod or sandbox IDs. A leaked network namespace is found through the process or mount
that keeps it alive, because the kernel reuses namespace numbers. In strict mode, every new resource counts.
"""

import asyncio
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from pyroute2 import IPRoute

from knarr.ctl.local.host.processes import variable
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.reservations import TABLE
from knarr.linux import procfs
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc
from knarr.rpc.serving import open_channel

Resource = tuple[str, str]
"""A resource on the host, as a (kind, name) pair such as ``("file", "/tmp/x")``."""

KINDS = ("process", "mount", "network namespace", "link", "route", "nftables table", "cgroup", "file")
FILE_ROOTS = ("/run", "/tmp", "/var/lib", "/var/run", "/var/log", "/var/tmp", "/var/cache", "/etc", "/dev", "/opt")
PROGRAM = (Path(__file__).resolve().parents[2], Path(sys.prefix))
"""The directories of knarr and Python. The leak check skips them, because Python writes bytecode there."""

ID_PREFIX_LENGTH = 11
"""The length of the sandbox ID prefix that appears in the names of network devices and processes."""


@dataclass(frozen=True)
class HostSnapshot:
    """The processes, mounts, files and other resources that existed on the host at one moment."""

    resources: frozenset[Resource]

    def counts(self) -> dict[str, int]:
        """The number of resources of each kind."""
        return {kind: sum(resource[0] == kind for resource in self.resources) for kind in KINDS}


@dataclass
class Markers:
    """Strings that identify the cluster's resources. More are added as pods are created."""

    texts: set[str] = field(default_factory=set)
    """The cluster's cgroup, and the ids of sandboxes and pods."""
    directories: set[str] = field(default_factory=set)
    networks: set[str] = field(default_factory=set)
    """The cluster's network interface names, nftables table names and CIDRs."""

    def of(self, cluster: LocalCluster) -> None:
        """Record the cluster's directories, cgroup and networks as identifying strings."""
        settings = cluster.settings
        self.directories |= {str(cluster.layout.state_dir), str(cluster.layout.run)}
        self.texts.add(cluster.layout.cgroup_root)
        self.networks |= {settings.bridge, f"knarr_{settings.bridge}"}
        self.networks |= {settings.pod_cidr, settings.service_cidr, settings.load_balancer_cidr}

    def learn(self, endpoint: str) -> None:
        """Add the IDs of the runtime's current sandboxes and of their pods."""

        async def list_sandboxes() -> cri.ListPodSandboxResponse:
            async with open_channel(endpoint) as channel:
                call = runtime_pb2_grpc.RuntimeServiceStub(channel).ListPodSandbox
                response: cri.ListPodSandboxResponse = await call(cri.ListPodSandboxRequest(), timeout=10)
                return response

        for sandbox in asyncio.run(list_sandboxes()).items:
            self.texts |= {sandbox.id[:ID_PREFIX_LENGTH], sandbox.metadata.uid}

    def matches(self, resource: Resource) -> bool:
        """Whether a resource belongs to the cluster."""
        kind, name = resource
        if kind in ("link", "route", "nftables table") and self.networks & {*name.split()}:
            return True
        is_below = any(
            re.search(rf"(?<![\w.-]){re.escape(directory)}(?![\w.-])", name) for directory in self.directories
        )
        return is_below or any(text in name for text in self.texts)


def take_snapshot(state_dir: Path) -> HostSnapshot:
    """List the host's processes, mounts, network objects, cgroups and files, except the files in ``state_dir``."""
    resources: set[Resource] = set()
    for kind, names in (
        ("process", _processes()),
        ("mount", _mounts()),
        ("network namespace", _network_namespaces()),
        ("link", _links()),
        ("route", _routes()),
        ("nftables table", _nftables()),
        ("cgroup", _cgroups()),
        ("file", _files(state_dir)),
    ):
        resources.update((kind, name) for name in names)
    return HostSnapshot(frozenset(resources))


def find_leaks(
    before: HostSnapshot, after: HostSnapshot, marks: Markers, strict: bool
) -> tuple[list[Resource], list[Resource]]:
    """Split the new host resources into two lists, the cluster's leaks and other programs' resources."""
    new = sorted(after.resources - before.resources)
    leaked = [resource for resource in new if strict or marks.matches(resource)]
    return leaked, [resource for resource in new if resource not in leaked]


def _processes() -> Iterator[str]:
    return filter(None, map(_process, procfs.pids()))


def _process(pid: int) -> str:
    """Describe a process in one line. Returns an empty string for a kernel thread or a process that has exited."""
    try:
        if not (command := procfs.command(pid)):  # kernel threads have none
            return ""
        words = [f"{pid} (since tick {procfs.Stat(pid).started_ticks}) {procfs.name(pid)}:", *command.split()]
        if state_dir := variable(pid, "KNARR_STATE_DIR"):
            words.append(f"KNARR_STATE_DIR={state_dir}")
        return " ".join([*words, *procfs.read(pid, "cgroup").split()])
    except OSError:
        return ""


def _mounts() -> Iterator[str]:
    return (f"{mount.target} ({mount.filesystem}, mount {mount.id})" for mount in procfs.mounts())


def _network_namespaces() -> set[str]:
    return {_namespace(pid) for pid in procfs.pids()} - {""}


def _namespace(pid: int) -> str:
    try:
        return procfs.namespace(pid, "net")
    except OSError:
        return ""


def _links() -> set[str]:
    # pyroute2 would raise if another program added or removed a link during the dump.
    return {f"{name} ({index})" for index, name in socket.if_nameindex()}


def _routes() -> set[str]:
    """The routes of all tables. These include the kernel's own routes for each address."""
    with IPRoute() as ip:
        return {
            f"{route.get_attr('RTA_DST') or 'default'}/{route['dst_len']} table {route.get_attr('RTA_TABLE')} "
            f"type {route['type']} oif {route.get_attr('RTA_OIF')}"
            for route in ip.get_routes()
        }


def _nftables() -> set[str]:
    try:
        output = subprocess.run(["nft", "list", "tables"], capture_output=True, text=True, check=False).stdout
    except FileNotFoundError:
        return set()
    return set(output.split("\n")) - {""}


def _cgroups() -> Iterator[str]:
    return (path for path, _, _ in os.walk("/sys/fs/cgroup"))


def _files(state_dir: Path) -> Iterator[str]:
    skipped = {str(state_dir), *map(str, PROGRAM)}
    for root in FILE_ROOTS:
        pending = [root]
        while pending:  # not os.walk, which fails on very deep directories
            with suppress(OSError), os.scandir(pending.pop()) as entries:
                for entry in entries:
                    if entry.path not in skipped:
                        if entry.name != TABLE.name:  # shared by all clusters, and kept until the next reboot
                            yield entry.path
                        if entry.is_dir(follow_symlinks=False):
                            pending.append(entry.path)


def summary(resources: Iterable[Resource], limit: int) -> list[str]:
    """Format the first ``limit`` resources, one per line, followed by "and N more" if any are omitted."""
    items = list(resources)
    lines = [f"{kind} {name[:120]}" for kind, name in items[:limit]]
    return lines + ([f"and {len(items) - limit} more"] if len(items) > limit else [])
