"""Handlers for the system calls that read or change a thread's user IDs, group IDs and capabilities."""

import errno
import struct

from knarr.cri_runtime.linux.process import pack_capabilities
from knarr.cri_runtime.syscalls import memory, proc_files
from knarr.cri_runtime.syscalls.model.credentials import (
    FILE_SYSTEM,
    GROUPS_MAX,
    KEEP_CAPS,
    SETGID,
    Ids,
    bit_of,
    require,
)
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import constants as linux

PR_GET_KEEPCAPS, PR_GET_SECUREBITS, PR_SET_SECUREBITS = 7, 27, 28
PR_CAP_AMBIENT_IS_SET, PR_CAP_AMBIENT_LOWER = 1, 3
PR_GET_AUXV = 0x41555856
PRCTL_OPTIONS = (
    *(PR_GET_KEEPCAPS, linux.PR_SET_KEEPCAPS, PR_GET_SECUREBITS, PR_SET_SECUREBITS),
    *(linux.PR_CAPBSET_READ, linux.PR_CAPBSET_DROP, linux.PR_CAP_AMBIENT, linux.PR_SET_NO_NEW_PRIVS),
    linux.PR_SET_DUMPABLE,
)
"""The options of prctl(2) that concern credentials."""
_HEADER = struct.Struct("=Ii")
_SET_BYTES = {0x19980330: 12, 0x20071026: 24, 0x20080522: 24}
"""The total size in bytes of the capability sets that capget(2) and capset(2) use, by API version."""


def report_ids(thread: Thread, ids: Ids, *addresses: int) -> int:
    """Handle getresuid(2) or getresgid(2)."""
    for value, address in zip(ids, addresses, strict=False):
        memory.write(thread.tid, address, struct.pack("=I", value))
    return 0


def set_uids(thread: Thread, *uids: int) -> int:
    thread.become(thread.credentials.set_uids(*(uid & INT for uid in uids)))
    return 0


def set_gids(thread: Thread, *gids: int) -> int:
    thread.become(thread.credentials.set_gids(*(gid & INT for gid in gids)))
    return 0


def setfsuid(thread: Thread, uid: int, *_: int) -> int:
    old = thread.credentials
    thread.become(old.set_file_uid(uid & INT))
    return old.uids[FILE_SYSTEM]


def setfsgid(thread: Thread, gid: int, *_: int) -> int:
    old = thread.credentials
    thread.become(old.set_file_gid(gid & INT))
    return old.gids[FILE_SYSTEM]


def getgroups(thread: Thread, size: int, address: int, *_: int) -> int:
    groups = thread.credentials.groups
    size &= INT
    require(size == 0 or len(groups) <= size < 2**31, errno.EINVAL)
    if size and groups:
        memory.write(thread.tid, address, struct.pack(f"={len(groups)}I", *groups))
    return len(groups)


def setgroups(thread: Thread, count: int, address: int, *_: int) -> int:
    count &= INT
    require(thread.credentials.effective & SETGID)
    require(count <= GROUPS_MAX, errno.EINVAL)
    groups = struct.unpack(f"={count}I", memory.read(thread.tid, address, 4 * count))
    thread.become(thread.credentials.set_groups(groups))
    return 0


def capget(thread: Thread, header: int, data: int, *_: int) -> int | None:
    version, tid = _HEADER.unpack(memory.read(thread.tid, header, _HEADER.size))
    target = thread.relative(tid) if tid else thread
    if version not in _SET_BYTES or not data or target is None:
        return None
    who = target.credentials
    sets = pack_capabilities(who.effective, who.permitted, who.inheritable)
    memory.write(thread.tid, data, sets[: _SET_BYTES[version]])
    return 0


def capset(thread: Thread, header: int, data: int, *_: int) -> int | None:
    version, tid = _HEADER.unpack(memory.read(thread.tid, header, _HEADER.size))
    if version not in _SET_BYTES:
        return None
    require(tid in (0, thread.identity.inner_tid))
    words = struct.unpack("=6I", memory.read(thread.tid, data, _SET_BYTES[version]).ljust(24, b"\0"))
    sets = [high << 32 | low for low, high in zip(words[:3], words[3:], strict=True)]
    thread.become(thread.credentials.set_capabilities(*sets))
    return 0


def prctl(thread: Thread, option: int, value: int, *more: int) -> int | None:
    who = thread.credentials
    option &= INT
    if option == linux.PR_SET_DUMPABLE:  # without namespaces, nobody could read the memory of such a process
        return None if thread.is_native or value > 1 else 0
    if option == PR_GET_AUXV:
        vector = proc_files.auxiliary_vector(thread)
        memory.write(thread.tid, value, vector[: more[0]])
        return len(vector)
    if option == linux.PR_SET_NO_NEW_PRIVS:
        if (value, *more[:3]) == (1, 0, 0, 0):
            thread.become(who.changed(no_new_privs=True))
        # The kernel must set this flag too. Otherwise it would not let the program install a seccomp filter.
        return None
    if option == linux.PR_CAP_AMBIENT:
        return _use_ambient_set(thread, value, *more[:3])
    if option == PR_GET_KEEPCAPS:
        return int(bool(who.securebits & KEEP_CAPS))
    if option == PR_GET_SECUREBITS:
        return who.securebits
    if option == linux.PR_CAPBSET_READ:
        return int(bool(who.bounding & bit_of(value)))
    changes = {
        linux.PR_SET_KEEPCAPS: who.keep_capabilities,
        PR_SET_SECUREBITS: who.set_securebits,
        linux.PR_CAPBSET_DROP: who.drop_from_bounding_set,
    }
    thread.become(changes[option](value))
    return 0


def _use_ambient_set(thread: Thread, operation: int, number: int, *unused: int) -> int:
    who = thread.credentials
    require(not any(unused), errno.EINVAL)
    if operation == PR_CAP_AMBIENT_IS_SET:
        return int(bool(who.ambient & bit_of(number)))
    if operation == linux.PR_CAP_AMBIENT_RAISE:
        thread.become(who.raise_ambient(number))
    elif operation == PR_CAP_AMBIENT_LOWER:
        thread.become(who.changed(ambient=who.ambient & ~bit_of(number)))
    else:
        require(operation == linux.PR_CAP_AMBIENT_CLEAR_ALL and not number, errno.EINVAL)
        thread.become(who.changed(ambient=0))
    return 0
