"""Detects whether this process runs as the host's root or with the limited privileges of a user namespace.

:data:`PRIVILEGES` is read once, at import. All code that behaves differently in rootless mode should consult it.
On a node without namespaces, ``ptrace_mode.enter`` reduces it to a single ID. Source: user_namespaces(7).
"""

import os
import sys

from knarr.linux import procfs

ALL_IDS = 2**32 - 1


class Privileges:
    """What root may do in a user namespace, derived from the namespace's uid_map, gid_map and setgroups files."""

    def __init__(self, uid_map: str, gid_map: str, setgroups: str) -> None:
        self.uids = _count(uid_map)
        self.gids = _count(gid_map)
        """The number of consecutive group IDs that are mapped, starting at 0. ``uids`` is the same for user IDs."""
        self.is_confined = self.uids < ALL_IDS
        """Whether root is confined to a user namespace.

        If so, the kernel refuses device files, device filters, ID-mapped mounts and ``trusted.*`` attributes.
        """
        self.has_one_id = self.uids == 1
        self.has_subordinate_ids = self.is_confined and not self.has_one_id
        """Whether this is a rootless node that maps more than one user ID. Only then does keep-id have an effect."""
        self.may_set_groups = setgroups.strip() != "deny"

    def owner(self, uid: int, gid: int) -> tuple[int, int]:
        """Return the user and group ID, replacing either with root's if it is not mapped in this user namespace."""
        return uid if uid < self.uids else 0, gid if gid < self.gids else 0


def _count(id_map: str) -> int:
    count = 0
    for first, _, length in sorted(tuple(map(int, line.split())) for line in id_map.splitlines()):
        count += length if first == count else 0
    return count


def read_privileges() -> Privileges:
    """Read the privileges in this process's user namespace. Without user namespaces they are unrestricted."""
    # gVisor has uid_map and gid_map, but no setgroups file.
    if sys.platform != "linux" or not os.path.exists("/proc/self/setgroups"):
        return Privileges(f"0 0 {ALL_IDS}", f"0 0 {ALL_IDS}", "allow")
    texts = []
    for name in ("uid_map", "gid_map", "setgroups"):
        with open(f"/proc/self/{name}", "rb") as file:
            texts.append(file.read().decode())
    uid_map, gid_map, setgroups = texts
    return Privileges(uid_map, gid_map, setgroups)


PRIVILEGES = read_privileges()

CAP_NET_ADMIN, CAP_SYS_ADMIN = 12, 21
NO_CONTAINERS = "cannot create namespaces: root lacks CAP_SYS_ADMIN or CAP_NET_ADMIN; run 'ctl doctor' for a fix"


def may_isolate() -> bool:
    """Whether this process has the capabilities for namespaces, which even root lacks in an unprivileged container."""
    effective = int(procfs.status("self")["CapEff"], 16)
    return bool(effective >> CAP_NET_ADMIN & effective >> CAP_SYS_ADMIN & 1)
