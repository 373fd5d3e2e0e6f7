"""The annotation that lets the runtime give the same user ID mapping to containers that share a volume.

The Docker engine, the kubelet and ``ctl`` write the annotation, and ``cri_runtime/pod/keep_id`` reads it. It matters
only on a rootless node with subordinate IDs.
"""

import json
import stat
from collections.abc import Mapping, Sequence, Set
from dataclasses import asdict, dataclass, field
from pathlib import Path

from knarr.storage.stored_records import from_stored

ANNOTATION = "dev.knarr/id-sharing"
"""The container annotation that describes shared volumes, as a JSON-encoded :class:`Sharing`."""
WARNINGS = "id_warnings"
"""The key under which a verbose ContainerStatus reports warnings about the ID mapping, as a JSON list."""


@dataclass(frozen=True)
class SharedVolume:
    """A volume that other containers may also mount."""

    name: str
    path: str
    is_readonly: bool = False
    is_owned: bool = False
    """Whether knarr created the directory. Only then may the runtime change the ownership of its files."""
    target: str = ""
    """The path at which the container mounts the volume, or "" if it mounts only subpaths."""


@dataclass(frozen=True)
class Member:
    """A container of a pod or Compose project, with the settings that determine which ID mapping it needs."""

    name: str
    image: str = ""
    user: str = ""
    """The container's user as ``USER[:GROUP]``. If the user is empty, the image's default applies."""
    request: str | None = None
    """The ID mapping that the container explicitly requests, as ``[UID]:[GID]``, or None."""
    bind_user: str = ""
    """The user that accesses the container's bind mounts, if it differs from ``user``."""
    sources: Sequence[tuple[str, bool]] | None = ()
    """The host path and read-only flag of each bind mount.

    This is None if the client already knows that a mount needs its owner's permissions (see :func:`needs_owner`).
    """
    needs_capabilities: bool = False
    is_adjacent: bool = False
    """Whether this container shares a volume with the annotated container, and may run at the same time."""


@dataclass(frozen=True)
class Sharing:
    """A container's shared volumes, and the other containers in its pod or Compose project."""

    volumes: Sequence[SharedVolume] = field(default_factory=list)
    peers: Sequence[Member] = field(default_factory=list)

    def encode(self) -> str:
        """Serialize this object as JSON for the container annotation."""
        return json.dumps(asdict(self))


def decode(text: str) -> Sharing:
    """Parse the value of ANNOTATION, which may be empty. Raises ValueError."""
    try:
        row = json.loads(text or "{}")
        volumes = [from_stored(SharedVolume, volume) for volume in row.get("volumes", ())]
        peers = [from_stored(Member, peer) for peer in row.get("peers", ())]
    except (TypeError, AttributeError) as err:
        raise ValueError(str(err)) from None
    texts = [text for volume in volumes for text in (volume.name, volume.path, volume.target)]
    texts += [text for peer in peers for text in (peer.name, peer.image, peer.user, peer.bind_user, peer.request or "")]
    if not all(isinstance(text, str) for text in texts):
        raise ValueError("a name, path, image or user is not a string")
    return Sharing(volumes, peers)


def connected(volumes: Set[str], members: Mapping[str, Set[str]]) -> set[str]:
    """Return the containers that are linked to ``volumes``, directly or through a chain of shared volumes."""
    reached: set[str] = set()
    volumes = set(volumes)
    while added := {name for name, own in members.items() if name not in reached and own & volumes}:
        reached |= added
        volumes.update(*(members[name] for name in added))
    return reached


def record_path(volume: Path) -> Path:
    """Return the file in which the runtime records a volume's ID mapping. The volume's creator must remove it."""
    return volume.with_name(f"{volume.name}.owners")


def needs_owner(source: Path, is_readonly: bool, host_user: int) -> bool:
    """Return whether a container needs the host user's permissions to use a bind mount.

    It does if that user owns the source, and the mount is writable or the source is not world-readable. ``host_user``
    is the user's ID as this process sees it.
    """
    try:
        info = source.stat()
    except FileNotFoundError:  # it is created at the start
        return not is_readonly
    except OSError, ValueError:
        return False
    is_plain = stat.S_ISDIR(info.st_mode) or stat.S_ISREG(info.st_mode)
    is_public = is_readonly and bool(info.st_mode & stat.S_IROTH)
    return info.st_uid == host_user and is_plain and not is_public


def needs_capabilities(is_privileged: bool, added: Sequence[str]) -> bool:
    """Return whether a container requests network or mount privileges, which a keep-id user namespace would remove."""
    names = {name.upper().removeprefix("CAP_") for name in added}
    return is_privileged or not names.isdisjoint({"ALL", "NET_ADMIN", "NET_RAW", "SYS_ADMIN"})
