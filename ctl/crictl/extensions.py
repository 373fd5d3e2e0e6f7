"""The ``ctl cri`` commands that crictl does not have: ``diff``, ``top`` and ``tree``."""

import asyncio
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from knarr.ctl.crictl import options, procfs
from knarr.ctl.crictl.client import Cri, cri_command
from knarr.ctl.crictl.containers import STATES, status_of
from knarr.ctl.crictl.group import cri
from knarr.ctl.crictl.pods import STATES as POD_STATES
from knarr.ctl.crictl.selection import find_pods
from knarr.ctl.crictl.stats import CLEAR_SCREEN, cpu_percent
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import formatting
from knarr.formats.units import human_size
from knarr.linux.procfs import name as process_name
lazy from knarr.cri_runtime.images.layers.changes import changes_in
lazy from knarr.protos.cri import runtime_pb2 as pb

TOP_COLUMNS = ("POD", "CONTAINER", "CPU %", "MEM", "LIMIT", "SWAP", "PIDS", "ID")


@cri_command(cri, "diff")
@options.output(formats=("table", "json", "yaml"))
async def diff(cri: Cri, form: str, container_id: str = cli.argument(metavar="CONTAINER-ID")) -> None:
    """List the files that a container added (A), changed (C) and deleted (D) in its root file system."""
    response = await status_of(cri, container_id, verbose=True)
    upper, lowers, mounts = _layers(info_of(response), response.status)
    differences = changes_in(upper, lowers, mounts)
    if form != "table":
        formatting.print_data({"changes": [{"kind": kind, "path": path} for kind, path in differences]}, form)
    else:
        cli.echo("".join(f"{kind} {path}\n" for kind, path in differences), nl=False)


def info_of(response: pb.ContainerStatusResponse | pb.PodSandboxStatusResponse) -> dict[str, Any]:
    """Parse the JSON in the ``info`` field of a verbose status response."""
    info = json.loads(response.info.get("info", "{}"))
    return info if isinstance(info, dict) else {}


def _layers(info: dict[str, Any], status: pb.ContainerStatus) -> tuple[str, Sequence[str], list[str]]:
    """Return the upper and lower directories of a container's overlay file system, and its mount points."""
    mounts = [mount.container_path for mount in status.mounts]
    spec = info.get("spec", {})
    if spec.get("upper"):
        return spec["upper"], spec["lower"], [*mounts, *(mount["target"] for mount in spec.get("mounts", []))]
    # The runtime does not report the layers, so read them from the running process's mount table.
    layers = procfs.root_layers(int(info.get("pid") or 0))
    if layers is None or not layers[0]:
        raise CtlError(f'container "{status.id}": its layers are only visible while it is running on this host')
    return *layers, [*mounts, *(mount["destination"] for mount in info.get("runtimeSpec", {}).get("mounts", []))]


@cri_command(cri, "top")
async def top(
    cri: Cri,
    delay: float = cli.option("-d", "--delay", default=2.0, metavar="SECONDS", help="Seconds between updates."),
    once: bool = cli.option("--once", help="Print once, and exit."),
    sort_by: str = cli.option(
        "--sort-by", type=cli.choice("cpu", "memory"), default="cpu", help="Sort by this, largest first."
    ),
) -> None:
    """Display live resource usage of containers, until Ctrl-C."""
    before = await _sample(cri)
    while True:
        await asyncio.sleep(delay)
        now = await _sample(cri)
        rows = [_usage_row(before[name], stats) for name, stats in now.items() if name in before]
        rows.sort(key=lambda row: -(row[0] if sort_by == "cpu" else row[1]))
        text = formatting.table([TOP_COLUMNS, *(row[2] for row in rows)])
        cli.echo(("" if once else CLEAR_SCREEN) + text, nl=False)
        if once:
            return
        before = now


async def _sample(cri: Cri) -> dict[str, Any]:
    rpc = cri.runtime.ListContainerStats(pb.ListContainerStatsRequest())
    return {stats.attributes.id: stats for stats in (await cri.call(rpc, "listing container stats")).stats}


def _usage_row(old: pb.ContainerStats, new: pb.ContainerStats) -> tuple[float, int, tuple[str, ...]]:
    """Return a container's CPU percentage, memory usage in bytes, and table row, computed from two samples."""
    try:
        percent = cpu_percent(old, new)
    except CtlError:  # the runtime measures less often than this command reads
        percent = 0.0
    used = new.memory.working_set_bytes.value
    left = new.memory.available_bytes.value
    labels = new.attributes.labels
    name = new.attributes.metadata.name
    pid_count = str(len(procfs.processes(cgroup))) if (cgroup := _cgroup_of_id(new.attributes.id)) else "-"
    cells = (labels.get("io.kubernetes.pod.name", "-"), name, f"{percent:.1f}", human_size(used))
    limit = human_size(used + left) if left else "-"
    swap = human_size(new.swap.swap_usage_bytes.value)
    return percent, used, (*cells, limit, swap, pid_count, formatting.short_id(new.attributes.id))


def _cgroup_of_id(container_id: str) -> str:
    """Return the relative path of the container's cgroup, or an empty string if it is not found."""
    for hierarchy in (procfs.CGROUPS, procfs.CGROUPS / "memory", procfs.CGROUPS / "unified"):
        for path in (*hierarchy.glob(f"*/{container_id}"), *hierarchy.glob(f"*/*/{container_id}")):
            return str(path.relative_to(hierarchy))
    return ""


@dataclass
class Branch:
    """A line of the tree, and its children."""

    text: str
    below: list[Branch] = field(default_factory=list)


@cri_command(cri, "tree")
async def tree(cri: Cri, ids: tuple[str, ...] = cli.argument(nargs=-1, metavar="[POD-ID...]")) -> None:
    """Show a tree of pods with their namespaces, cgroups, containers, mounts and processes."""
    selected = ids or [pod.id for pod in await find_pods(cri)]
    for pod_id in selected:
        cli.echo("".join(f"{line}\n" for line in draw(await _pod(cri, pod_id))), nl=False)


def draw(branch: Branch) -> Iterator[str]:
    """Yield the lines of text that draw a branch and its descendants as a tree."""
    yield branch.text
    for number, inner in enumerate(branch.below, 1):
        first, rest = ("└─ ", "   ") if number == len(branch.below) else ("├─ ", "│  ")
        for at, line in enumerate(draw(inner)):
            yield (rest if at else first) + line


async def _pod(cri: Cri, pod_id: str) -> Branch:
    request = pb.PodSandboxStatusRequest(pod_sandbox_id=pod_id, verbose=True)
    response = await cri.call(cri.runtime.PodSandboxStatus(request), f'getting the pod sandbox status of "{pod_id}"')
    status = response.status
    pid = int(info_of(response).get("pid") or 0)
    name = f"{status.metadata.namespace}/{status.metadata.name}"
    addresses = [ip for ip in (status.network.ip, *(extra.ip for extra in status.network.additional_ips)) if ip]
    branch = Branch(
        f"pod {name}  {formatting.short_id(status.id)}  {POD_STATES[status.state]}  {' '.join(addresses)}".rstrip()
    )
    shared = procfs.namespaces(pid) if pid else {}
    if pid:
        branch.below.append(Branch(f"process {pid}  {_command(pid)}"))
        branch.below.append(Branch(f"namespaces  {_format_namespaces(shared)}"))
    container_filter = pb.ContainerFilter(pod_sandbox_id=status.id)
    rpc = cri.runtime.ListContainers(pb.ListContainersRequest(filter=container_filter))
    for container in (await cri.call(rpc, "listing containers")).containers:
        branch.below.append(await _container(cri, container.id, shared))
    return branch


async def _container(cri: Cri, container_id: str, shared: dict[str, str]) -> Branch:
    response = await status_of(cri, container_id, verbose=True)
    status = response.status
    pid = int(info_of(response).get("pid") or 0)
    state = STATES[status.state] + (f" ({status.exit_code})" if status.finished_at else "")
    branch = Branch(
        f"container {status.metadata.name}  {formatting.short_id(status.id)}  {state}  {status.image.image}"
    )
    if pid:
        private = {kind: inode for kind, inode in procfs.namespaces(pid).items() if shared.get(kind) != inode}
        cgroup = procfs.cgroup_of(pid, status.id)
        branch.below += [Branch(f"namespaces  {_format_namespaces(private)}"), Branch(f"cgroup  {cgroup or 'none'}")]
    if status.mounts:
        branch.below.append(Branch("mounts", [Branch(_mount(mount)) for mount in status.mounts]))
    if pid:
        branch.below += _forest(procfs.processes(cgroup) if cgroup else procfs.processes_without_cgroup(pid, status.id))
    return branch


def _mount(mount: pb.Mount) -> str:
    source = mount.host_path or mount.image.image
    return f"{mount.container_path} <- {source}{' (read-only)' if mount.readonly else ''}"


def _forest(processes: list[tuple[int, int, str]]) -> list[Branch]:
    """Arrange (pid, parent pid, command) tuples into process trees, and return the roots."""
    branches = {pid: Branch(f"{pid}  {command}") for pid, _, command in processes}
    roots: list[Branch] = []
    for pid, parent, _ in processes:
        (branches[parent].below if parent in branches else roots).append(branches[pid])
    return roots


def _command(pid: int) -> str:
    try:
        return process_name(pid)
    except OSError:
        return ""


def _format_namespaces(names: dict[str, str]) -> str:
    return " ".join(f"{kind}:{inode}" for kind, inode in names.items()) or "the node's"
