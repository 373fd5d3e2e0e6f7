"""Reimplements the kernel's rules for setuid(2), setreuid(2), setresuid(2) and the matching group calls.

This module is pure (it does no I/O).
"""

import errno

Ids = tuple[int, int, int]
"""The real, the effective and the saved ID."""
REAL, EFFECTIVE = 0, 1
USER_CALLS = {"setuid": 1, "setreuid": 2, "setresuid": 3}
GROUP_CALLS = {"setgid": 1, "setregid": 2, "setresgid": 3}
"""The number of arguments of each call."""
UNCHANGED = 0xFFFFFFFF
"""-1 as a uid_t. The kernel ignores the upper half of the register, which callers fill differently."""


class Credentials:
    """The IDs of a thread, and whether it has set PR_SET_KEEPCAPS. Methods return new objects."""

    def __init__(self, users: Ids, groups: Ids, keeps_capabilities: bool = False) -> None:
        self.users = users
        self.groups = groups
        self.keeps_capabilities = keeps_capabilities

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Credentials) and vars(self) == vars(other)

    @classmethod
    def of(cls, uid: int, gid: int) -> "Credentials":
        """Return credentials in which the real, effective and saved IDs are equal."""
        return cls((uid, uid, uid), (gid, gid, gid))

    @property
    def effective(self) -> tuple[int, int]:
        """The effective user and group ID."""
        return self.users[EFFECTIVE], self.groups[EFFECTIVE]

    @property
    def has_left_root(self) -> bool:
        """Whether the thread has permanently switched to a non-root user."""
        may_still_set_group = self.keeps_capabilities and not any(self.groups)  # setpriv sets the user first
        return len(set(self.users)) == 1 and self.users[REAL] != 0 and not may_still_set_group

    def after_call(self, name: str, args: list[int]) -> "Credentials":
        """Return the credentials after a call that sets IDs or PR_SET_KEEPCAPS.

        Raises OSError if the kernel would refuse.
        """
        is_privileged = self.users[EFFECTIVE] == 0 or self.keeps_capabilities
        if name in USER_CALLS:
            users = _set(self.users, args[: USER_CALLS[name]], is_privileged)
            return Credentials(users, self.groups, self.keeps_capabilities)
        if name in GROUP_CALLS:
            groups = _set(self.groups, args[: GROUP_CALLS[name]], is_privileged)
            return Credentials(self.users, groups, self.keeps_capabilities)
        return Credentials(self.users, self.groups, is_privileged)

    def after_exec(self) -> "Credentials":
        """Return the credentials after execve(2), which copies the effective IDs to the saved IDs."""
        (uid, euid, _), (gid, egid, _) = self.users, self.groups
        return Credentials((uid, euid, euid), (gid, egid, egid))


def _set(ids: Ids, args: list[int], is_privileged: bool) -> Ids:
    """Apply the rules of setuid, setreuid or setresuid, depending on the number of arguments. Raises OSError."""
    real, effective, saved = ids
    args = [value & UNCHANGED for value in args]
    if args == [UNCHANGED]:
        raise OSError(errno.EINVAL, "not an ID")
    new = [old if value == UNCHANGED else value for old, value in zip(ids, args, strict=False)]
    if len(args) == 1:
        is_allowed = new[0] in (real, saved)
        new = new * 3 if is_privileged else [real, new[0], saved]
    elif len(args) == 2:
        is_allowed = new[REAL] in (real, effective) and new[EFFECTIVE] in ids
        keeps_saved = args[REAL] == UNCHANGED and args[EFFECTIVE] in (UNCHANGED, real)
        new.append(saved if keeps_saved else new[EFFECTIVE])
    else:
        is_allowed = set(new) <= set(ids)
    if not (is_allowed or is_privileged):
        raise OSError(errno.EPERM, "not one of the thread's IDs")
    return new[0], new[1], new[2]
