"""The user namespace mapping for keep-id containers, which swaps one user ID and one group ID with root's.

See ``cri_runtime/pod/keep_id``. This module is pure (it does no I/O).
"""


class IdSwap:
    """Translates IDs between a container and its node, in either direction. ``IdSwap()`` changes nothing."""

    def __init__(self, uid: int = 0, gid: int = 0) -> None:
        self.uid, self.gid = uid, gid

    def __call__(self, uid: int, gid: int) -> tuple[int, int]:
        """Translate a user and group ID from the container to the node, or the reverse."""
        return _swap(uid, self.uid), _swap(gid, self.gid)


NO_SWAP = IdSwap()


def _swap(number: int, kept: int, other: int = 0) -> int:
    return {other: kept, kept: other}.get(number, number)


def swapped_map(parent_map: str, kept: int, other: int = 0) -> str:
    """Return a uid_map or gid_map that swaps ``kept`` and ``other``, and maps the parent's remaining IDs unchanged."""
    lines = []
    for line in parent_map.splitlines():  # the kernel refuses a range that spans two of the parent's
        start, _, count = map(int, line.split())
        limit = start + count
        for end in sorted({other, other + 1, kept, kept + 1, limit}):
            if start < end <= limit:
                lines.append(f"{start} {_swap(start, kept, other)} {end - start}\n")
                start = end
    return "".join(lines)
