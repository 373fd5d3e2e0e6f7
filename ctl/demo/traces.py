"""Finds what a cluster leaves on a machine: lists all processes, mounts, files and so on, to compare them before and
after.

Other programs change a machine, too, and other clusters have similar names. So a new item counts as left behind only if
it has one of the cluster's marks (``Marks``). A process, mount, cgroup or file is known by the cluster's directories,
its cgroup or the ids of its sandboxes and pods; a link, route or table by its bridge and networks. A network namespace
has no mark (the kernel reuses its number), but the process or mount that keeps it alive has one. In strict mode every
new item counts.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import grpc
from pyroute2 import IPRoute

from ctl.local.running.processes import pids
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings
from protos.cri import runtime_pb2 as cri
from protos.cri import runtime_pb2_grpc

Thing = tuple[str, str]
"""Sort and name."""

SORTS = ("process", "mount", "network namespace", "link", "route", "nftables table", "cgroup", "file")
FILE_ROOTS = ("/run", "/tmp", "/var/lib", "/var/run", "/var/log", "/var/tmp", "/var/cache", "/etc", "/dev", "/opt")
PROGRAM = (Path(__file__).parents[2], Path(sys.prefix))
"""The directories of this program. Bytecode that Python writes there does not belong to the cluster."""

ID_SHOWN = 11
"""How many characters of a sandbox's id are in the names of its device and its supervisor."""


@dataclass(frozen=True)
class Traces:
    """Everything that existed at one moment."""

    things: frozenset[Thing]

    def counts(self) -> dict[str, int]:
        """How many of each sort."""
        return {sort: sum(thing[0] == sort for thing in self.things) for sort in SORTS}


@dataclass
class Marks:
    """Texts that identify items of the cluster. More are added as pods come and go."""

    texts: set[str] = field(default_factory=set)
    """The cluster's cgroup, and the ids of sandboxes and pods."""
    directories: set[str] = field(default_factory=set)
    networks: set[str] = field(default_factory=set)
    """The names of links and tables, and the destinations of routes."""

    def of(self, layout: Layout, settings: Settings) -> None:
        """Add the marks that are known from the start: directories and networks."""
        self.directories |= {str(layout.state_dir), str(layout.run)}
        self.texts.add(layout.cgroup_root)
        self.networks |= {settings.bridge, f"knarr_{settings.bridge}"}
        self.networks |= {settings.pod_cidr, settings.service_cidr, settings.load_balancer_cidr}

    def learn(self, endpoint: str) -> None:
        """Add the ids of the runtime's present sandboxes and of their pods."""
        with grpc.insecure_channel(endpoint, [("grpc.default_authority", "localhost")]) as channel:
            stub = runtime_pb2_grpc.RuntimeServiceStub(channel)
            sandboxes = stub.ListPodSandbox(cri.ListPodSandboxRequest(), timeout=10).items
        for sandbox in sandboxes:
            self.texts |= {sandbox.id[:ID_SHOWN], sandbox.metadata.uid}

    def are_on(self, thing: Thing) -> bool:
        """Whether an item belongs to the cluster."""
        sort, name = thing
        if sort in ("link", "route", "nftables table") and self.networks & {*name.split()}:
            return True
        is_below = any(re.search(rf"(?<![\w.-]){re.escape(each)}(?![\w.-])", name) for each in self.directories)
        return is_below or any(text in name for text in self.texts)


def take(state_dir: Path) -> Traces:
    """List everything, except the content of ``state_dir``, which is meant to stay."""
    things: set[Thing] = set()
    for sort, names in (
        ("process", _processes()),
        ("mount", _mounts()),
        ("network namespace", _network_namespaces()),
        ("link", _links()),
        ("route", _routes()),
        ("nftables table", _nftables()),
        ("cgroup", _cgroups()),
        ("file", _files(state_dir)),
    ):
        things.update((sort, name) for name in names)
    return Traces(frozenset(things))


def left_behind(before: Traces, after: Traces, marks: Marks, strict: bool) -> tuple[list[Thing], list[Thing]]:
    """The new items in two lists: those left behind by the cluster, and those of other programs."""
    new = sorted(after.things - before.things)
    ours = [thing for thing in new if strict or marks.are_on(thing)]
    return ours, [thing for thing in new if thing not in ours]


def _read(path: str) -> str:
    try:
        return " ".join(Path(path).read_bytes().replace(b"\0", b" ").decode(errors="replace").split())
    except OSError:
        return ""


def _processes() -> Iterator[str]:
    return filter(None, map(_process, pids()))


def _process(pid: int) -> str:
    """A description of a process: start time, name, command line, cgroups, and state directory if its environment has
    one."""
    command = _read(f"/proc/{pid}/cmdline")
    if not command:  # kernel threads have none
        return ""
    stat = _read(f"/proc/{pid}/stat")
    started = stat[stat.rindex(")") + 2 :].split()[19] if ")" in stat else "?"
    home = " ".join(re.findall(r"KNARR_STATE_DIR=\S+", _read(f"/proc/{pid}/environ")))
    name = _read(f"/proc/{pid}/comm")
    return f"{pid} (since tick {started}) {name}: {command} {home} {_read(f'/proc/{pid}/cgroup')}"


def _mounts() -> Iterator[str]:
    for line in Path("/proc/self/mountinfo").read_text(errors="surrogateescape").splitlines():
        fields = line.split()
        yield f"{fields[4]} ({fields[fields.index('-') + 1]}, mount {fields[0]})"


def _network_namespaces() -> set[str]:
    return {_namespace(pid) for pid in pids()} - {""}


def _namespace(pid: int) -> str:
    try:
        return str(Path(f"/proc/{pid}/ns/net").readlink())
    except OSError:
        return ""


def _links() -> set[str]:
    with IPRoute() as ip:
        return {f"{link.get_attr('IFLA_IFNAME')} ({link['index']})" for link in ip.get_links()}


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
        listed = subprocess.run(["nft", "list", "tables"], capture_output=True, text=True, check=False).stdout
    except FileNotFoundError:
        return set()
    return set(listed.split("\n")) - {""}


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
                        yield entry.path
                        if entry.is_dir(follow_symlinks=False):
                            pending.append(entry.path)


def summary(things: Iterable[Thing], most: int) -> list[str]:
    """A line for each of the first ``most`` items, and the number of the others."""
    everything = list(things)
    lines = [f"{sort} {name[:120]}" for sort, name in everything[:most]]
    return lines + ([f"and {len(everything) - most} more"] if len(everything) > most else [])
