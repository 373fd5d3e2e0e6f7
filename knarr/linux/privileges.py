"""The privileges of root: unrestricted on the host, limited in a user namespace. Source: user_namespaces(7).

:data:`PRIVILEGES` is read once, at process start. It is the only source for code that behaves differently without root.
"""

import os
import sys

from knarr.linux import procfs

ALL_IDS = 2**32 - 1


class Privileges:
    """The privileges of root in a user namespace. The arguments are the contents of its files in /proc."""

    def __init__(self, uid_map: str, gid_map: str, setgroups: str) -> None:
        self.uids = _count(uid_map)
        self.gids = _count(gid_map)
        """The number of user ids and of group ids that exist, from 0 on."""
        self.is_confined = self.uids < ALL_IDS
        """Whether the kernel refuses device files, device filters, id-mapped mounts and ``trusted.*`` attributes."""
        self.has_one_id = self.uids == 1
        self.has_subordinate_ids = self.is_confined and not self.has_one_id
        """Whether this is a rootless node with several users, where keep-id has an effect."""
        self.may_set_groups = setgroups.strip() != "deny"
        self.overlay_marks = "user.overlay." if self.is_confined else "trusted.overlay."
        """The prefix of the extended attributes of overlayfs."""

    def owner(self, uid: int, gid: int) -> tuple[int, int]:
        """Map an owner to one that a file can have here: an ID that does not exist becomes root."""
        return uid if uid < self.uids else 0, gid if gid < self.gids else 0


def _count(id_map: str) -> int:
    count = 0
    for first, _, length in sorted(tuple(map(int, line.split())) for line in id_map.splitlines()):
        count += length if first == count else 0
    return count


def read_privileges() -> Privileges:
    """Read the privileges in this process's user namespace. Without user namespaces they are unrestricted."""
    if sys.platform != "linux" or not os.path.exists("/proc/self/uid_map"):
        return Privileges(f"0 0 {ALL_IDS}", f"0 0 {ALL_IDS}", "allow")
    texts = []
    for name in ("uid_map", "gid_map", "setgroups"):
        with open(f"/proc/self/{name}", "rb") as file:
            texts.append(file.read().decode())
    return Privileges(*texts)


PRIVILEGES = read_privileges()

CAP_NET_ADMIN, CAP_SYS_ADMIN = 12, 21
NO_CONTAINERS = "cannot run containers: root lacks CAP_SYS_ADMIN or CAP_NET_ADMIN; run 'ctl doctor' for a fix"


def may_isolate() -> bool:
    """Whether this process can create namespaces and networks. Root in an unprivileged container cannot."""
    effective = int(procfs.status("self")["CapEff"], 16)
    return bool(effective >> CAP_NET_ADMIN & effective >> CAP_SYS_ADMIN & 1)
