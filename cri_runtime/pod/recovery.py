"""Recovery at every start of the daemon: reads the records, looks at the kernel and makes both agree.

There is no other recovery. Its order: load the records; remove state directories without a record; reconnect to living
supervisors, and end the sandboxes whose supervisor died; remove half-made containers, then stray cgroups; release
unused addresses. Afterwards a task keeps the packet filter rules in place.

A container's files are never removed because its record or spec is unreadable: see :func:`_set_aside_damaged`.
"""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cri_runtime.network.errors import NetworkError
from cri_runtime.pod import lifecycle
from cri_runtime.pod.client import Supervisor
from cri_runtime.pod.containers import Containers
from cri_runtime.pod.documents import read_spec
from cri_runtime.pod.errors import PodError
from cri_runtime.pod.extensions import KUBELETS_LABEL, is_started_again
from cri_runtime.pod.records import ContainerRecord, SandboxRecord
from cri_runtime.pod.sandboxes import Sandboxes
from cri_runtime.pod.world import Container, Sandbox, World, container_name, sandbox_name
from cri_runtime.shim.report import read as read_report
from cri_runtime.shim.supervisor import NETNS
from knarr.linux.rights import may_isolate
from knarr.linux.trees import remove_tree

log = logging.getLogger(__name__)


async def recover(world: World, sandboxes: Sandboxes, containers: Containers) -> None:
    """Recover all pods. A pod that cannot be ended is logged and left to StopPodSandbox: one pod must not keep the
    daemon from starting. Raises OSError, NetworkError."""
    world.ancestors.load()
    sandbox_records, container_records, unreadable = world.records.load()
    kept = _set_aside_damaged(world, container_records, unreadable)
    _fill_tables(world, sandbox_records, [record for record in container_records if record.id not in kept])
    await _discard_leftover_sandboxes(world, sandboxes)
    for sandbox in list(world.sandboxes.values()):
        await _meet(world, sandboxes, containers, sandbox)
    await _discard_half_made(world, containers, kept)
    world.ancestors.discard_strays({container.record.cgroup for container in world.containers.values()})
    world.ancestors.sweep()
    live = {s.record.id for s in world.sandboxes.values() if s.record.ready}
    await world.network.reconcile(live)
    if world.tasks is not None and may_isolate():  # a teardown has no tasks
        for sandbox_id in live:  # an earlier release may have started it
            with _going_on(sandbox_id):
                await sandboxes.protect(world.sandboxes[sandbox_id].record)
        world.tasks.create_task(world.network.keep(), name="packet filters")


def _set_aside_damaged(world: World, containers: list[ContainerRecord], unreadable: list[Path]) -> set[str]:
    """Remove the unreadable records that protect no data, such as those that a crash has interrupted. The others stay,
    and ``world.unreadable`` lists them. Returns the ids of the containers that are not loaded, but keep their files."""
    damaged = {path.stem for path in unreadable if path.suffix == ".json"}
    kept = {name for name in damaged if _has_files(world, name)}
    needed = set(damaged if kept else ())  # any of them may be the sandbox of such a container
    for record in containers:
        if record.sandbox_id in damaged and not _is_kubelets(record):
            kept.add(record.id)
            needed.add(record.sandbox_id)
            _pin_images(world, record)
    for path in unreadable:
        if path.suffix == ".json" and path.stem in needed:
            log.error("a record is unreadable; its container's files are kept", extra={"path": str(path)})
            world.unreadable.append(path)
        else:
            log.warning("removing an incomplete record", extra={"path": str(path)})
            path.unlink()
    return kept


def _has_files(world: World, container_id: str) -> bool:
    """Whether there is anything in a container's writable layer."""
    upper = world.container_home(container_id) / "upper"
    return upper.is_dir() and any(upper.iterdir())


def _is_kubelets(record: ContainerRecord) -> bool:
    """Whether a kubelet has created the container. It never starts one twice, so the files of a dead one are unused."""
    return KUBELETS_LABEL in record.message.labels


def _fill_tables(world: World, sandboxes: list[SandboxRecord], containers: list[ContainerRecord]) -> None:
    for record in sorted(sandboxes, key=lambda r: r.created_at):
        world.sandboxes[record.id] = Sandbox(record)
        world.names.add(sandbox_name(record))
    for container in sorted(containers, key=lambda r: r.created_at):
        world.containers[container.id] = Container(container)
        world.names.add(container_name(container))
        _pin_images(world, container)


def _pin_images(world: World, container: ContainerRecord) -> None:
    try:
        for image_id in container.images():
            world.images.pin(image_id, container.id)
    except Exception as err:  # keep the container, whatever the store raises
        log.warning("image of a container is missing", extra={"container": container.id[:13], "cause": str(err)})


async def _discard_leftover_sandboxes(world: World, sandboxes: Sandboxes) -> None:
    home = world.state / "pods"
    for state in sorted(home.iterdir()) if home.exists() else ():
        if state.name not in world.sandboxes:
            log.info("discarding a half-made sandbox", extra={"sandbox": state.name[:13]})
            with _going_on(state.name):
                await sandboxes.discard_leftover(state)


async def _meet(world: World, sandboxes: Sandboxes, containers: Containers, sandbox: Sandbox) -> None:
    """Reconnect to the sandbox's supervisor; if it is dead, end the sandbox."""
    record = sandbox.record
    supervisor = await Supervisor.find(world.sandbox_state(record.id), *sandboxes.callbacks(sandbox))
    reports = {c.record.id: read_report(str(world.container_home(c.record.id))) for c in world.containers_of(record.id)}
    if supervisor is not None:
        sandbox.supervisor = supervisor[0]
        reports |= supervisor[1]
    for container_id, report in reports.items():
        container = world.containers.get(container_id)
        if container is not None and report is not None:
            container.set(lifecycle.observed(container.record, report))
    if supervisor is None or not record.ready:
        if record.ready:
            log.warning("sandbox died while the daemon was down", extra={"sandbox": record.id[:13]})
        with _going_on(record.id):
            await sandboxes.end(sandbox)
    elif _conflicts_with_host_network(world, record):
        log.warning("stopping a sandbox that predates the node's host network", extra={"sandbox": record.id[:13]})
        with _going_on(record.id):
            await sandboxes.end(sandbox)


def _conflicts_with_host_network(world: World, record: SandboxRecord) -> bool:
    """Whether a sandbox of an earlier release has the node's address, or is in the machine's network instead of the
    node's. The kubelet replaces it once it is stopped."""
    if (host := world.host_network) is None:
        return False
    if not record.host_network:
        return host.address in record.ips
    try:
        return not host.netns.samefile(world.sandbox_state(record.id) / NETNS)
    except FileNotFoundError:
        return True


@contextmanager
def _going_on(name: str) -> Iterator[None]:
    try:
        yield
    except (PodError, NetworkError, OSError) as err:
        log.error("cannot clean up", extra={"of": name[:13], "cause": str(err)})


async def _discard_half_made(world: World, containers: Containers, kept: set[str]) -> None:
    """Remove containers without a readable spec or a sandbox, and directories without a record, except those ``kept``.

    Such a container was never announced, or a power cut destroyed the spec of a pod's container. One that its user may
    start again stays if it has files. Such a directory is left of an interrupted creation or removal.
    """
    for container in list(world.containers.values()):
        record = container.record
        whole = record.status.state != "created" or read_spec(world.container_home(record.id)) is not None
        sandbox = world.sandboxes.get(record.sandbox_id)
        if sandbox is None or not (
            whole or (is_started_again(sandbox.record.message) and _has_files(world, record.id))
        ):
            log.info("discarding a half-made container", extra={"container": record.id[:13]})
            with _going_on(record.id):
                await containers.remove(record.id)
    home = world.root / "containers"
    for directory in home.iterdir() if home.exists() else ():
        if directory.name not in world.containers and directory.name not in kept:
            await asyncio.to_thread(remove_tree, directory)
