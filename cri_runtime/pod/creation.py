"""Creates containers, up to the point where their first process waits to be started."""

import functools
import os
import secrets
import stat
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.containers import stop_plan
from knarr.containers.emulated_mounts import pinned_path
from knarr.cri_runtime.cgroups.base import CgroupError
from knarr.cri_runtime.cgroups.removal import remove_cgroup
from knarr.cri_runtime.id_emulation.image_owners import record_owners
from knarr.cri_runtime.pod import cdi, emulation, lifecycle, signals, spec
from knarr.cri_runtime.pod.errors import InvalidConfig, NameTaken
from knarr.cri_runtime.pod.events import Kind
from knarr.cri_runtime.pod.extensions import (
    DEFERRED_ROOTFS,
    FILL_VOLUMES,
    IPC,
    KUBELET_LABEL,
    NVIDIA_HANDLER,
    has_writable_cgroups,
    is_restartable,
    requested_network,
    trusted_annotation,
)
from knarr.cri_runtime.pod.id_shifting import copy_with_shifted_ids, swapped_layer
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.keep_id import accounts, mapping
from knarr.cri_runtime.pod.records import ContainerRecord
from knarr.cri_runtime.pod.spec_file import read_spec, write_durable, write_spec
from knarr.cri_runtime.pod.state import Container, ImageLike, RuntimeState, Sandbox, roll_back
from knarr.cri_runtime.pod.users import User, UserRequest, read_tables, resolve
from knarr.cri_runtime.pod.validate import validate_container, validate_user_namespace_of
from knarr.cri_runtime.shim.spec import Hook
from knarr.cri_runtime.shim.status_file import reserve_space
from knarr.cri_runtime.shim.supervisor import SHARED, SHM
from knarr.linux import procfs
from knarr.linux.directories import remove_tree
from knarr.linux.id_swap import IdSwap
from knarr.linux.owner_records import fd_path
from knarr.linux.paths import Held, open_plain
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr.pods_pb2 import ContainerLayout
lazy from knarr.cri_runtime.pod import device_layer, gpu_specs
lazy from knarr.cri_runtime.pod.rootfs import fill_volumes, settle_volume

MACHINE = os.uname().machine


@dataclass(frozen=True)
class _Devices:
    """The mounts and hooks of a container's CDI devices. A generated layer replaces some of the hooks."""

    mounts: Sequence[cri.Mount] = ()
    hooks: Sequence[Hook] = ()
    replaced_hooks: Sequence[list[str]] = ()


async def create_container(runtime: RuntimeState, sandbox_name: str, config: cri.ContainerConfig) -> str:
    """Create a container and return its ID.

    Raises NotFound, WrongState, InvalidConfig, NameTaken, ImageNotFound, ResourcesRefused.
    """
    sandbox = runtime.sandbox(sandbox_name)
    lifecycle.require_ready(sandbox.record)
    if KUBELET_LABEL in sandbox.record.message.labels:
        isolation().check_container(config)
    devices = await _inject_devices(runtime, sandbox, config)
    validate_container(config)
    validate_user_namespace_of(config, sandbox.record.message)
    _require_target(runtime, sandbox, config.linux.security_context.namespace_options)
    image = runtime.images.get(config.image.image, removed=True)  # after "rmi --force" a container can still restart
    volumes = _volume_images(runtime, config)
    apparmor = await runtime.apparmor.choose(config.linux.security_context)
    container_id = secrets.token_hex(32)
    name = ("container", sandbox.record.id, config.metadata.name, config.metadata.attempt)
    if name in runtime.names:
        raise NameTaken(
            f'container "{config.metadata.name}" attempt {config.metadata.attempt} already exists in pod sandbox '
            f"{sandbox.record.id[:13]}: remove it or increase the attempt"
        )
    runtime.names.add(name)
    try:
        async with runtime.hooks.creating(sandbox.record, container_id, config):
            validate_container(config)  # again, since plugins may have changed it
            container = await _create(runtime, sandbox, container_id, config, image, volumes, apparmor, devices)
            lifecycle.require_ready(sandbox.record)  # it may have been stopped or removed meanwhile
    except BaseException:
        try:
            await roll_back(_remove_partial(runtime, container_id, [image.id, *volumes]))
        finally:
            runtime.names.discard(name)
        raise
    finally:
        runtime.mapped_in_creation.pop(container_id, None)
    runtime.containers[container_id] = container
    runtime.events.publish(container_id, sandbox.record.id, Kind.CREATED)
    runtime.hooks.created(container.record)
    return container_id


async def _inject_devices(runtime: RuntimeState, sandbox: Sandbox, config: cri.ContainerConfig) -> _Devices:
    """Add the edits of the container's CDI devices to ``config``. Raises InvalidConfig, ImageNotFound."""
    if sandbox.record.runtime_handler == NVIDIA_HANDLER:
        gpu_specs.add_visible_devices(config, runtime.images.get(config.image.image, removed=True).config.environment)
    if not config.CDI_devices:
        return _Devices()
    own_mounts = len(config.mounts)
    hooks = await in_thread(cdi.inject, config, runtime.cdi_directories)
    lifecycle.require_ready(sandbox.record)
    return _Devices(config.mounts[own_mounts:], *device_layer.split_hooks(hooks))


async def _create(
    runtime: RuntimeState,
    sandbox: Sandbox,
    container_id: str,
    config: cri.ContainerConfig,
    image: ImageLike,
    volumes: Sequence[str],
    apparmor: str,
    devices: _Devices,
) -> Container:
    for used in (image.id, *volumes):
        runtime.images.pin(used, container_id)
    lower = await runtime.images.lower_dirs(image.id)
    volume_layers = {used: await runtime.images.lower_dirs(used) for used in volumes}
    tables = read_tables(lower)
    user = resolve(spec.requested_user(config, image.config), *tables)
    pod = sandbox.record.message
    parent = pod.linux.cgroup_parent or runtime.cgroup_parent
    record = _new_record(container_id, sandbox, config, image, user, f"/{parent.strip('/')}/{container_id}")
    home = runtime.container_home(container_id)
    home.mkdir(parents=True, mode=0o700)
    for name in ("upper", "work"):
        (home / name).mkdir()
    options = pod.linux.security_context.namespace_options
    if ids := spec.user_namespace(options):
        for name in ("upper", "work"):
            os.chown(home / name, ids["uid"], ids["gid"])
        if PRIVILEGES.is_confined:
            lower = await in_thread(copy_with_shifted_ids, lower, home / "shifted", ids)
    kept = (
        mapping.Mapping() if ids else await mapping.assign(runtime, sandbox, container_id, config, user, tables, lower)
    )
    if kept.is_swapped:
        os.chown(home / "upper", *kept.ids)
        lower = [await _swap_layer(runtime, layer, IdSwap(*kept.ids)) for layer in lower]
        user = mapping.with_volume_group(user, kept.ids, config, pod)
    if kept.named_users:
        working_dir = config.working_dir or image.config.working_dir or "/"
        mount_points = [mount.container_path for mount in config.mounts]
        new_tables = accounts.complete(tables, kept.named_users, working_dir, mount_points)
        if new_tables != tables:
            lower = accounts.write_layer(home / accounts.LAYER, lower, new_tables)
            account = resolve(UserRequest(str(user.uid)), *new_tables)
            user = replace(user, home=account.home)
    if devices.mounts or devices.replaced_hooks:
        await in_thread(record_owners, lower)  # the layer copies the emulated owners of directories
        lower = await in_thread(device_layer.write, home, lower, config, devices.mounts, devices.replaced_hooks)
    (home / "upper").chmod(lower[0].stat().st_mode & 0o7777)  # the mode of "/" in the container
    # Any container of the engine may run systemd, which needs a cgroup of its own in every hierarchy.
    in_all_hierarchies = is_restartable(pod) or has_writable_cgroups(config, pod)
    paths = spec.HostPaths(
        container=home,
        shared=runtime.sandbox_state(sandbox.record.id) / SHARED,
        lower=lower,
        cgroup_mounts=runtime.cgroups.mounts(in_all_hierarchies),
        log=record.log_path,
        volumes=volume_layers,
    )
    document = spec.build(
        container_id,
        config,
        pod,
        image.config,
        user,
        paths,
        MACHINE,
        runtime.available_capabilities,
    )
    kept.add_to(document)
    is_on_host = sandbox.record.host_network and runtime.host_network is None
    owner = runtime.sandboxes.get(requested_network(pod), sandbox).record  # of the network, which may be another pod's
    if owner.ready:  # nothing would close the relay of a pod that has stopped
        await runtime.shared_proxy.add_to(document, runtime.sandbox_state(owner.id), is_on_host)
    if PRIVILEGES.is_confined:
        await in_thread(record_owners, lower)
    if FILL_VOLUMES in config.annotations:
        async with runtime.volume_filling:
            await in_thread(_fill_new_volumes, config, paths)
    if donor := ipc_donor(runtime, pod):
        document["shm"] = str(runtime.sandbox_state(donor.record.id) / SHARED / SHM)
    if runtime.emulates_ids:
        await in_thread(emulation.add_to, document, runtime.state, mapping.gives_real_owners(sandbox))
    if (
        document["pid"] == "target"
        and (target := runtime.container(document["target"]).record).sandbox_id != sandbox.record.id
    ):
        document["target_process"] = target.status.pid, procfs.Stat(target.status.pid).started_ticks
    # The record comes before the cgroup, so that recovery finds everything that exists.
    durable = runtime.records.create(record, functools.partial(reserve_space, str(home)))
    rules = spec.device_rules(config, pod, document["devices"])
    limits = replace(spec.limits_of(config.linux.resources), devices=rules, in_all_hierarchies=in_all_hierarchies)
    try:
        document["cgroup"] = spec.cgroup_spec(runtime.ancestors.create(record.cgroup, limits))
    except CgroupError as err:
        raise spec.limit_error(err) from err
    document["process"]["apparmor"] = apparmor
    plan = stop_plan.read(config.annotations, pod.annotations)
    document["stop"] = {"name": config.metadata.name, "signal": int(record.stop_signal), "plan": plan}
    if devices.hooks:
        document["hooks"] = [*devices.hooks]
        cdi.write_bundle(home, document)
    if is_restartable(pod):
        await in_thread(write_durable, home, document)
    else:
        write_spec(home, document)
    # Prepare the main process while the record is synced to disk. Skip this if there are device hooks, because a
    # prepared process may be discarded and the hooks would then run twice.
    if sandbox.supervisor and config.annotations.get(DEFERRED_ROOTFS) != "true" and not devices.hooks:
        await sandbox.supervisor.connection.notify("prepare", container=container_id, directory=str(home))
    await durable
    return Container(record)


async def _swap_layer(runtime: RuntimeState, layer: Path, swap: IdSwap) -> Path:
    async with runtime.layer_copying(layer):
        return await in_thread(swapped_layer, layer, swap)


def _fill_new_volumes(config: cri.ContainerConfig, paths: spec.HostPaths) -> None:
    """Copy the image's files into the empty volumes that the container's annotation lists.

    Only world-writable directories are filled, so that changing their owner grants no new access.
    """
    targets = config.annotations[FILL_VOLUMES].split("\n")
    with ExitStack() as stack:
        sources = {}
        for mount in (mount for mount in config.mounts if mount.container_path in targets):
            path = Path(mount.host_path)
            if pinned := pinned_path(path):
                path = Path(fd_path(stack.enter_context(Held(open_plain(str(pinned))))))
            if path.is_absolute():
                sources[path] = mount.container_path
        for path in sources:
            if os.access(path, os.W_OK | os.X_OK):
                settle_volume(path)
        volumes = [
            (target, str(path))
            for path, target in sources.items()
            if path.is_dir() and path.stat().st_mode & stat.S_IWOTH and not any(path.iterdir())
        ]
        if volumes:
            layout = ContainerLayout(upper_dir=str(paths.container / "upper"), lower_dirs=map(str, paths.lower))
            fill_volumes(layout, volumes)


def ipc_donor(runtime: RuntimeState, pod: cri.PodSandboxConfig) -> Sandbox | None:
    """The sandbox whose IPC namespace and /dev/shm a pod shares, if any. Raises NotFound."""
    name = trusted_annotation(pod, pod.annotations, IPC)
    return runtime.sandbox(name) if name else None


def _require_target(runtime: RuntimeState, sandbox: Sandbox, options: cri.NamespaceOption) -> None:
    """Check that the container whose PID namespace is to be joined is running.

    This is checked at creation, because the kubelet retries a debug container's failed creation but not its failed
    start. Raises NotFound, WrongState, InvalidConfig.
    """
    if options.pid != cri.TARGET:
        return
    target = runtime.container(options.target_id).record
    pods = sandbox.record.message, runtime.sandbox(target.sandbox_id).record.message
    # only Docker containers may join the PID namespace of another sandbox
    if target.sandbox_id != sandbox.record.id and not all(map(is_restartable, pods)):
        field = "config.linux.security_context.namespace_options.target_id"
        raise InvalidConfig(field, f'container "{target.id[:13]}" is in another pod sandbox')
    lifecycle.require_running(target)
    options.target_id = target.id  # expand an abbreviated id
    document = read_spec(runtime.container_home(target.id))
    if document is not None and document["pid"] == "host":
        options.pid = cri.NODE


def _volume_images(runtime: RuntimeState, config: cri.ContainerConfig) -> list[str]:
    """The ids of the images that are mounted as volumes. Sets ``image_ref`` of the mounts. Raises ImageNotFound."""
    mounts = [mount for mount in config.mounts if mount.image.image]
    for mount in mounts:
        mount.image.image_ref = runtime.images.get(mount.image.image).id
    return list(dict.fromkeys(mount.image.image_ref for mount in mounts))


async def _remove_partial(runtime: RuntimeState, container_id: str, image_ids: Sequence[str]) -> None:
    for image_id in image_ids:
        runtime.images.unpin(image_id, container_id)
    for record in runtime.records.load_container(container_id):
        await remove_cgroup(runtime.cgroups, record.cgroup)
        await runtime.records.delete(record)
    remove_tree(runtime.container_home(container_id))
    runtime.sweep_cgroup_parents()


def _new_record(
    container_id: str, sandbox: Sandbox, config: cri.ContainerConfig, image: ImageLike, user: User, cgroup: str
) -> ContainerRecord:
    directory = sandbox.record.message.log_directory
    return ContainerRecord(
        id=container_id,
        sandbox_id=sandbox.record.id,
        config=config.SerializeToString(),
        image_id=image.id,
        image_ref=image.repo_digests[0] if image.repo_digests else image.id,
        created_at=time.time_ns(),
        cgroup=cgroup,
        log_path=os.path.join(directory, config.log_path.lstrip("/")) if directory and config.log_path else "",  # noqa: PTH118
        uid=user.uid,
        gid=user.gid,
        groups=user.groups,
        stop_signal=signals.effective(config.stop_signal, image.config.stop_signal),
        resources=config.linux.resources.SerializeToString(),
        tty=config.tty,
        stdin=config.stdin,
    )
