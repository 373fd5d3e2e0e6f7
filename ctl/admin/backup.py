"""``ctl backup``: saves a whole cluster to one file, and restores a new cluster from it.

The file is a tar archive: ``backup.json`` (version, time and settings), ``pki/`` (the keys) and ``store`` (a snapshot
of the store). Images, volumes and logs are not included.
"""

import asyncio
import io
import json
import os
import shutil
import tarfile
import tempfile
import time
from collections.abc import Mapping
from dataclasses import asdict, replace
from importlib.metadata import version
from pathlib import Path
from typing import Any

from control.api.formats.times import format_seconds
from ctl.admin.snapshot import partial_file, save_to
from ctl.client.context import Context
from ctl.lib.console.spinner import spinner
from ctl.lib.parsing import cli
from ctl.local.external_etcd import flags as etcd
from ctl.local.host.rootless.namespaces import as_root
from ctl.local.membership.join_bundle import CA_FILES, read_files
from ctl.local.state.cluster import LocalCluster
from ctl.local.state.errors import LabError, NotWritable
from ctl.local.state.lock import exclusive
from ctl.local.state.options import BACKUPS
from ctl.local.state.owned_files import SCRATCH_PREFIX
from ctl.local.state.pki import ensure_pki, write_private
from ctl.local.state.resolution import check, node_address
from ctl.local.state.settings import Settings, flag, read_settings, settings_for, write_settings
from knarr.files import make_directory

FORMAT = 1
BACKUPS_MAX = 10
METADATA, KEYS, STORE = "backup.json", "pki/", "store"


@cli.command()
@as_root("ctl backup create")
@spinner("Creating the backup")
def create(context: Context, file: Path | None = cli.argument(type=cli.PATH, required=False)) -> None:
    """Write all objects, keys and settings of the running cluster to FILE. Keep it safe: it contains every secret.

    Without FILE, the backup is written to 'backups' in the state directory, which keeps the last ten. Each control
    plane does this automatically twice a day.
    """
    layout = context.layout
    settings = read_settings(layout)
    if settings.joined:
        raise LabError("this host has no copy of the store: run 'ctl backup create' on a control plane")
    if file is not None:
        return _write(context, settings, file)
    try:
        make_directory(layout.backups, 0o700)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err
    _write(context, settings, layout.backups / time.strftime("auto-%Y%m%d-%H%M%SZ.tar", time.gmtime()))
    for old in sorted(layout.backups.glob("auto-*.tar"))[:-BACKUPS_MAX]:
        old.unlink(missing_ok=True)
    return None


def _write(context: Context, settings: Settings, file: Path) -> None:
    layout = context.layout
    cluster = LocalCluster(layout, settings)
    with partial_file(file) as partial, tempfile.TemporaryDirectory(dir=file.absolute().parent) as scratch:
        snapshot = Path(scratch, STORE)
        if settings.store:
            _save_objects(cluster, snapshot, Path(scratch))
        else:
            asyncio.run(save_to(context, snapshot))
        _pack(partial, cluster, snapshot)
    cli.echo(f"saved the cluster to {file} ({file.stat().st_size >> 10} KiB), without images and volumes")


def _save_objects(cluster: LocalCluster, file: Path, scratch: Path) -> None:
    """Write the cluster's objects in etcd to a snapshot of the built-in store's format. Raises LabError, OSError."""
    from ctl.local.external_etcd.transfer import read_objects
    from raftstore.snapshot import write

    (scratch / "database").mkdir()
    write(file, scratch / "database", asyncio.run(read_objects(cluster)))


def _pack(file: Path, cluster: LocalCluster, snapshot: Path) -> None:
    saved = settings_for(BACKUPS, asdict(cluster.settings))
    metadata = {
        "format": FORMAT,
        "version": version("knarr"),
        "made": format_seconds(int(time.time())),
        "settings": saved,
    }
    parts = {METADATA: json.dumps(metadata, indent=2).encode()}
    parts |= {KEYS + name: content for name, content in read_files(cluster.layout, CA_FILES).items()}
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as target:
        with tarfile.open(fileobj=target, mode="w") as archive:
            for name, content in parts.items():
                entry = tarfile.TarInfo(name)
                entry.size, entry.mode = len(content), 0o600
                archive.addfile(entry, io.BytesIO(content))
            archive.add(snapshot, STORE)
        target.flush()
        os.fsync(target.fileno())


@cli.command()
@flag("node_ip", help="Address of this host; defaults to that of its default route.")
@flag("port_offset", default=0, help="Add N to every port.")
@etcd.options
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

    This host replaces the one that created FILE. The other hosts must join again. With --store-endpoints, the objects
    are written to an etcd cluster, regardless of where they were stored before.
    """
    files = etcd.pop_tls_files(requested)
    layout = context.layout
    with exclusive(layout):
        if layout.settings.exists():
            raise LabError(
                f"there is a cluster in {layout.state_dir}, which a backup does not replace: choose another "
                "--state-dir, or copy the volumes and backups that you need out of it, and run 'ctl down --purge'"
            )
        with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX, dir=layout.state_dir) as scratch:
            metadata = unpack(file, Path(scratch))
            settings = settings_of(metadata, node_ip or node_address(), port_offset)
            settings = check(replace(settings, store=store or "", store_prefix=requested["store_prefix"] or ""))
            try:
                _populate_state_dir(LocalCluster(layout, settings), Path(scratch), files)
            except BaseException:
                for path in (layout.pki, layout.state_dir / "store"):
                    shutil.rmtree(path, ignore_errors=True)
                raise
    cli.echo(f"restored the cluster as of {metadata['made']}: 'ctl up' starts it, with the node {settings.node_name}")


def unpack(file: Path, scratch: Path) -> dict[str, Any]:
    """Unpack a backup into an empty directory, and return its metadata. Raises LabError."""
    try:
        with tarfile.open(file, "r:") as archive:
            archive.extractall(scratch, filter="data")
        metadata: dict[str, Any] = json.loads((scratch / METADATA).read_text())
        format_number = int(metadata["format"])
    except FileNotFoundError as err:
        if not file.exists():
            raise LabError(f"there is no file {file}") from err
        raise LabError(f"{file} is not a backup: 'ctl backup create' creates one") from err
    except (tarfile.TarError, ValueError, KeyError, TypeError) as err:
        hint = "'ctl store snapshot restore' reads store snapshots"
        raise LabError(
            f"{file} is not a backup, or is damaged ({err}): 'ctl backup create' creates one; {hint}"
        ) from err
    except OSError as err:
        raise LabError(f"cannot read {file}: {err.strerror or err}") from err
    if missing := [name for name in (f"{KEYS}ca.crt", f"{KEYS}ca.key", STORE) if not (scratch / name).is_file()]:
        raise LabError(f"{file} is a damaged backup, without {' and '.join(missing)}: use another")
    if format_number > FORMAT:
        raise LabError(
            f"{file} was created by knarr {metadata.get('version')}, which is newer than this one: install that version"
        )
    return metadata


def settings_of(metadata: Mapping[str, Any], node_ip: str, port_offset: int) -> Settings:
    """The settings of the restored cluster on this host. Pure. Raises LabError."""
    try:
        saved = settings_for(BACKUPS, metadata["settings"])
        settings = Settings(**saved, node_ip=node_ip, port_offset=port_offset, restored=True, members="-")
        return check(replace(settings, members=f"{settings.node_name}={settings.store_peer}"))
    except (KeyError, TypeError, AttributeError) as err:
        raise LabError(f"the backup's settings cannot be read ({err})") from err


def _populate_state_dir(cluster: LocalCluster, scratch: Path, files: etcd.Files) -> None:
    """Populate the state directory. Settings come last, as they mark that a cluster exists. Raises LabError."""
    from raftstore.errors import StorageError

    layout, settings = cluster.layout, cluster.settings
    try:
        layout.pki.mkdir(mode=0o700)
        for path in (scratch / KEYS).iterdir():
            write_private(layout.pki / path.name, path.read_bytes())
        ensure_pki(layout.pki, settings)
        if settings.store:
            _fill_etcd(cluster, scratch, files)
        else:
            initialize_store(scratch / STORE, layout.state_dir / "store", settings)
        write_settings(layout, settings)
    except StorageError as err:
        raise LabError(f"the backup's copy of the store cannot be used: {err}") from err
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err


def initialize_store(snapshot: Path, data_dir: Path, settings: Settings) -> None:
    """Create the files of a store whose only member is on this host. Raises StorageError, OSError."""
    from raftstore.config import Config
    from raftstore.snapshot import restore as begin

    member = Config(
        data_dir=data_dir,
        name=settings.node_name,
        initial_cluster=settings.members,
        initial_advertise_peer_urls=(settings.store_peer,),
        initial_cluster_token=os.urandom(8).hex(),  # so that members of an earlier restore do not mistake it for theirs
    )
    begin(snapshot, member)


def _fill_etcd(cluster: LocalCluster, scratch: Path, files: etcd.Files) -> None:
    """Write the backup's objects to an etcd that has none. Raises LabError, StorageError."""
    from ctl.local.external_etcd.ownership import check as check_etcd
    from ctl.local.external_etcd.transfer import is_copied, write_objects
    from raftstore.snapshot import pairs

    etcd.install_tls_files(cluster.layout.pki, cluster.settings, files)
    check_etcd(cluster, is_new=True)
    (scratch / "database").mkdir()
    objects = [(pair.key, pair.value) for pair in pairs(scratch / STORE, scratch / "database") if is_copied(pair)]
    asyncio.run(write_objects(cluster, objects))


backup = cli.Group(
    "Save a whole cluster to a file, and restore a new one from it.",
    {command.name: command for command in (create, restore)},
)
