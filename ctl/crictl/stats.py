"""Commands for resource usage: stats, statsp."""

import asyncio
from collections.abc import Awaitable, Callable

from knarr.ctl.crictl import options
from knarr.ctl.crictl.client import Cri, cri_command
from knarr.ctl.crictl.config import labels_of
from knarr.ctl.crictl.group import cri
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import formatting
from knarr.formats.units import human_size
lazy from knarr.protos.cri import runtime_pb2 as pb

CONTAINER_COLUMNS = ("CONTAINER", "NAME", "CPU %", "MEM", "DISK", "INODES", "SWAP")
POD_COLUMNS = ("POD", "POD ID", "CPU %", "MEM")
CLEAR_SCREEN = "\033[2J\033[H"
WATCH_S = 0.5


@cri_command(cri, "stats")
@options.by_id
@options.by_pod
@options.by_label
@options.seconds
@options.watch
@options.output()
async def stats(
    cri: Cri,
    by_id: str,
    pod: str,
    labels: tuple[str, ...],
    seconds: float,
    watch: bool,
    form: str,
    container: str = cli.argument(default="", metavar="[ID]"),
    every: bool = cli.option("-a", "--all", help="Also show containers without any usage."),
) -> None:
    """List container(s) resource usage statistics."""
    stats_filter = pb.ContainerStatsFilter(id=container or by_id, pod_sandbox_id=pod, label_selector=labels_of(labels))

    async def sample() -> list[pb.ContainerStats]:
        rpc = cri.runtime.ListContainerStats(pb.ListContainerStatsRequest(filter=stats_filter))
        return sorted((await cri.call(rpc, "listing container stats")).stats, key=lambda item: item.attributes.id)

    def row(item: pb.ContainerStats, percent: float) -> tuple[str, ...]:
        layer = item.writable_layer
        sizes = (item.memory.working_set_bytes.value, layer.used_bytes.value, item.swap.swap_usage_bytes.value)
        memory, disk, swap = map(human_size, sizes)
        name = item.attributes.metadata.name
        inodes = str(layer.inodes_used.value)
        return (formatting.short_id(item.attributes.id), name, f"{percent:.2f}", memory, disk, inodes, swap)

    await _display(sample, lambda item: item, CONTAINER_COLUMNS, row, every, seconds, watch, form)


@cri_command(cri, "statsp")
@options.by_id
@options.by_label
@options.seconds
@options.watch
@options.output()
async def statsp(
    cri: Cri,
    by_id: str,
    labels: tuple[str, ...],
    seconds: float,
    watch: bool,
    form: str,
    pod: str = cli.argument(default="", metavar="[ID]"),
) -> None:
    """List pod statistics."""
    stats_filter = pb.PodSandboxStatsFilter(id=pod or by_id, label_selector=labels_of(labels))

    async def sample() -> list[pb.PodSandboxStats]:
        rpc = cri.runtime.ListPodSandboxStats(pb.ListPodSandboxStatsRequest(filter=stats_filter))
        return sorted((await cri.call(rpc, "listing pod sandbox stats")).stats, key=lambda item: item.attributes.id)

    def row(item: pb.PodSandboxStats, percent: float) -> tuple[str, ...]:
        memory = human_size(item.linux.memory.working_set_bytes.value)
        return (item.attributes.metadata.name, formatting.short_id(item.attributes.id), f"{percent:.2f}", memory)

    await _display(sample, lambda item: item.linux, POD_COLUMNS, row, False, seconds, watch, form)


async def _display[Stats: "pb.ContainerStats | pb.PodSandboxStats"](
    sample: Callable[[], Awaitable[list[Stats]]],
    usage: Callable[[Stats], pb.ContainerStats | pb.LinuxPodSandboxStats],
    columns: tuple[str, ...],
    row: Callable[[Stats, float], tuple[str, ...]],
    every: bool,
    seconds: float,
    watch: bool,
    form: str,
) -> None:
    """Print resource usage as a table, JSON or YAML. ``usage`` extracts the CPU and memory data from a sample."""
    while True:
        before = await sample()
        if form != "table":
            formatting.print_data({"stats": [formatting.to_dict(item) for item in before]}, form)
        else:
            await asyncio.sleep(seconds)
            earlier = {item.attributes.id: usage(item) for item in before}
            pairs = [(item, earlier[item.attributes.id]) for item in await sample() if item.attributes.id in earlier]
            rows = [row(item, cpu_percent(old, usage(item))) for item, old in pairs if every or _is_used(usage(item))]
            cli.echo((CLEAR_SCREEN if watch else "") + formatting.table([columns, *rows]), nl=False)
        if not watch:
            return
        await asyncio.sleep(WATCH_S)


def _is_used(usage: pb.ContainerStats | pb.LinuxPodSandboxStats) -> bool:
    return bool(usage.cpu.usage_core_nano_seconds.value or usage.memory.working_set_bytes.value)


def cpu_percent(
    old: pb.ContainerStats | pb.LinuxPodSandboxStats, new: pb.ContainerStats | pb.LinuxPodSandboxStats
) -> float:
    """Return the CPU usage between two samples as a percentage of one core. Raises CtlError if no time has passed."""
    used = new.cpu.usage_core_nano_seconds.value - old.cpu.usage_core_nano_seconds.value
    elapsed = new.cpu.timestamp - old.cpu.timestamp
    if elapsed == 0:
        if new.cpu.usage_core_nano_seconds.value == 0:
            return 0.0
        raise CtlError("cpu stat is not updated during sample: increase --seconds")
    return 100.0 * used / elapsed
