"""``ctl backup``: saves a whole cluster, and restores a new cluster from it.

A backup is a file with the objects, keys and settings. A full backup is a directory that also has images and volumes.
``ctl/local/backup`` has both formats.
"""

import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from knarr.ctl.admin import backup_workloads
from knarr.ctl.admin.down import bring_down, check_not_purged, finish_interrupted_stop
from knarr.ctl.admin.snapshot import partial_file, save_to
from knarr.ctl.admin.up import bring_up
from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.lib.console.spinner import spinner
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.backup import anonymous_volumes, capacity, full
from knarr.ctl.local.backup.archive import FORMAT as FORMAT
from knarr.ctl.local.backup.archive import STORE, pack, settings_of, unpack
from knarr.ctl.local.backup.host_path import HostPath, held
from knarr.ctl.local.backup.restore import PodRange, populate
from knarr.ctl.local.backup.scratch import partial_directory, recover
from knarr.ctl.local.backup.volumes import VolumeRelocation
from knarr.ctl.local.external_etcd import flags as etcd
from knarr.ctl.local.host import processes, supervisor_client
from knarr.ctl.local.host.converge import check_paths
from knarr.ctl.local.host.rootless.namespaces import as_root
from knarr.ctl.local.host.runtime import start_runtime
from knarr.ctl.local.state import components, unfinished
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError, NotWritable
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive, exclusive_cluster
from knarr.ctl.local.state.losses import check_backup_keys
from knarr.ctl.local.state.owned_files import SCRATCH_PREFIX
from knarr.ctl.local.state.resolution import check, node_address, resolve_settings
from knarr.ctl.local.state.setting_fields import flag
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings, write_settings
from knarr.ctl.local.state.staging import check_free, staged
from knarr.ctl.local.upstream.binaries import check_directory
from knarr.storage.files import make_directory
lazy from knarr.ctl.local.external_etcd.connection import health
lazy from knarr.ctl.local.external_etcd.transfer import read_objects
lazy from knarr.raftstore.errors import StorageError
lazy from knarr.raftstore.snapshot import salvage, write

BACKUPS_MAX = 10


@cli.command()
@survive_hangup()
def create(
    context: Context,
    file: Path | None = cli.argument(type=cli.PATH, required=False),
    is_full: bool = cli.option(
        "--full",
        help="Also save images and volumes. FILE is then a directory, and the cluster is stopped during the backup.",
    ),
    allow_readable: bool = cli.option("--allow-readable", help="Accept a file system without permissions, like FAT."),
) -> None:
    """Write all objects, keys and settings of the running cluster to FILE. Keep it safe: it contains every secret.

    Images and volumes are saved only with --full: use that before 'ctl down --purge'. No backup has Docker's
    containers and networks, or logs.

    Without FILE, the backup is written to 'backups' in the state directory, which keeps the last ten. Each control
    plane does this automatically twice a day.
    """
    if file is None and is_full:
        raise LocalClusterError("--full needs a directory, as in 'ctl backup create --full ~/knarr-backup'")
    if file is None:
        _create(context, None, is_full, allow_readable)
        return
    # A full backup follows a symbolic link at the destination, whereas a backup file replaces the link.
    path = Path(os.path.realpath(file)) if is_full else Path(os.path.realpath(file.parent), file.name)
    if is_full:
        full.check_location(path, context.layout)
    with held(path) as destination:
        _create(context, destination, is_full, allow_readable)


@as_root("ctl backup create")
@spinner("Creating the backup")
def _create(context: Context, destination: HostPath | None, is_full: bool, allow_readable: bool) -> None:
    layout = context.layout
    settings = read_settings(layout)
    if settings.joined:
        raise LocalClusterError("this host has no copy of the store: run 'ctl backup create' on a control plane")
    check_not_purged(layout)
    if layout.config.exists():
        check_backup_keys(layout, settings, str(layout.pki))
    if destination is None:
        _write_automatic(context, settings)
    elif is_full:
        _write_full(context, destination, allow_readable)
    else:
        _write(context, settings, destination.reachable(), destination.path, allow_readable)


def _write_automatic(context: Context, settings: Settings) -> None:
    layout = context.layout
    try:
        make_directory(layout.backups, 0o700)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err
    file = layout.backups / time.strftime("auto-%Y%m%d-%H%M%SZ.tar", time.gmtime())
    # Accept a file system that cannot keep the backup private, because the cluster's keys are already stored on it.
    _write(context, settings, file, file, allow_readable=True)
    for old in sorted(layout.backups.glob("auto-????????-??????Z.tar"))[:-BACKUPS_MAX]:
        old.unlink(missing_ok=True)


def _write(context: Context, settings: Settings, file: Path, name: Path, allow_readable: bool) -> None:
    """Write a backup without images and volumes to ``file``. Messages show the path ``name`` instead."""
    with partial_file(file, name) as partial:
        if not allow_readable:
            _require_private(partial.parent, name)
        _write_archive(context, settings, partial, partial.parent)
    cli.inform(f"saved the cluster to {name} ({file.stat().st_size >> 10} KiB), without images and volumes")
    cli.echo("note: 'ctl backup create --full DIRECTORY' also saves images and volumes", err=True)


def _write_archive(context: Context, settings: Settings, file: Path, scratch: Path, is_stopped: bool = False) -> None:
    """Archive the cluster's objects, keys and settings. If ``is_stopped``, read the built-in store from disk."""
    layout = context.layout
    cluster = LocalCluster(layout, settings)
    snapshot = scratch / STORE
    if settings.store:
        _save_objects(cluster, snapshot, scratch)
    elif is_stopped:
        _copy_store(layout.state_dir / "store", snapshot, scratch)
    else:
        asyncio.run(save_to(*context.store(), snapshot))
    pack(file, cluster, snapshot)


def _write_full(context: Context, destination: HostPath, allow_readable: bool) -> None:
    layout = context.layout
    supervisor_client.interrupt(layout)
    with ExitStack() as stack:  # so that the backup is kept even if the cluster does not start again
        cluster = stack.enter_context(exclusive_cluster(layout))
        settings = cluster.settings
        has_objects = layout.config.exists() or (layout.state_dir / "store").exists() or bool(settings.store)
        with _writing(destination) as partial:
            _check_destination(layout, partial, destination.path)
            if not allow_readable:
                _require_private(partial, destination.path)
            _check_cluster(cluster)
            stack.enter_context(_stopped(cluster))
            if has_objects:
                _write_archive(context, settings, partial / full.OBJECTS, partial.parent, is_stopped=True)
            contents = full.save_data(layout, partial)
        size = sum(file["size"] for file in contents.files.values())
        saved = f"{'the cluster with ' if has_objects else ''}{contents.summary}"
        cli.inform(f"saved {saved} to {destination.path} ({size >> 10} KiB)")
    if anonymous_volumes.find_names(layout):
        cli.echo("note: anonymous volumes are saved, but a restore does not attach them to new containers", err=True)
    omitted = "Docker's containers and networks, logs, emptyDir volumes, directories of this or another host"
    if settings.runtime:
        omitted += f", images in {settings.runtime}"
    cli.echo(f"note: not in the backup: {omitted}", err=True)


@contextmanager
def _writing(destination: HostPath) -> Iterator[Path]:
    """Yield the directory that becomes the full backup if the block succeeds. Raises LocalClusterError."""
    directory = destination.reachable()
    try:
        if not full.can_replace(directory):
            raise LocalClusterError(
                f"{destination.path} exists, and is not just a full backup: choose a new or empty directory"
            )
        with partial_directory(directory) as partial:
            yield partial
    except OSError as err:
        is_elsewhere = err.filename and not str(err.filename).startswith(str(directory.parent))
        cause = f"{err.filename}: {err.strerror}" if is_elsewhere else err.strerror or err
        raise LocalClusterError(
            f"cannot write the backup to {destination.path} ({cause}): fix that, or choose another directory"
        ) from err


def _check_destination(layout: Layout, partial: Path, name: Path) -> None:
    """Raise LocalClusterError or OSError if the backup cannot be written to ``partial``."""
    room = capacity.measure_room(partial)
    if reason := capacity.shortage(full.sizes_to_save(layout, partial), room):
        raise LocalClusterError(
            f"the backup does not fit in {name}: {reason}. Choose another disk, or free some space; an earlier backup "
            "is replaced only when the new one is complete"
        )


def _require_private(scratch: Path, name: Path) -> None:
    """Raise LocalClusterError if ``scratch`` is on a file system, such as FAT, that cannot keep a backup private."""
    if not capacity.keeps_modes(scratch):
        raise LocalClusterError(
            f"{name} has no file permissions, so other users may be able to read all secrets: choose another disk, or "
            "pass --allow-readable"
        )


def _check_cluster(cluster: LocalCluster) -> None:
    """Raise CtlError if the cluster cannot be read, or would not start again. Raises OSError."""
    layout = cluster.layout
    settings = cluster.settings
    resolve_settings(layout)
    if settings.control_plane.is_upstream_here and _is_up(_running(cluster)):
        try:
            check_directory(Path(settings.kubernetes_dir))
        except CtlError as err:
            raise LocalClusterError(f"the cluster would not start again, so run 'ctl down' first: {err}") from err
    if settings.store:
        is_usable, detail = asyncio.run(health(cluster))
        if not is_usable:
            raise LocalClusterError(detail)
    full.check_source(layout)


def _running(cluster: LocalCluster) -> set[str]:
    return {item.name for item in components.components(cluster) if processes.find(item, cluster.layout)}


def _is_up(running: set[str]) -> bool:
    return bool(running - {"cri_runtime"})


@contextmanager
def _stopped(cluster: LocalCluster) -> Iterator[None]:
    """Keep the cluster stopped during the block, so that objects and volumes are saved consistently.

    If any workload would be unable to start again afterwards, raise LocalClusterError without stopping anything.
    """
    layout = cluster.layout
    running = _running(cluster)
    containers = backup_workloads.check_stoppable(cluster, has_pods=_is_up(running))
    with unfinished.recorded(layout.state_dir, unfinished.BACKUP) as attempt:
        try:
            bring_down(layout, cli.inform)
            yield
        finally:
            finish_interrupted_stop(layout, cli.inform)
            if _is_up(running):
                bring_up(LocalCluster(layout, resolve_settings(layout)), cli.inform)
            elif running:
                start_runtime(layout)
            attempt.is_undone = True
            backup_workloads.start_again(containers)


def _copy_store(data_dir: Path, file: Path, scratch: Path) -> None:
    """Write a snapshot of a store that is not running. Raises LocalClusterError, OSError."""
    (scratch / "database").mkdir()
    try:
        salvage(data_dir, file, scratch / "database")
    except StorageError as err:
        raise LocalClusterError(f"cannot read the store in {data_dir}: {err}") from err


def _save_objects(cluster: LocalCluster, file: Path, scratch: Path) -> None:
    """Export the cluster's objects from an external etcd to a snapshot file. Raises LocalClusterError, OSError."""
    (scratch / "database").mkdir()
    write(file, scratch / "database", asyncio.run(read_objects(cluster)))


@cli.command()
@flag("node_ip", help="IP address of this host; default: the address used for the default route.")
@flag("port_offset", default=0, help="Add N to every port.")
@etcd.options
@survive_hangup()
@as_root("ctl backup restore", begins=True)
@spinner("Restoring the backup")
def restore(
    context: Context,
    node_ip: str | None,
    port_offset: int,
    store: str | None,
    file: Path = cli.argument(type=cli.PATH),
    **requested: Any,
) -> None:
    """Restore a cluster from the objects, keys and settings in FILE. 'ctl up' starts it.

    If FILE is the directory of a full backup, it is verified, and its images and volumes are restored too.

    This host replaces the one that created FILE. The other hosts must join again. With --store-endpoints, the objects
    are written to an etcd cluster, regardless of where they were stored before.
    """
    files = etcd.pop_tls_files(requested)
    layout = context.layout
    with exclusive(layout):
        if layout.settings.exists():
            raise LocalClusterError(
                f"there is a cluster in {layout.state_dir}, which a backup does not replace: choose another "
                "--state-dir, or copy the volumes and backups that you need out of it, and run 'ctl down --purge'"
            )
        contents = _read_full(file) if file.is_dir() else None
        if contents and full.OBJECTS not in contents.files:
            if store:
                raise LocalClusterError(f"the backup in {file} has no objects: omit --store-endpoints")
            settings = resolve_settings(layout, node_ip=node_ip, port_offset=port_offset)
            with _restoring(layout, file, contents) as stage:
                _restore_data(file, contents, stage)
                write_settings(stage, settings)
            cli.inform(f"restored {contents.summary}")
            return
        with _restoring(layout, file, contents) as stage:
            (unpacked := stage.state_dir / f"{SCRATCH_PREFIX}backup").mkdir()
            metadata = unpack(file / full.OBJECTS if contents else file, unpacked)
            settings = settings_of(metadata, node_ip or node_address(), port_offset)
            settings = check(replace(settings, store=store or "", store_prefix=requested["store_prefix"] or ""))
            check_paths(LocalCluster(layout, settings), needs_kubectl=True)
            if contents:
                _restore_data(file, contents, stage)
            volumes = VolumeRelocation(layout, settings)
            restorer = f"{os.uname().nodename}:{layout.state_dir.resolve()}"
            pod_range = PodRange(settings.node_name, volumes)
            populate(LocalCluster(stage, settings), unpacked, pod_range, files, restorer)
            write_settings(stage, settings)
        pod_range.record(layout)
    if contents:
        cli.inform(f"restored {contents.summary}")
    made = metadata.get("made", "an unknown time")
    cli.inform(f"restored the cluster as of {made}: 'ctl up' starts it, with the node {settings.node_name}")
    if settings.control_plane.is_upstream_here:
        programs = f"{settings.control_plane.name} from {settings.kubernetes_dir}"
        cli.echo(f"note: it runs {programs}; 'ctl up --kubernetes' selects other programs", err=True)
    if missing := {path: before for path, before in volumes.paths.items() if not path.exists()}:
        lack = "the backup lacks some volumes" if contents else "a backup has no volumes without --full"
        cli.echo(f"note: {lack}. Their pods start once you copy or create these directories:", err=True)
        for path, before in missing.items():
            cli.echo(f"  {path}" + ("" if str(path) == before else f" (was {before})"), err=True)


def _read_full(directory: Path) -> full.Contents:
    recover(directory)
    return full.read_contents(directory)


@contextmanager
def _restoring(layout: Layout, file: Path, contents: full.Contents | None) -> Iterator[Layout]:
    """Check that the backup can be restored, and yield a staging directory to restore into.

    Raises LocalClusterError.
    """
    with unfinished.recorded(layout.state_dir, unfinished.RESTORE) as attempt:
        attempt.is_undone = True  # staged() rolls back after a failure
        try:
            with staged(layout) as stage:
                check_free(layout, ("pki", "store", *(full.RESTORED if contents else ())))
                _check_state_dir(layout, stage, file, contents)
                if contents:
                    full.verify(file, contents)
                yield stage
        except OSError as err:
            if err.filename and Path(err.filename).is_relative_to(file):
                raise LocalClusterError(f"cannot read {err.filename}: {err.strerror}") from err
            raise NotWritable(layout.state_dir, err) from err


def _check_state_dir(layout: Layout, stage: Layout, file: Path, contents: full.Contents | None) -> None:
    """Raise LocalClusterError or OSError if the state directory's disk lacks space or file permissions."""
    room = capacity.measure_room(stage.state_dir)
    sizes = full.sizes_to_restore(file, contents, stage) if contents else []
    if reason := capacity.shortage(sizes, room):
        raise LocalClusterError(
            f"the backup does not fit in {layout.state_dir}: {reason}. Free some space, or choose another --state-dir"
        )
    if not capacity.keeps_modes(stage.state_dir):
        raise LocalClusterError(
            f"{layout.state_dir} has no file permissions, which keys and volumes need: choose another --state-dir"
        )


def _restore_data(directory: Path, contents: full.Contents, stage: Layout) -> None:
    for warning in full.restore_data(directory, contents, stage, stage.state_dir.parent):
        cli.echo(f"warning: {warning}", err=True)


backup = cli.Group(
    "Save a whole cluster to a file, and restore a new one from it.",
    {command.name: command for command in (create, restore)},
)
