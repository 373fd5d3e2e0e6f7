"""Reconcile the stored records with the kernel's state each time the runtime starts.

1. Load the records, and remove state directories that have no record.
2. Reconnect to the pods' supervisor processes, and stop sandboxes whose supervisor has died.
3. Remove incomplete containers, stray cgroups and unused IP addresses.
4. Start a task that keeps the packet filter rules in place.

Files that a user may still need are kept even if their container's record is unreadable (see
:func:`_set_aside_damaged`).
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.pod import lifecycle
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.errors import PodError
from knarr.cri_runtime.pod.extensions import KUBELET_LABEL, is_restartable
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.records import ContainerRecord, SandboxRecord
from knarr.cri_runtime.pod.sandboxes import Sandboxes
from knarr.cri_runtime.pod.shim_client import Supervisor
from knarr.cri_runtime.pod.spec_file import read_spec
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox, container_name, sandbox_name
from knarr.cri_runtime.shim.status_file import read as read_report
from knarr.linux.directories import remove_tree

log = logging.getLogger(__name__)


async def recover(runtime: RuntimeState, sandboxes: Sandboxes, containers: Containers) -> None:
    """Recover all pods after a restart of the runtime. Raises OSError, NetworkError.

    Errors in cleaning up a single pod are only logged, so that they cannot prevent the runtime from starting.
    """
    runtime.ancestors.load()
    sandbox_records, container_records, unreadable = runtime.records.load()
    preserved = _set_aside_damaged(runtime, container_records, unreadable)
    _fill_tables(runtime, sandbox_records, [record for record in container_records if record.id not in preserved])
    await _discard_leftover_sandboxes(runtime, sandboxes)
    for sandbox in list(runtime.sandboxes.values()):
        await _reconnect(runtime, sandboxes, containers, sandbox)
    await _discard_incomplete(runtime, containers, preserved)
    sandboxes.discard_unused_shm()
    runtime.ancestors.discard_strays({container.record.cgroup for container in runtime.containers.values()})
    runtime.ancestors.sweep()
    live = {s.record.id for s in runtime.sandboxes.values() if s.record.ready}
    await runtime.network.reconcile(live)
    if runtime.tasks is not None and isolation().is_permitted():  # a teardown has no tasks
        runtime.tasks.create_task(runtime.network.keep(), name="packet filters")


def _set_aside_damaged(runtime: RuntimeState, containers: list[ContainerRecord], unreadable: list[Path]) -> set[str]:
    """Delete unreadable records, unless they may belong to a container whose files must be kept.

    The remaining records are listed in ``runtime.unreadable``. Return the IDs of the containers that cannot be loaded
    but whose files are kept.
    """
    damaged = {path.stem for path in unreadable if path.suffix == ".json"}
    preserved = {name for name in damaged if _has_files(runtime, name)}
    needed = set(damaged if preserved else ())  # any of them may be the sandbox of such a container
    for record in containers:
        if record.sandbox_id in damaged and not _is_from_kubelet(record):
            preserved.add(record.id)
            needed.add(record.sandbox_id)
            _pin_images(runtime, record)
    for path in unreadable:
        if path.suffix == ".json" and path.stem in needed:
            log.error("a record is unreadable; its container's files are kept", extra={"path": str(path)})
            runtime.unreadable.append(path)
        else:
            log.warning("removing an incomplete record", extra={"path": str(path)})
            path.unlink()
    return preserved


def _has_files(runtime: RuntimeState, container_id: str) -> bool:
    """Whether there is anything in a container's writable layer."""
    upper = runtime.container_home(container_id) / "upper"
    return upper.is_dir() and any(upper.iterdir())


def _is_from_kubelet(record: ContainerRecord) -> bool:
    """Return whether a kubelet created the container, in which case it will never be started again after exiting."""
    return KUBELET_LABEL in record.message.labels


def _fill_tables(runtime: RuntimeState, sandboxes: list[SandboxRecord], containers: list[ContainerRecord]) -> None:
    for record in sorted(sandboxes, key=lambda r: r.created_at):
        runtime.sandboxes[record.id] = Sandbox(record)
        runtime.names.add(sandbox_name(record))
    for container in sorted(containers, key=lambda r: r.created_at):
        runtime.containers[container.id] = Container(container)
        runtime.names.add(container_name(container))
        _pin_images(runtime, container)


def _pin_images(runtime: RuntimeState, container: ContainerRecord) -> None:
    try:
        for image_id in container.images():
            runtime.images.pin(image_id, container.id)
    except Exception as err:  # keep the container, whatever the store raises
        log.warning("image of a container is missing", extra={"container": container.id[:13], "cause": str(err)})


async def _discard_leftover_sandboxes(runtime: RuntimeState, sandboxes: Sandboxes) -> None:
    home = runtime.state / "pods"
    if not home.exists():
        return
    for state in sorted(home.iterdir()):
        if state.name not in runtime.sandboxes:
            log.info("discarding an incomplete sandbox", extra={"sandbox": state.name[:13]})
            with _log_errors(state.name):
                await sandboxes.discard_leftover(state)


async def _reconnect(runtime: RuntimeState, sandboxes: Sandboxes, containers: Containers, sandbox: Sandbox) -> None:
    """Reconnect to the sandbox's supervisor process, or stop the sandbox if the supervisor is dead."""
    record = sandbox.record
    supervisor = await Supervisor.find(runtime.sandbox_state(record.id), *sandboxes.callbacks(sandbox))
    reports = {
        c.record.id: read_report(str(runtime.container_home(c.record.id))) for c in runtime.containers_of(record.id)
    }
    if supervisor is not None:
        sandbox.supervisor = supervisor[0]
        reports |= supervisor[1]
    for container_id, report in reports.items():
        container = runtime.containers.get(container_id)
        if container is not None and report is not None:
            container.set(lifecycle.apply_report(container.record, report))
    if supervisor is None or not record.ready:
        if record.ready:
            log.warning("sandbox died while the daemon was down", extra={"sandbox": record.id[:13]})
        with _log_errors(record.id):
            await sandboxes.end(sandbox)


@contextmanager
def _log_errors(name: str) -> Iterator[None]:
    try:
        yield
    except (PodError, NetworkError, OSError) as err:
        log.error("cannot clean up", extra={"of": name[:13], "cause": str(err)})


async def _discard_incomplete(runtime: RuntimeState, containers: Containers, preserved: set[str]) -> None:
    """Remove containers and directories left by an interrupted creation or removal, or by a power failure.

    The directories in ``preserved`` are kept. A Docker container that has lost its spec is also kept if it has written
    any files.
    """
    for container in list(runtime.containers.values()):
        record = container.record
        is_complete = record.status.state != "created" or read_spec(runtime.container_home(record.id)) is not None
        sandbox = runtime.sandboxes.get(record.sandbox_id)
        if sandbox is None or not (
            is_complete or (is_restartable(sandbox.record.message) and _has_files(runtime, record.id))
        ):
            log.info("discarding an incomplete container", extra={"container": record.id[:13]})
            with _log_errors(record.id):
                await containers.remove(record.id)
    home = runtime.root / "containers"
    if not home.exists():
        return
    for directory in home.iterdir():
        if directory.name not in runtime.containers and directory.name not in preserved:
            await in_thread(remove_tree, directory)
