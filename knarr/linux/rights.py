"""What root may do here: everything on the machine itself, less in a user namespace. Source: user_namespaces(7).

:data:`RIGHTS` is read once, at the start of a process. Code that differs without root asks it, and nothing else.
"""

import os

ALL_IDS = 2**32 - 1


class Rights:
    """The rights of root in a user namespace with these ids. The arguments are the texts of its files in /proc."""

    def __init__(self, uid_map: str, gid_map: str, setgroups: str) -> None:
        self.uids, self.gids = _count(uid_map), _count(gid_map)
        """The number of user ids and of group ids that exist, from 0 on."""
        self.is_confined = self.uids < ALL_IDS
        """Whether the kernel refuses device files, device filters, id-mapped mounts and ``trusted.*`` attributes."""
        self.has_one_id = self.uids == 1
        self.may_set_groups = setgroups.strip() != "deny"
        self.overlay_marks = "user.overlay." if self.is_confined else "trusted.overlay."
        """The prefix of the extended attributes of overlayfs."""

    def owner(self, uid: int, gid: int) -> tuple[int, int]:
        """The owner that a file can have in place of this one: root stands in for an id that does not exist."""
        return uid if uid < self.uids else 0, gid if gid < self.gids else 0


def _count(id_map: str) -> int:
    count = 0
    for first, _, length in sorted(tuple(map(int, line.split())) for line in id_map.splitlines()):
        count += length if first == count else 0
    return count


def read_rights() -> Rights:
    """The rights in this process's user namespace. A kernel without user namespaces has only the machine's."""
    if not os.path.exists("/proc/self/uid_map"):
        return Rights(f"0 0 {ALL_IDS}", f"0 0 {ALL_IDS}", "allow")
    texts = []
    for name in ("uid_map", "gid_map", "setgroups"):
        with open(f"/proc/self/{name}", "rb") as file:
            texts.append(file.read().decode())
    return Rights(*texts)


RIGHTS = read_rights()

CAP_NET_ADMIN, CAP_SYS_ADMIN = 12, 21
NO_CONTAINERS = "no container starts here, as root lacks CAP_SYS_ADMIN or CAP_NET_ADMIN: 'ctl doctor' has the remedy"


def may_isolate() -> bool:
    """Whether this process may make namespaces and networks. Root of a container that is not privileged may not."""
    with open("/proc/self/status", "rb") as file:
        effective = int(file.read().partition(b"\nCapEff:")[2].split()[0], 16)
    return bool(effective >> CAP_NET_ADMIN & effective >> CAP_SYS_ADMIN & 1)
