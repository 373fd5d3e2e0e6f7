"""Handlers for System V IPC, which give each object an emulated owner and mode. See sysvipc(7).

To the kernel, every object belongs to the node's user and is open to that user alone. An object without a record was
created by another pod or by a 32-bit program, and is left to the kernel. ``kind`` is "shm", "sem" or "msg".
"""

import ctypes
import errno
import os
import struct

from knarr.cri_runtime.linux.ptrace import IS_X86
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.model.credentials import EFFECTIVE, Credentials, mask_of, require
from knarr.cri_runtime.syscalls.model.permissions import EXECUTE, READ, WRITE
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux.libc import syscall

_RECORD = struct.Struct("=7I")
"""An object's record: its key, its user and group, its creator's user and group, its mode, and its creator's pid."""
_PERMISSIONS = struct.Struct("=6I")
"""The start of ``struct ipc64_perm``, which has the same fields without the pid."""
_PID = struct.Struct("=I")
_CREATOR_PID_AT, _USER_PIDS_AT = 80, {"shm": (84,), "sem": (), "msg": (96, 100)}
"""Where the status of an object has the pid of its creator, and those of its last users."""
_STATUS_BYTES = {"shm": 112, "sem": 104 if IS_X86 else 88, "msg": 120}
_CREATE, _EXCLUSIVE, _PRIVATE_MODE = 0o1000, 0o2000, 0o700
_SHM_RDONLY, _SHM_EXEC = 0o10000, 0o100000
_REMOVE, _SET, _STAT = 0, 1, 2
_STAT_BY_INDEX = {"shm": (13, 15), "sem": (18, 20), "msg": (11, 13)}
"""The commands such as SHM_STAT and SHM_STAT_ANY. The second needs no permission."""
_SHM_LOCKING = 11, 12
_SEMAPHORE_ACCESS = dict.fromkeys(range(11, 16), READ) | {16: WRITE, 17: WRITE}
"""The permissions that GETPID, GETVAL, GETALL, GETNCNT, GETZCNT, SETVAL and SETALL need."""
_OPERATION = struct.Struct("=2xh2x")
_OPERATIONS_MAX = 500
_IPC_LOCK, _IPC_OWNER, _SYS_ADMIN = (mask_of(name) for name in ("IPC_LOCK", "IPC_OWNER", "SYS_ADMIN"))


def _check_access(who: Credentials, record: bytes, requested: int) -> None:
    if record and not who.effective & _IPC_OWNER:
        _, uid, gid, creator, creator_gid, mode, _ = _RECORD.unpack(record)
        shift = (
            6 if who.uids[EFFECTIVE] in (uid, creator) else 3 if any(map(who.is_in_group, (gid, creator_gid))) else 0
        )
        require(mode >> shift & requested == requested, errno.EACCES)


def _check_owner(who: Credentials, record: bytes, capability: int) -> None:
    _, uid, _, creator, *_ = _RECORD.unpack(record)
    require(who.effective & capability or who.uids[EFFECTIVE] in (uid, creator))


def get(thread: Thread, kind: str, key: int, *args: int) -> int | None:
    """Handle shmget(2), semget(2) or msgget(2)."""
    objects, who = thread.processes.ipc, thread.credentials
    if not objects.serves(thread):
        return None
    *size, flags = args[: 1 if kind == "msg" else 2]
    real_key = objects.real_key(key := key & INT)
    if flags & _CREATE or not key:
        try:
            number = syscall(f"{kind}get", real_key, *size, flags & ~0o777 | _EXCLUSIVE | _PRIVATE_MODE)
        except FileExistsError:
            require(not flags & _EXCLUSIVE, errno.EEXIST)
        else:
            owner = who.uids[EFFECTIVE], who.gids[EFFECTIVE]
            objects.write(kind, number, _RECORD.pack(key, *owner, *owner, flags & 0o777, thread.identity.inner_pid))
            return number
    number = syscall(f"{kind}get", real_key, *size, flags & ~0o777 & ~_CREATE)
    _check_access(who, objects.read(kind, number), (flags >> 6 | flags >> 3 | flags) & 0o7)
    return number


def use(thread: Thread, kind: str, number: int, requested: int) -> None:
    """Handle a call that only needs the ``requested`` permissions on an object."""
    objects = thread.processes.ipc
    if objects.serves(thread):
        _check_access(thread.credentials, objects.read(kind, number & INT), requested)


def shmat(thread: Thread, number: int, _address: int, flags: int, *_: int) -> None:
    use(thread, "shm", number, READ | (0 if flags & _SHM_RDONLY else WRITE) | (EXECUTE if flags & _SHM_EXEC else 0))


def semop(thread: Thread, number: int, address: int, count: int, *_: int) -> None:
    if 0 < (count := count & INT) <= _OPERATIONS_MAX:  # otherwise the kernel refuses the call
        operations = _OPERATION.iter_unpack(memory.read(thread.tid, address, count * _OPERATION.size))
        use(thread, "sem", number, WRITE if any(change for (change,) in operations) else READ)


def control(thread: Thread, kind: str, number: int, command: int, address: int) -> int | None:
    """Handle shmctl(2), semctl(2) or msgctl(2)."""
    objects, who = thread.processes.ipc, thread.credentials
    if not objects.serves(thread):
        return None
    number, command = number & INT, command & INT
    if command == _STAT or command in _STAT_BY_INDEX[kind]:
        return _report(thread, kind, number, command, address)
    if not (record := objects.read(kind, number)):
        require(command not in (_REMOVE, _SET) or objects.shows(kind, number), errno.EINVAL)
    elif command == _REMOVE:
        _check_owner(who, record, _SYS_ADMIN)
        objects.forget(kind, number)
    elif command == _SET:
        return _change(thread, kind, number, record, address)
    elif kind == "shm" and command in _SHM_LOCKING:
        _check_owner(who, record, _IPC_LOCK)
    elif kind == "sem":
        _check_access(who, record, _SEMAPHORE_ACCESS.get(command, 0))
    return None


def _execute(kind: str, number: int, command: int, status: ctypes.Array[ctypes.c_char]) -> int:
    return syscall(f"{kind}ctl", number, *([0] if kind == "sem" else []), command, status)


def _report(thread: Thread, kind: str, number: int, command: int, address: int) -> int:
    objects = thread.processes.ipc
    result = _execute(kind, number, command, status := ctypes.create_string_buffer(_STATUS_BYTES[kind]))
    require(command == _STAT or objects.shows(kind, result), errno.EINVAL)
    if record := objects.read(kind, number if command == _STAT else result):
        _check_access(thread.credentials, record, 0 if command == _STAT_BY_INDEX[kind][1] else READ)
        *ids, mode, pid = _RECORD.unpack(record)
        _PERMISSIONS.pack_into(status, 0, *ids, _PERMISSIONS.unpack_from(status)[-1] & ~0o777 | mode)
        if kind == "shm":
            _PID.pack_into(status, _CREATOR_PID_AT, pid)
    # The kernel has given the pids of this process's PID namespace. That of a process that has exited is lost.
    for offset in _USER_PIDS_AT[kind] if thread.is_native else ():
        user = thread.table.traced.get(*_PID.unpack_from(status, offset))
        is_visible = user and user.identity.namespace == thread.identity.namespace
        _PID.pack_into(status, offset, user.identity.inner_pid if user and is_visible else 0)
    memory.write(thread.tid, address, status.raw)
    return result


def _change(thread: Thread, kind: str, number: int, record: bytes, address: int) -> int:
    status = ctypes.create_string_buffer(memory.read(thread.tid, address, _STATUS_BYTES[kind]))
    _check_owner(thread.credentials, record, _SYS_ADMIN)
    _, uid, gid, _, _, mode = _PERMISSIONS.unpack_from(status)
    # The kernel still sets the change time, and the size of a queue.
    _PERMISSIONS.pack_into(status, 0, 0, os.geteuid(), os.getegid(), 0, 0, _PRIVATE_MODE)
    _execute(kind, number, _SET, status)
    key, _, _, creator, creator_gid, _, pid = _RECORD.unpack(record)
    thread.processes.ipc.write(kind, number, _RECORD.pack(key, uid, gid, creator, creator_gid, mode & 0o777, pid))
    return 0
