"""Parse ``RUN --mount``, and describe the resulting mounts for the runner.

Source: the Dockerfile reference, "RUN --mount".

This module is pure (it does no I/O).
"""

import csv
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from knarr.cri_runtime.images.oci.digest import Digest
from knarr.formats.units import parse_size

KINDS = ("bind", "cache", "tmpfs", "secret", "ssh")
_SHARING = ("shared", "private", "locked")
_COMMON = {"type", "target", "dst", "destination", "source", "src", "id", "env", "ro", "readonly", "rw", "readwrite"}
"""The options that BuildKit accepts for every type of mount, even where they have no effect."""
_KEYS = {
    "bind": {"from"},
    "cache": {"from", "sharing", "mode", "uid", "gid"},
    "tmpfs": {"from", "size"},
    "secret": {"required", "mode", "uid", "gid"},
    "ssh": {"from", "required", "mode", "uid", "gid"},
}
_SWITCHES = ("ro", "readonly", "rw", "readwrite", "required")
_MODES = {"secret": 0o400, "ssh": 0o600}
AGENT_ID = "default"
AGENT_TARGET = "/run/buildkit/ssh_agent."


class MountError(ValueError):
    """A ``--mount`` is invalid."""


@dataclass(frozen=True)
class RunMount:
    """One ``--mount`` flag."""

    kind: str
    target: str = ""
    source: str = "/"
    from_: str = ""
    """The stage or image to mount from, or an empty string for the build context."""
    id: str = ""
    readonly: bool = False
    sharing: str = "shared"
    required: bool = False
    mode: int = 0o755
    uid: int = 0
    gid: int = 0
    size_bytes: int = 0
    """The size of a tmpfs mount, or 0 for the kernel's default."""
    env: str = ""
    """The name of the environment variable that receives the secret, if any."""

    @property
    def cache_id(self) -> str:
        """The directory name of a cache mount. Mounts with different owners have different directories."""
        owner = f"\0{self.uid}:{self.gid}" if self.uid or self.gid else ""
        return Digest.of(((self.id or self.target) + owner).encode()).hex[:32]


@dataclass(frozen=True)
class MountSource:
    """Describes the files to mount into the container for one ``RUN --mount`` flag."""

    target: str
    """The absolute mount path in the container."""
    host: Path | None = None
    """A file or directory of the host for a bind mount."""
    layers: tuple[Path, ...] = ()
    """The lower directories of an overlay mount, topmost first."""
    kept: Path | None = None
    """The directory that stores writes to the overlay. If None, writes are discarded after the command."""
    inside: str = ""
    """The subpath of the overlay to mount, with symlinks resolved."""
    readonly: bool = False
    content: bytes | None = None
    """The content of a file to create and mount."""
    mode: int = 0o400
    owner: tuple[int, int] = (0, 0)
    tmpfs_bytes: int | None = None
    """The size of a tmpfs mount (0 for the kernel's default), or None for other mount types."""


def parse_mounts(texts: Sequence[str], expand: Callable[[str], str] = str) -> tuple[RunMount, ...]:
    """Parse the ``--mount`` flags of a RUN instruction, and give SSH mounts their default targets.

    ``expand`` substitutes variables in option values. Raises MountError, or any error from ``expand``.
    """
    mounts = [parse_mount(text, expand) for text in texts]
    agents = [mount for mount in mounts if mount.kind == "ssh"]
    targets = {id(mount): f"{AGENT_TARGET}{number}" for number, mount in enumerate(agents)}
    return tuple(replace(mount, target=mount.target or targets.get(id(mount), "")) for mount in mounts)


def source_of(text: str) -> str:
    """Return the ``from`` option of a ``--mount`` flag, or an empty string if it is absent. Raises MountError."""
    name = _fields(text).get("from") or ""
    if "$" in name:
        raise MountError(
            f"--mount: from={name} does not support variables: define a stage with FROM {name} AS name, and use that"
        )
    return name


def parse_mount(text: str, expand: Callable[[str], str] = str) -> RunMount:
    """Parse ``type=cache,target=/root/.cache``. Raises as :func:`parse_mounts`."""
    fields = {}
    for key, value in _fields(text).items():
        if value is None and key not in _SWITCHES:
            raise MountError(f'--mount takes name=value pairs, not "{key}"')
        fields[key] = "true" if value is None else expand(value)
    kind = fields.get("type", "bind").lower()
    if kind not in KINDS:
        raise MountError(f"--mount: type must be one of {', '.join(KINDS)}, not {kind}")
    unknown = set(fields) - _COMMON - _KEYS[kind]
    if unknown:
        supported = ", ".join(sorted({"target", "source", "id", "readonly", *_KEYS[kind]}))
        raise MountError(f"--mount=type={kind} does not support {min(unknown)}; use {supported}")
    target = _first(fields, "target", "dst", "destination")
    identity = fields.get("id", "")
    if kind == "secret":
        identity = identity or _first(fields, "source", "src") or target.rpartition("/")[2]
        target = target or ("" if "env" in fields else f"/run/secrets/{identity.rpartition('/')[2]}")
    if kind == "ssh":
        identity = identity or AGENT_ID
    if kind not in ("secret", "ssh"):
        target = target or "."
    if kind == "secret" and not identity:
        raise MountError("--mount=type=secret needs a target or an id")
    sharing = fields.get("sharing", "shared").lower()
    if sharing not in _SHARING:
        raise MountError(f"--mount: sharing must be one of {', '.join(_SHARING)}, not {sharing}")
    return RunMount(
        kind,
        target,
        _first(fields, "source", "src") or "/",
        fields.get("from", ""),
        identity,
        _readonly(kind, fields),
        sharing,
        _flag(fields, "required"),
        _number(fields, "mode", 8, _MODES.get(kind, 0o755)),
        _number(fields, "uid", 10, 0),
        _number(fields, "gid", 10, 0),
        _size(fields.get("size", "")),
        fields.get("env", ""),
    )


def _fields(text: str) -> dict[str, str | None]:
    """Split a mount, which is a line of CSV, into its options. An option without ``=`` has the value None."""
    try:
        parts = next(csv.reader([text]))
    except csv.Error as err:
        raise MountError(f"--mount: {err}") from err
    fields: dict[str, str | None] = {}
    for part in parts:
        key, equals, value = part.partition("=")
        fields[key.strip().lower()] = value if equals else None
    return fields


def _first(fields: dict[str, str], *names: str) -> str:
    return next((fields[name] for name in names if name in fields), "")


def _flag(fields: dict[str, str], name: str) -> bool:
    if not (text := fields.get(name)):
        return False
    if text.lower() not in ("1", "t", "true", "0", "f", "false"):
        raise MountError(f"--mount: {name} must be true or false, not {text}")
    return text.lower() in ("1", "t", "true")


def _readonly(kind: str, fields: dict[str, str]) -> bool:
    is_readonly = kind == "bind"
    for name in fields:  # the last option wins
        if name in ("ro", "readonly"):
            is_readonly = _flag(fields, name)
        elif name in ("rw", "readwrite"):
            is_readonly = not _flag(fields, name)
    return is_readonly


def _number(fields: dict[str, str], name: str, base: int, default: int) -> int:
    with suppress(ValueError):
        number = int(fields[name], base) if name in fields else default
        if 0 <= number < 1 << 31:
            return number
    raise MountError(f"--mount: {name} must be a number, not {fields[name]}")


def _size(text: str) -> int:
    try:
        return parse_size(text or "0")
    except ValueError:
        raise MountError(f"--mount: size must be bytes or a size such as 64m, not {text}") from None
