"""Decides which user and group a container maps to the host user. Pure.

A container either requires a mapping or follows others. The first row that applies wins:

==========================================================  ==========================================
the container                                               its mapping
==========================================================  ==========================================
requests one                                                that one
has a non-root user and a bind mount that needs its owner   that user
needs capabilities that have no effect with keep-id         none
shares a volume with a running container                    that container's
is in a pod or project of which a member requires one       that member's
has a volume that was last used with one                    that one
any other                                                   none
==========================================================  ==========================================

Only the first row applies without the daemon's ``--keep-id``. Root with such a bind mount follows only if a member of
its pod or project requires a mapping, because the files that it creates there would no longer be the host user's.
"""

from collections.abc import Sequence
from dataclasses import dataclass

Ids = tuple[int, int]
UNMAPPED: Ids = (0, 0)


@dataclass(frozen=True)
class Needs:
    """What one container needs, regardless of others."""

    user: Ids
    """The user and group that work in its bind mounts."""
    requested: Ids | None = None
    has_own_files: bool = False
    """Whether it has a bind mount that only the host user can use."""
    needs_capabilities: bool = False

    @property
    def bind_ids(self) -> Ids | None:
        """The mapping that its bind mounts need; None if they work without one."""
        return self.user if self.has_own_files and self.user[0] else None

    def required(self, is_enabled: bool) -> Ids | None:
        """The mapping that it must have; None if it can follow others. ``is_enabled``: the daemon's ``--keep-id``."""
        if self.requested is not None:
            return self.requested
        if not is_enabled:
            return UNMAPPED
        if self.bind_ids:
            return self.bind_ids
        return UNMAPPED if self.needs_capabilities else None


def choose(own: Needs, peers: Sequence[Ids], running: Sequence[Ids], recorded: Sequence[Ids], is_enabled: bool) -> Ids:
    """The mapping of a container.

    ``peers`` are the mappings that other members of its pod or project require, ``running`` those of the containers
    that are using its volumes, and ``recorded`` those of the volumes themselves.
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
    """Bind mounts need only the right user, so containers that differ only in their group agree on one."""
    in_use = [ids for ids in running if ids[0] == required[0]]
    planned = [ids for ids in peers if ids[0] == required[0]]
    return max(in_use or [required, *planned])


def describe(ids: Ids) -> str:
    """A mapping, for a message."""
    return "root" if ids == UNMAPPED else f"{ids[0]}:{ids[1]}"


def conflict_warning(shared: str, own: Ids, other_name: str, other: Ids) -> str:
    """The warning for two containers with different mappings. ``shared`` names the volume."""
    mapped = max(own, other)
    return (
        f"With keep-id, this container maps {describe(own)} to you, but {other_name} maps {describe(other)}. "
        f"While both run, they see different owners in {shared}. Stop both and start them together, "
        f"or give both the same user or the user namespace keep-id:uid={mapped[0]},gid={mapped[1]}."
    )
