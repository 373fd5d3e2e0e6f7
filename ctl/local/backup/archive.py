"""Reads and writes the backup file, a tar archive of ``backup.json`` (metadata), ``pki/`` and a ``store`` snapshot.

A backup is untrusted input. Only regular files with these names are read, and owners and modes are ignored.
"""

import json
import os
import re
import shutil
import tarfile
import time
from collections.abc import Mapping
from dataclasses import asdict, replace
from importlib.metadata import version
from itertools import chain
from pathlib import Path
from typing import Any, get_type_hints

from knarr.control.api.formats.times import format_seconds
from knarr.ctl.local.membership.join_bundle import CA_FILES, read_files
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError, NotWritable
from knarr.ctl.local.state.options import BACKUPS
from knarr.ctl.local.state.resolution import check
from knarr.ctl.local.state.setting_fields import settings_for
from knarr.ctl.local.state.settings import Settings
from knarr.trees.entry import Entry
from knarr.trees.keep import Keep
from knarr.trees.pack import pack as pack_entries
from knarr.trees.read import Reader

FORMAT = 2
"""The newest backup format, used only for clusters that run kube-apiserver. Other clusters still write format 1."""
METADATA = "backup.json"
KEYS = "pki/"
STORE = "store"
_MEMBER = re.compile(rf"{re.escape(METADATA)}|{STORE}|{KEYS}\w[\w.-]{{0,99}}", re.ASCII)


def pack(file: Path, cluster: LocalCluster, snapshot: Path) -> None:
    """Write a backup with the store's ``snapshot``. Raises OSError."""
    metadata = {
        "format": FORMAT if cluster.settings.control_plane.is_upstream else 1,
        "version": version("knarr"),
        "made": format_seconds(int(time.time())),
        "settings": settings_for(BACKUPS, asdict(cluster.settings)),
    }
    parts = {METADATA: json.dumps(metadata, indent=2).encode()}
    parts |= {KEYS + name: content for name, content in read_files(cluster.layout, CA_FILES).items()}
    entries = [Entry(name, mode=0o600, size=len(content), content=[content]) for name, content in parts.items()]
    store = Reader(Keep()).read_tree(snapshot, STORE)
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as target:
        target.writelines(pack_entries(chain(entries, store)))
        target.flush()
        os.fsync(target.fileno())


def unpack(file: Path, scratch: Path) -> dict[str, Any]:
    """Unpack a backup into an empty directory, and return its metadata. Raises LocalClusterError."""
    try:
        source = file.open("rb")
    except FileNotFoundError as err:
        raise LocalClusterError(f"there is no file {file}") from err
    except OSError as err:
        raise LocalClusterError(f"cannot read {file}: {err.strerror or err}") from err
    with source:
        try:
            archive = tarfile.TarFile(fileobj=source)
            members = archive.getmembers()
        except (tarfile.TarError, ValueError, OverflowError) as err:  # tarfile raises these for a corrupt header
            raise _damaged(file, err) from err
        except OSError as err:
            raise LocalClusterError(f"cannot read {file}: {err.strerror or err}") from err
        try:
            (scratch / KEYS).mkdir(mode=0o700)
            for member in members:
                _extract(archive, member, scratch)
        except tarfile.TarError as err:
            raise _damaged(file, err) from err
        except OSError as err:
            raise NotWritable(scratch.parent, err) from err
    metadata = _read_metadata(file, scratch / METADATA)
    if missing := [name for name in (f"{KEYS}ca.crt", f"{KEYS}ca.key", STORE) if not (scratch / name).is_file()]:
        raise LocalClusterError(f"{file} is a damaged backup, without {' and '.join(missing)}: use another")
    return metadata


def _extract(archive: tarfile.TarFile, member: tarfile.TarInfo, scratch: Path) -> None:
    """Extract one archive member, ignoring names that are not part of the backup format. Raises TarError, OSError."""
    name = member.name.removeprefix("./")
    if name.startswith("/") or ".." in name.split("/"):
        raise tarfile.ExtractError(f"{member.name!r} is outside the archive")
    if not _MEMBER.fullmatch(name):
        return
    if not member.isreg() or member.issparse() or (content := archive.extractfile(member)) is None:
        raise tarfile.ExtractError(f"{name} is not a regular file")
    with os.fdopen(os.open(scratch / name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as target:
        shutil.copyfileobj(content, target)


def _read_metadata(file: Path, path: Path) -> dict[str, Any]:
    if not path.exists():
        raise LocalClusterError(f"{file} is not a backup: 'ctl backup create' creates one")
    try:
        metadata = json.loads(path.read_bytes())
    except (ValueError, RecursionError) as err:
        raise _damaged(file, err) from err
    if not isinstance(metadata, dict) or not isinstance(metadata.get("format"), int):
        raise _damaged(file, f"{METADATA} has no format number")
    if metadata["format"] > FORMAT:
        raise LocalClusterError(
            f"{file} was created by knarr {metadata.get('version')}, which is newer than this one: install that version"
        )
    return metadata


def _damaged(file: Path, cause: Exception | str) -> LocalClusterError:
    hint = "'ctl store snapshot restore' reads store snapshots"
    return LocalClusterError(
        f"{file} is not a backup, or is damaged ({cause}): 'ctl backup create' creates one; {hint}"
    )


def saved_settings(metadata: Mapping[str, Any]) -> dict[str, Any]:
    """The settings in a backup's metadata, by name. Raises LocalClusterError."""
    stored = metadata.get("settings")
    if not isinstance(stored, dict) or "node_name" not in stored:
        raise LocalClusterError("the backup's settings cannot be read (node_name is missing)")
    saved = settings_for(BACKUPS, stored)
    types = get_type_hints(Settings)
    for name, value in saved.items():
        if not isinstance(value, int | float if types[name] is float else types[name]):
            raise LocalClusterError(f"the backup's settings cannot be read ({name} is {value!r})")
    return saved


def settings_of(metadata: Mapping[str, Any], node_ip: str, port_offset: int) -> Settings:
    """The settings of the restored cluster on this host. Raises LocalClusterError."""
    settings = Settings(**saved_settings(metadata), node_ip=node_ip, port_offset=port_offset, restored=True)
    # The store needs an address that other hosts reach only if control planes can join.
    if settings.rest and not settings.control_plane.is_upstream:
        settings = replace(settings, members=f"{settings.node_name}=https://{settings.at(node_ip, 'store-peer')}")
    return check(settings)
