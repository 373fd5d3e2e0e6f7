"""``ctl container update``: changes the limits or the restart policy of existing containers."""

from typing import Any

from ctl.container import flags, marks
from ctl.container.containers import Container
from ctl.container.errors import DaemonError
from ctl.container.group import container_command, for_all
from ctl.container.lifecycle import names_of
from ctl.container.node import Node
from ctl.container.restarts import parse_policy
from ctl.container.spec import CPU_PERIOD_US
from ctl.errors import Failure
from ctl.parsing import cli


@container_command("update")
@names_of
@cli.option("--restart", metavar="POLICY", help="Restart policy: no, on-failure[:RETRIES], always, unless-stopped.")
@cli.option("-m", "--memory", default="", metavar="BYTES", help="Memory limit: 512m, 1g.")
@cli.option("--memory-swap", default="", metavar="BYTES", help="Memory plus swap; -1 for unlimited swap.")
@cli.option("--cpus", default="", metavar="DECIMAL", help="Number of CPUs.")
@cli.option("-c", "--cpu-shares", type=int, default=0, help="CPU shares (relative weight).")
@cli.option("--cpuset-cpus", default="", metavar="CPUS", help="CPUs in which to allow execution: 0-3, 0,1.")
@cli.option("--cpuset-mems", default="", metavar="NODES", help="Memory nodes in which to allow execution.")
@cli.option("--pids-limit", type=int, metavar="N", help="Maximum number of processes; -1 for unlimited.")
async def update(node: Node, names: tuple[str, ...], **given: Any) -> None:
    """Change limits and the restart policy of containers; what is not given stays."""
    changes = wanted_changes(given)
    if not changes:
        cli.echo("you must provide one or more flags when using this command", err=True)
        raise Failure(1)

    async def one(name: str) -> None:
        await _update(node, await node.find(name), changes)
        cli.echo(name)

    await for_all(names, one)


def wanted_changes(given: dict[str, Any]) -> dict[str, Any]:
    """Pure: the fields of a spec that flags change. Raises CtlError, DaemonError."""
    memory = flags.parse_memory(given["memory"])
    wanted = {
        "memory_bytes": memory,
        "memory_swap_bytes": flags.parse_swap(given["memory_swap"], memory) if memory or given["memory_swap"] else 0,
        "nano_cpus": flags.parse_cpus(given["cpus"]),
        **{name: given[name] for name in ("cpu_shares", "cpuset_cpus", "cpuset_mems")},
    }
    changes = {name: value for name, value in wanted.items() if value}
    if given["pids_limit"] is not None:
        changes["pids_limit"] = flags.parse_pids(given["pids_limit"])
    if given["restart"] is not None:
        changes["restart"] = parse_policy(given["restart"])
    return changes


async def _update(node: Node, container: Container, changes: dict[str, Any]) -> None:
    """Change one container. Raises DaemonError, having changed nothing."""
    from protos.cri import runtime_pb2 as pb

    if container.spec.auto_remove and changes.get("restart"):
        raise DaemonError("Restart policy cannot be updated because AutoRemove is enabled for the container")
    if changes.get("restart"):
        await node.require_ours("--restart")
    limits = _resources(changes)
    if limits != pb.LinuxContainerResources() and container.cri_id and not container.is_exited:
        request = pb.UpdateContainerResourcesRequest(container_id=container.cri_id, linux=limits)
        await node.cri.UpdateContainerResources(request)
    folder = node.folder(container.spec.id)
    has_ended = not container.is_running and not container.marks.stopped_at
    # A new policy does not start it.
    if "restart" in changes and has_ended and await node.next_start(container) is None:
        marks.stop(folder)
    marks.change(folder, changes)


def _resources(changes: dict[str, Any]) -> Any:
    """CRI's limits, in which a zero leaves a limit as it is."""
    from protos.cri import runtime_pb2 as pb

    pids = changes.get("pids_limit")
    return pb.LinuxContainerResources(
        memory_limit_in_bytes=changes.get("memory_bytes", 0),
        memory_swap_limit_in_bytes=changes.get("memory_swap_bytes", 0),
        cpu_period=CPU_PERIOD_US if "nano_cpus" in changes else 0,
        cpu_quota=changes.get("nano_cpus", 0) * CPU_PERIOD_US // 1_000_000_000,
        cpu_shares=changes.get("cpu_shares", 0),
        cpuset_cpus=changes.get("cpuset_cpus", ""),
        cpuset_mems=changes.get("cpuset_mems", ""),
        unified={} if pids is None else {"pids.max": str(pids or "max")},
    )
