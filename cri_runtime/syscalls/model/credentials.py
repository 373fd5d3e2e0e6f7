"""A thread's IDs and capabilities, and how system calls change them.

The rules are those of credentials(7), capabilities(7) and execve(2).

This module is pure (it does no I/O).
"""

import errno
import stat
import struct

from knarr.linux.constants import CAPABILITIES

Ids = tuple[int, int, int, int]
"""A thread's four user IDs or four group IDs, in the order real, effective, saved and file system."""
REAL, EFFECTIVE, SAVED, FILE_SYSTEM = range(4)
UNCHANGED = 0xFFFFFFFF
"""The value -1 as an unsigned ID. Calls such as setresuid(2) and chown(2) take it to mean "keep the current ID"."""
GROUPS_MAX = 65536


def mask_of(*names: str) -> int:
    """Return the set of the named capabilities, such as "CHOWN", as a bit mask."""
    return sum(1 << CAPABILITIES.index(name) for name in names)


ALL_CAPABILITIES = mask_of(*CAPABILITIES)
SETGID, SETUID, SETPCAP = (mask_of(name) for name in ("SETGID", "SETUID", "SETPCAP"))
_FILE_CAPABILITIES = mask_of(
    "CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "LINUX_IMMUTABLE", "MAC_OVERRIDE", "MKNOD"
)
"""The capabilities that a thread loses when its file system user ID changes from root to another user.

The thread regains them when that ID changes back to root.
"""

NOROOT, NO_SETUID_FIXUP, KEEP_CAPS, NO_AMBIENT_RAISE = 0x1, 0x4, 0x10, 0x40
"""The securebits flags of capabilities(7). For each flag, the next higher bit locks the flag against changes."""
_ALL_BITS = NOROOT | NO_SETUID_FIXUP | KEEP_CAPS | NO_AMBIENT_RAISE
_ALL_LOCKS = _ALL_BITS << 1


def require(is_met: object, error: int = errno.EPERM) -> None:
    """Raise OSError with the number ``error`` unless the condition is met."""
    if not is_met:
        raise OSError(error, errno.errorcode[error])


class Program:
    """The privileges that an executable file grants through its setuid bit, its setgid bit and its file capabilities.

    ``capabilities`` is the value of the file's extended attribute ``security.capability``.
    """

    def __init__(self, mode: int = 0, owner: tuple[int, int] = (0, 0), capabilities: bytes = b"") -> None:
        self.uid = owner[0] if mode & stat.S_ISUID else None
        self.gid = owner[1] if mode & stat.S_ISGID and mode & stat.S_IXGRP else None
        self.has_capabilities = bool(capabilities)
        flags, permitted, inheritable, high_permitted, high_inheritable = struct.unpack_from(
            "<5I", capabilities.ljust(20, b"\0")
        )
        self.is_effective = bool(flags & 1)
        self.permitted = (high_permitted << 32 | permitted) & ALL_CAPABILITIES
        self.inheritable = (high_inheritable << 32 | inheritable) & ALL_CAPABILITIES


class Credentials:
    """The IDs and capabilities of a thread.

    These objects are never modified, because several threads may share one. A method that models a system call returns
    the credentials that the thread has after the call, or raises OSError with the error that the kernel would return.
    """

    def __init__(self, uid: int, gid: int, groups: tuple[int, ...] = (), capabilities: int = 0) -> None:
        self.uids: Ids = (uid, uid, uid, uid)
        self.gids: Ids = (gid, gid, gid, gid)
        self.groups = tuple(sorted(groups))
        self.effective = self.permitted = self.bounding = capabilities
        self.inheritable = self.ambient = self.securebits = 0
        self.no_new_privs = False

    def changed(self, **fields: object) -> Credentials:
        """Return a copy in which the given fields are replaced."""
        copy = Credentials(0, 0)
        vars(copy).update(vars(self), **fields)
        return copy

    @property
    def file_ids(self) -> tuple[int, int]:
        """The user and the group with which the thread accesses files."""
        return self.uids[FILE_SYSTEM], self.gids[FILE_SYSTEM]

    def is_in_group(self, gid: int) -> bool:
        """Return whether ``gid`` is the thread's file system group ID or one of its supplementary groups."""
        return gid == self.gids[FILE_SYSTEM] or gid in self.groups

    def for_access(self) -> Credentials:
        """Return the credentials that access(2) uses for its check, which are based on the real user and group IDs."""
        uid, gid = self.uids[REAL], self.gids[REAL]
        effective = self.effective if self.securebits & NO_SETUID_FIXUP else 0 if uid else self.permitted
        if (uid, gid) == self.file_ids and effective == self.effective:
            return self
        return self.changed(uids=(*self.uids[:3], uid), gids=(*self.gids[:3], gid), effective=effective)

    # --- IDs

    def set_uids(self, *requested: int) -> Credentials:
        """Apply setuid(2), setreuid(2) or setresuid(2), depending on the number of arguments."""
        old = self.uids
        new = self.changed(uids=_set_ids(old, requested, bool(self.effective & SETUID)))
        if self.securebits & NO_SETUID_FIXUP:
            return new
        if 0 in old[:3] and 0 not in new.uids[:3]:
            new.ambient = 0
            if not self.securebits & KEEP_CAPS:
                new.permitted = new.effective = 0
        if (old[EFFECTIVE] == 0) != (new.uids[EFFECTIVE] == 0):
            new.effective = 0 if new.uids[EFFECTIVE] else new.permitted
        return new

    def set_gids(self, *requested: int) -> Credentials:
        """Apply setgid(2), setregid(2) or setresgid(2), depending on the number of arguments."""
        return self.changed(gids=_set_ids(self.gids, requested, bool(self.effective & SETGID)))

    def set_file_uid(self, uid: int) -> Credentials:
        """Apply setfsuid(2). Like that call, silently ignore a change that is not permitted."""
        if uid == UNCHANGED or not (uid in self.uids or self.effective & SETUID):
            return self
        new = self.changed(uids=(*self.uids[:3], uid))
        if (uid == 0) != (self.uids[FILE_SYSTEM] == 0) and not self.securebits & NO_SETUID_FIXUP:
            regained = self.effective | self.permitted & _FILE_CAPABILITIES
            new.effective = self.effective & ~_FILE_CAPABILITIES if uid else regained
        return new

    def set_file_gid(self, gid: int) -> Credentials:
        """Apply setfsgid(2). Like that call, silently ignore a change that is not permitted."""
        if gid == UNCHANGED or not (gid in self.gids or self.effective & SETGID):
            return self
        return self.changed(gids=(*self.gids[:3], gid))

    def set_groups(self, groups: tuple[int, ...]) -> Credentials:
        """Apply setgroups(2)."""
        require(self.effective & SETGID)
        require(UNCHANGED not in groups, errno.EINVAL)
        return self.changed(groups=tuple(sorted(groups)))

    # --- capabilities

    def set_capabilities(self, *sets: int) -> Credentials:
        """Apply capset(2) with the effective, the permitted and the inheritable set."""
        effective, permitted, inheritable = (mask & ALL_CAPABILITIES for mask in sets)
        added = inheritable & ~self.inheritable
        require(self.effective & SETPCAP or not added & ~self.permitted)
        require(not (added & ~self.bounding or permitted & ~self.permitted or effective & ~permitted))
        ambient = self.ambient & permitted & inheritable
        return self.changed(effective=effective, permitted=permitted, inheritable=inheritable, ambient=ambient)

    def drop_from_bounding_set(self, number: int) -> Credentials:
        """Apply the prctl(2) operation PR_CAPBSET_DROP, which removes a capability from the bounding set."""
        require(self.effective & SETPCAP)
        return self.changed(bounding=self.bounding & ~bit_of(number))

    def raise_ambient(self, number: int) -> Credentials:
        """Apply the prctl(2) operation PR_CAP_AMBIENT_RAISE, which adds a capability to the ambient set."""
        bit = bit_of(number)
        require(bit & self.permitted & self.inheritable and not self.securebits & NO_AMBIENT_RAISE)
        return self.changed(ambient=self.ambient | bit)

    def set_securebits(self, bits: int) -> Credentials:
        """Apply the prctl(2) operation PR_SET_SECUREBITS, which replaces the securebits flags."""
        locks = self.securebits & _ALL_LOCKS
        require(not (bits ^ self.securebits) & (locks | locks >> 1))
        require(self.effective & SETPCAP and not bits & ~(_ALL_BITS | _ALL_LOCKS))
        return self.changed(securebits=bits)

    def keep_capabilities(self, value: int) -> Credentials:
        """Apply the prctl(2) operation PR_SET_KEEPCAPS, which sets or clears the flag KEEP_CAPS."""
        require(value <= 1, errno.EINVAL)
        require(not self.securebits & KEEP_CAPS << 1)
        return self.changed(securebits=self.securebits & ~KEEP_CAPS | KEEP_CAPS * value)

    # --- programs

    def execute(self, program: Program) -> tuple[Credentials, bool]:
        """Apply execve(2). Return the new credentials and the value of AT_SECURE.

        AT_SECURE tells the new program not to trust its environment variables (see getauxval(3)).
        """
        (uid, old_euid, _, _), (gid, old_egid, _, _) = self.uids, self.gids
        euid = old_euid if program.uid is None or self.no_new_privs else program.uid
        egid = old_egid if program.gid is None or self.no_new_privs else program.gid
        permitted = self.bounding & program.permitted | self.inheritable & program.inheritable
        is_effective = program.is_effective
        require(not (is_effective and program.permitted & ~permitted))
        # If a non-root user runs a setuid-root program that has file capabilities, the program gets only those
        # capabilities, instead of all of root's.
        if not self.securebits & NOROOT and (uid == 0 or (euid == 0 and not program.has_capabilities)):
            permitted = self.bounding | self.inheritable
            is_effective = is_effective or euid == 0
        changes_ids = euid != old_euid or not self.is_in_group(egid)
        if self.no_new_privs and (changes_ids or permitted & ~self.permitted):
            euid, egid = uid, gid
            permitted &= self.permitted
        ambient = 0 if program.has_capabilities or changes_ids else self.ambient
        permitted |= ambient
        new = self.changed(
            uids=(uid, euid, euid, euid),
            gids=(gid, egid, egid, egid),
            permitted=permitted,
            effective=permitted if is_effective else ambient,
            ambient=ambient,
            securebits=self.securebits & ~KEEP_CAPS,
        )
        gains = uid != 0 and (is_effective or permitted != ambient)
        return (self if vars(new) == vars(self) else new), changes_ids or (euid, egid) != (uid, gid) or gains


def bit_of(number: int) -> int:
    """Return the mask of one capability. Raises OSError if there is no such capability."""
    require(number < len(CAPABILITIES), errno.EINVAL)
    return 1 << number


def _set_ids(ids: Ids, requested: tuple[int, ...], is_privileged: bool) -> Ids:
    """Return the user IDs or group IDs that a thread has after a call such as setuid(2), setreuid(2) or setresuid(2).

    The length of ``requested`` selects the call. The rules are the same for user IDs and group IDs.
    """
    real, effective, saved, file_system = ids
    new = [old if value == UNCHANGED else value for old, value in zip(ids, requested, strict=False)]
    if len(requested) == 1:
        require(requested[0] != UNCHANGED, errno.EINVAL)
        require(is_privileged or new[0] in (real, saved))
        new = new * 3 if is_privileged else [real, new[0], saved]
    elif len(requested) == 2:
        require(is_privileged or (new[REAL] in (real, effective) and new[EFFECTIVE] in ids[:3]))
        keeps_saved = requested[REAL] == UNCHANGED and requested[EFFECTIVE] in (UNCHANGED, real)
        new.append(saved if keeps_saved else new[EFFECTIVE])
    elif new == [real, effective, saved] and requested[EFFECTIVE] in (UNCHANGED, file_system):
        return ids
    else:
        require(is_privileged or set(new) <= {real, effective, saved})
    return new[REAL], new[EFFECTIVE], new[SAVED], new[EFFECTIVE]
