"""Parse and validate the mounts in a request to create a container."""

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from knarr.cri_runtime.engine.errors import BadRequest, NotFound, Unsupported
from knarr.cri_runtime.engine.model.docker_types import (
    BindOptions,
    Config,
    DriverConfig,
    HostConfig,
    MountSpec,
    TmpfsOptions,
    VolumeOptions,
)
from knarr.cri_runtime.engine.model.record import Container, Mount
from knarr.cri_runtime.engine.model.settings import SHM_BYTES, clean_path
from knarr.formats.go_json import zero_value

ENGINE_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")
"""Bind mount sources that are redirected to the engine's actual socket, as in Docker Desktop."""
PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
MODE_GROUPS = (("ro", "rw"), ("z", "Z"), ("nocopy",), ("cached", "delegated", "consistent"), PROPAGATIONS)
"""The options of ``--volume``, in groups of mutually exclusive options."""
TMPFS_VALUES = ("size", "mode", "uid", "gid", "nr_inodes", "nr_blocks")
TMPFS_FLAGS = (
    *("rw", "ro", "exec", "noexec", "suid", "nosuid", "dev", "nodev", "sync", "async", "private", "rprivate"),
    *("atime", "noatime", "diratime", "nodiratime", "relatime", "norelatime", "strictatime", "nostrictatime"),
    "defaults",
)
VOLUME_MODE = "z"
"""The default mode that ``docker inspect`` shows for volume mounts. In Docker, "z" requests SELinux relabeling."""


@dataclass(frozen=True)
class MountRequest:
    """A mount, with the settings for creating its volume if necessary. A volume without a name is anonymous."""

    mount: Mount
    labels: dict[str, str] = field(default_factory=dict)
    options: dict[str, str] = field(default_factory=dict)


def requested_mounts(config: Config, host: HostConfig, find: Callable[[str], Container]) -> list[MountRequest]:
    """The mounts of a new container. Raises BadRequest, NotFound, Unsupported."""
    explicit = [MountRequest(parse_bind(text)) for text in host["Binds"] or ()]
    explicit += [_parse_mount(mount) for mount in host["Mounts"] or ()]
    explicit += [MountRequest(_tmpfs(target, options)) for target, options in (host["Tmpfs"] or {}).items()]
    by_target: dict[str, MountRequest] = {}
    for candidate in explicit:
        if by_target.setdefault(candidate.mount.target, candidate) is not candidate:
            raise BadRequest(f"Duplicate mount point: {candidate.mount.target}")
    for mount in _volumes_from(host["VolumesFrom"] or [], find):
        by_target.setdefault(mount.target, MountRequest(mount))
    for path in sorted(config["Volumes"] or ()):
        target = _target(f"/{path}")  # an image's VOLUME may be relative
        by_target.setdefault(target, MountRequest(Mount("volume", target)))
    if any(request.mount.kind == "volume" for request in by_target.values()):
        _check_driver(host["VolumeDriver"])
    return list(by_target.values())


def _volumes_from(texts: list[str], find: Callable[[str], Container]) -> Iterator[Mount]:
    for text in texts:
        name, _, mode = text.partition(":")
        if not set(filter(None, mode.split(","))) <= {"ro", "rw", "z", "Z"}:
            raise BadRequest(f"invalid mode: {mode}")
        for mount in find(name).mounts:
            if mount.kind != "tmpfs":
                yield replace(mount, readonly=mount.readonly or "ro" in mode.split(","), options="", nocopy=True)


def parse_bind(text: str) -> Mount:
    """Parse ``[SOURCE:]TARGET[:MODES]``. SOURCE is a host path or a volume name. Raises BadRequest."""
    parts = text.split(":")
    if len(parts) > 3 or not all(parts[:2]):
        raise BadRequest(f"invalid volume specification: '{text}'")
    source, target, options = ["", *parts, ""] if len(parts) == 1 else [*parts, ""][:3]
    modes = options.split(",") if options else []
    groups = [group for mode in modes for group in MODE_GROUPS if mode in group]
    if len(set(groups)) < len(modes) or (source.startswith("/") and "nocopy" in modes):
        raise BadRequest(f"invalid mode: {options}")
    mount = Mount("volume", _target(target, f"invalid volume specification: '{text}': "), "", "ro" in modes)
    if not source.startswith("/"):
        if PROPAGATIONS in groups:
            raise BadRequest(f"invalid volume specification: '{text}': only a bind mount takes a propagation mode")
        options = options or VOLUME_MODE
        return replace(mount, name=source, options=options, nocopy="nocopy" in modes, is_kept=bool(source))
    propagation = next((mode for mode in modes if mode in PROPAGATIONS), "rprivate")
    return replace(mount, kind="bind", source=os.path.normpath(source), options=options, propagation=propagation)


def _parse_mount(spec: MountSpec) -> MountRequest:
    kind = spec["Type"]
    source = spec["Source"]
    readonly = spec["ReadOnly"]
    invalid = f'invalid mount config for type "{kind}": '
    if kind in ("image", "cluster", "npipe"):
        raise Unsupported(f"{invalid}use bind, volume or tmpfs")
    if kind not in ("bind", "volume", "tmpfs"):
        raise BadRequest(f"{invalid}mount type unknown")
    if not spec["Target"]:
        raise BadRequest(f"{invalid}field Target must not be empty")
    for other in {"bind", "volume", "tmpfs"} - {kind}:
        if spec.get(name := f"{other.title()}Options") is not None:
            raise BadRequest(f"{invalid}field {name} must not be specified")
    target = _target(spec["Target"], invalid)
    if kind == "tmpfs":
        if source:
            raise BadRequest(f"{invalid}field Source must not be specified")
        tmpfs = spec["TmpfsOptions"] or zero_value(TmpfsOptions)
        words = ["=".join(pair or ()) for pair in tmpfs["Options"] or ()]
        if readonly:
            words.append("ro")
        words += [f"size={tmpfs['SizeBytes']}"] if tmpfs["SizeBytes"] else []
        words += [f"mode={tmpfs['Mode']:o}"] if tmpfs["Mode"] else []
        return MountRequest(_tmpfs(target, ",".join(words)))
    if kind == "bind":
        bind = spec["BindOptions"] or zero_value(BindOptions)
        if (propagation := bind["Propagation"] or "rprivate") not in PROPAGATIONS:
            raise BadRequest(f"{invalid}invalid propagation mode: {propagation}")
        if bind["ReadOnlyNonRecursive"] and bind["ReadOnlyForceRecursive"]:
            raise BadRequest(f"{invalid}ReadOnlyNonRecursive and ReadOnlyForceRecursive conflict: set only one")
        if not source.startswith("/"):
            raise BadRequest(f"{invalid}invalid mount path: '{source}' mount path must be absolute")
        if not (bind["CreateMountpoint"] or is_engine_socket(source)):
            _check_bind_source(source, invalid)
        return MountRequest(Mount(kind, target, source, readonly, propagation=propagation))
    volume = spec["VolumeOptions"] or zero_value(VolumeOptions)
    driver = volume["DriverConfig"] or zero_value(DriverConfig)
    subpath = volume["Subpath"]
    _check_driver(driver["Name"])
    if readonly and not source:
        raise BadRequest(f"{invalid}must not set ReadOnly mode when using anonymous volumes")
    if subpath.startswith("/") or os.path.normpath(subpath).split("/")[0] == "..":
        raise BadRequest(f"{invalid}subpath must be a relative path within the volume")
    nocopy = bool(volume["NoCopy"])
    mount = Mount(kind, target, "", readonly, source, nocopy=nocopy, subpath=subpath, is_kept=bool(source))
    return MountRequest(replace(mount, options=VOLUME_MODE), volume["Labels"] or {}, driver["Options"] or {})


def _check_bind_source(source: str, context: str) -> None:
    try:
        Path(source).stat()
    except FileNotFoundError, NotADirectoryError, ValueError:
        raise BadRequest(f"{context}bind source path does not exist: {source}") from None
    except OSError as err:
        raise BadRequest(f"{context}cannot access the bind source path {source}: {err.strerror}") from None


def is_engine_socket(source: str) -> bool:
    """Return whether a bind mount's source is one of the standard paths of the Docker socket."""
    return clean_path(source) in ENGINE_SOCKETS  # Git Bash users write //var/run/docker.sock


def _check_driver(name: str) -> None:
    if name not in ("", "local"):
        raise NotFound(f'error looking up volume plugin {name}: plugin "{name}" not found')


def _tmpfs(target: str, options: str) -> Mount:
    words = [word for word in options.split(",") if word]
    for word in words:
        name, equals, value = word.partition("=")
        if name not in (TMPFS_VALUES if equals else TMPFS_FLAGS):
            known = ", ".join([*(f"{key}=" for key in TMPFS_VALUES), *TMPFS_FLAGS])
            raise BadRequest(f'Invalid tmpfs option "{word}": use {known}')
        if name in ("size", "mode", "uid", "gid", "nr_inodes", "nr_blocks") and not value[:1].isdigit():
            raise BadRequest(f'Invalid tmpfs option "{word}" for {target}: the value must be a number')
    return Mount("tmpfs", _target(target), readonly="ro" in words, options=options)


def _target(path: str, context: str = "") -> str:
    if not path.startswith("/"):
        raise BadRequest(f"{context}invalid mount path: '{path}' mount path must be absolute")
    if (target := clean_path(path)) == "/":
        raise BadRequest(f"{context}invalid specification: destination can't be '/'")
    return target


def with_shm(container: Container) -> list[Mount]:
    """Return a container's mounts, plus a tmpfs for /dev/shm if it needs a size other than the pod's default."""
    host = container.host
    mounts = container.mounts
    is_shared = host["IpcMode"] not in ("private", "none")
    if host["ShmSize"] == SHM_BYTES or is_shared or any(mount.target == "/dev/shm" for mount in mounts):
        return mounts
    return [*mounts, Mount("tmpfs", "/dev/shm", options=f"size={host['ShmSize']}")]
