"""Decide which of a rootless container's users and groups is mapped to the host user.

The first rule that applies wins:

1. An explicitly requested mapping is used.
2. A non-root user is mapped if the container has a bind mount that only the host user can use.
3. There is no mapping if the container needs capabilities that would not work with a mapping.
4. A container that shares a volume with a running container gets the same mapping.
5. If another container in the pod or Compose project requires a mapping, that mapping is used.
6. If one of the container's volumes was last used with a mapping, that mapping is used.
7. Otherwise there is no mapping.

Without the runtime's ``--keep-id`` flag, only rule 1 applies. A root container with a bind mount as in rule 2 adopts
another mapping only if its pod or project requires a mapping, because its new files would no longer belong to the host
user. This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from dataclasses import dataclass

Ids = tuple[int, int]
UNMAPPED: Ids = (0, 0)


@dataclass(frozen=True)
class Needs:
    """A single container's requirements for its user ID mapping."""

    user: Ids
    """The UID and GID with which the container accesses its bind mounts."""
    requested: Ids | None = None
    has_own_files: bool = False
    """Whether the container has a bind mount that only the host user can use."""
    needs_capabilities: bool = False

    @property
    def bind_ids(self) -> Ids | None:
        """The UID and GID to map to the host user so that the bind mounts work, or None if no mapping is needed."""
        return self.user if self.has_own_files and self.user[0] else None

    def required(self, is_enabled: bool) -> Ids | None:
        """Return the ID mapping that the container must have, or None if it can adopt another container's mapping.

        ``is_enabled`` is the runtime's ``--keep-id`` setting.
        """
        if self.requested is not None:
            return self.requested
        if not is_enabled:
            return UNMAPPED
        if self.bind_ids:
            return self.bind_ids
        return UNMAPPED if self.needs_capabilities else None


def choose(own: Needs, peers: Sequence[Ids], running: Sequence[Ids], recorded: Sequence[Ids], is_enabled: bool) -> Ids:
    """Choose the container UID and GID to map to the host user.

    ``peers`` lists the mappings that other containers in the pod or Compose project require. ``running`` lists the
    mappings of running containers that share a volume. ``recorded`` lists the mappings with which the volumes were last
    used.
    """
    required = own.required(is_enabled)
    if own.requested is not None or required == UNMAPPED:
        return required or UNMAPPED
    peers = [ids for ids in peers if ids != UNMAPPED]
    if required is not None:
        return _with_common_group(required, peers, running)
    if own.has_own_files and not peers:
        return UNMAPPED
    candidates = running or peers or recorded or [UNMAPPED]
    return max(candidates, key=lambda ids: (ids[0] == own.user[0] != 0, ids))


def _with_common_group(required: Ids, peers: Sequence[Ids], running: Sequence[Ids]) -> Ids:
    """Pick a mapping with the required UID, and a GID that related containers can agree on.

    The GID is negotiable because bind mounts need only the right UID.
    """
    in_use = [ids for ids in running if ids[0] == required[0]]
    planned = [ids for ids in peers if ids[0] == required[0]]
    return max(in_use or [required, *planned])


def describe(ids: Ids) -> str:
    """Format a mapped user for a message, as "root" or "UID:GID"."""
    return "root" if ids == UNMAPPED else f"{ids[0]}:{ids[1]}"


def conflict_warning(shared: str, own: Ids, other_name: str, other: Ids) -> str:
    """Format the warning that two containers with different user ID mappings share a volume."""
    mapped = max(own, other)
    return (
        f"With keep-id, this container maps {describe(own)} to you, but {other_name} maps {describe(other)}. "
        f"While both run, they see different owners in {shared}. Stop both and start them together, "
        f"or give both the same user or the user namespace keep-id:uid={mapped[0]},gid={mapped[1]}."
    )
