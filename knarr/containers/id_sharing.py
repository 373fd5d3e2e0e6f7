"""What a client tells the runtime so that containers with a common volume get one mapping of IDs.

The engine, the kubelet and ``ctl`` write it, and ``cri_runtime/pod/keep_id`` reads it. It matters only on a rootless
node with subordinate IDs. Pure, except for :func:`needs_owner`.
"""

import json
import stat
from collections.abc import Mapping, Sequence, Set
from dataclasses import asdict, dataclass, field
from pathlib import Path

from knarr.storage.stored_records import from_stored

ANNOTATION = "dev.knarr/id-sharing"
"""Container annotation: a :class:`Sharing` as JSON."""
WARNINGS = "id_warnings"
"""The key in the ``info`` of a verbose ContainerStatus that has the warnings about the mapping, as a JSON list."""


@dataclass(frozen=True)
class SharedVolume:
    """A volume that other containers may also mount."""

    name: str
    path: str
    is_readonly: bool = False
    is_owned: bool = False
    """Whether knarr has created the directory. Only then may the runtime change the owners in it."""


@dataclass(frozen=True)
class Member:
    """The facts that decide which mapping a container of a pod or a Compose project requires."""

    name: str
    image: str = ""
    user: str = ""
    """``USER[:GROUP]``; an empty user is the image's."""
    request: str | None = None
    """``[UID]:[GID]`` if it requests a mapping."""
    bind_user: str = ""
    """The user that works in its bind mounts, if that is not ``user``."""
    sources: Sequence[tuple[str, bool]] | None = ()
    """The host path of each bind mount, and whether it is read-only. None if the client knows that one needs its
    owner."""
    needs_capabilities: bool = False
    is_adjacent: bool = False
    """Whether it has a volume in common with the annotated container, and may run at the same time."""


@dataclass(frozen=True)
class Sharing:
    """The volumes of a container, and the other members of its pod or project."""

    volumes: Sequence[SharedVolume] = field(default_factory=list)
    peers: Sequence[Member] = field(default_factory=list)

    def encode(self) -> str:
        """The value of ANNOTATION."""
        return json.dumps(asdict(self))


def decode(text: str) -> Sharing:
    """Parse the value of ANNOTATION, which may be empty. Raises ValueError."""
    try:
        row = json.loads(text or "{}")
        volumes = [from_stored(SharedVolume, volume) for volume in row.get("volumes", ())]
        peers = [from_stored(Member, peer) for peer in row.get("peers", ())]
    except (TypeError, AttributeError) as err:
        raise ValueError(str(err)) from None
    texts = [text for volume in volumes for text in (volume.name, volume.path)]
    texts += [text for peer in peers for text in (peer.name, peer.image, peer.user, peer.bind_user, peer.request or "")]
    if not all(isinstance(text, str) for text in texts):
        raise ValueError("a name, path, image or user is not a string")
    return Sharing(volumes, peers)


def connected(volumes: Set[str], members: Mapping[str, Set[str]]) -> set[str]:
    """The members that have one of ``volumes``, or that share a volume with such a member, and so on."""
    reached: set[str] = set()
    volumes = set(volumes)
    while added := {name for name, own in members.items() if name not in reached and own & volumes}:
        reached |= added
        volumes.update(*(members[name] for name in added))
    return reached


def record_path(volume: Path) -> Path:
    """The file in which the runtime records the mapping of a volume. The volume's creator removes it."""
    return volume.with_name(f"{volume.name}.owners")


def needs_owner(source: Path, is_readonly: bool, host_user: int) -> bool:
    """Whether the source of a bind mount is the host user's, and is mounted for writing or is private.

    ``host_user`` is that user's ID as this process sees it.
    """
    try:
        info = source.stat()
    except FileNotFoundError:  # it is created at the start
        return not is_readonly
    except (OSError, ValueError):
        return False
    is_plain = stat.S_ISDIR(info.st_mode) or stat.S_ISREG(info.st_mode)
    is_public = is_readonly and bool(info.st_mode & stat.S_IROTH)
    return info.st_uid == host_user and is_plain and not is_public


def needs_capabilities(is_privileged: bool, added: Sequence[str]) -> bool:
    """Whether a container requests privileges over the network or mounts, which it would lose with keep-id."""
    names = {name.upper().removeprefix("CAP_") for name in added}
    return is_privileged or not names.isdisjoint({"ALL", "NET_ADMIN", "NET_RAW", "SYS_ADMIN"})
