"""The system calls that the emulator intercepts, with their handlers, which follow the calls' manual pages.

Related calls share the handler of the newest variant. For example, chmod(2) uses the handler of fchmodat2(2). Calls
whose names end in 32 or 64 are made only by 32-bit programs.
"""

import os
from collections.abc import Callable

from knarr.cri_runtime.id_emulation.descriptors import NewDescriptor
from knarr.cri_runtime.id_emulation.handlers import (
    attributes,
    entries,
    ids,
    opening,
    processes,
    sockets,
    status,
)
from knarr.cri_runtime.id_emulation.handlers.arguments import AT_SYMLINK_NOFOLLOW as NOFOLLOW
from knarr.cri_runtime.id_emulation.handlers.arguments import DESCRIPTOR
from knarr.cri_runtime.id_emulation.handlers.attributes import list_xattrs, set_times, use_xattr
from knarr.cri_runtime.id_emulation.model.credentials import EFFECTIVE, REAL
from knarr.cri_runtime.id_emulation.model.permissions import READ, WRITE
from knarr.cri_runtime.id_emulation.paths import CWD
from knarr.linux.constants import AT_EMPTY_PATH

Handler = Callable[..., int | NewDescriptor | None]
IN_DONT_FOLLOW = 0x2000000
_CREAT = os.O_CREAT | os.O_WRONLY | os.O_TRUNC

# In these tables, "t" is the calling thread.
_FILES: dict[str, Handler] = {
    "newfstatat": status.fstatat,
    "stat": lambda t, path, result, *_: status.fstatat(t, CWD, path, result, 0),
    "lstat": lambda t, path, result, *_: status.fstatat(t, CWD, path, result, NOFOLLOW),
    "fstat": lambda t, fd, result, *_: status.fstatat(t, fd, DESCRIPTOR, result, 0),
    "fstatat64": status.fstatat64,
    "stat64": lambda t, path, result, *_: status.fstatat64(t, CWD, path, result, 0),
    "lstat64": lambda t, path, result, *_: status.fstatat64(t, CWD, path, result, NOFOLLOW),
    "fstat64": lambda t, fd, result, *_: status.fstatat64(t, fd, DESCRIPTOR, result, 0),
    "statx": status.extended_stat,
    "faccessat2": status.faccessat,
    "faccessat": lambda t, dirfd, path, requested, *_: status.faccessat(t, dirfd, path, requested, 0),
    "access": lambda t, path, requested, *_: status.faccessat(t, CWD, path, requested, 0),
    "readlinkat": lambda t, dirfd, path, *_: status.look_up(t, dirfd, path, NOFOLLOW | AT_EMPTY_PATH),
    "readlink": lambda t, path, *_: status.look_up(t, CWD, path, NOFOLLOW),
    "statfs": lambda t, path, *_: status.look_up(t, CWD, path),
    "inotify_add_watch": lambda t, _fd, path, mask, *_: status.add_watch(
        t, CWD, path, NOFOLLOW if mask & IN_DONT_FOLLOW else 0
    ),
    "chdir": lambda t, path, *_: status.chdir(t, CWD, path),
    "fchdir": lambda t, fd, *_: status.chdir(t, fd, DESCRIPTOR),
    "chroot": lambda t, path, *_: status.chroot(t, CWD, path),
    "truncate": lambda t, path, *_: status.truncate(t, CWD, path),
    "openat2": opening.open_restricted,
    "openat": opening.openat,
    "open": lambda t, *args: opening.openat(t, CWD, *args),
    "creat": lambda t, path, mode, *_: opening.openat(t, CWD, path, _CREAT, mode),
    "execveat": lambda t, dirfd, path, _args, _env, flags, *_: opening.execveat(t, dirfd, path, flags),
    "execve": lambda t, path, *_: opening.execveat(t, CWD, path, 0),
    "mkdirat": entries.mkdirat,
    "mkdir": lambda t, *args: entries.mkdirat(t, CWD, *args),
    "mknodat": entries.mknodat,
    "mknod": lambda t, *args: entries.mknodat(t, CWD, *args),
    "symlinkat": entries.symlinkat,
    "symlink": lambda t, target, path, *_: entries.symlinkat(t, target, CWD, path),
    "linkat": entries.linkat,
    "link": lambda t, old, new, *_: entries.linkat(t, CWD, old, CWD, new, 0),
    "unlinkat": entries.unlinkat,
    "unlink": lambda t, path, *_: entries.unlinkat(t, CWD, path, 0),
    "rmdir": lambda t, path, *_: entries.unlinkat(t, CWD, path, entries.AT_REMOVEDIR),
    "renameat2": entries.renameat,
    "renameat": lambda t, old_dirfd, old, dirfd, new, *_: entries.renameat(t, old_dirfd, old, dirfd, new, 0),
    "rename": lambda t, old, new, *_: entries.renameat(t, CWD, old, CWD, new, 0),
    "fchmodat2": attributes.fchmodat,
    "fchmodat": lambda t, dirfd, path, mode, *_: attributes.fchmodat(t, dirfd, path, mode, 0),
    "fchmod": lambda t, fd, mode, *_: attributes.fchmodat(t, fd, DESCRIPTOR, mode, 0),
    "chmod": lambda t, path, mode, *_: attributes.fchmodat(t, CWD, path, mode, 0),
    "fchownat": attributes.fchownat,
    "fchown": lambda t, fd, uid, gid, *_: attributes.fchownat(t, fd, DESCRIPTOR, uid, gid, 0),
    "chown": lambda t, path, uid, gid, *_: attributes.fchownat(t, CWD, path, uid, gid, 0),
    "lchown": lambda t, path, uid, gid, *_: attributes.fchownat(t, CWD, path, uid, gid, NOFOLLOW),
    "utimensat": lambda t, dirfd, path, times, flags, *_: set_times(t, dirfd, path, times, flags, attributes.TIMESPECS),
    "futimesat": lambda t, dirfd, path, times, *_: set_times(t, dirfd, path, times, 0, attributes.TIMEVALS),
    "utimes": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, attributes.TIMEVALS),
    "utime": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, attributes.SECONDS),
    "getxattr": lambda t, path, name, *_: use_xattr(t, CWD, path, 0, name, READ),
    "lgetxattr": lambda t, path, name, *_: use_xattr(t, CWD, path, NOFOLLOW, name, READ),
    "fgetxattr": lambda t, fd, name, *_: use_xattr(t, fd, DESCRIPTOR, 0, name, READ),
    "setxattr": lambda t, path, name, *_: use_xattr(t, CWD, path, 0, name, WRITE),
    "lsetxattr": lambda t, path, name, *_: use_xattr(t, CWD, path, NOFOLLOW, name, WRITE),
    "fsetxattr": lambda t, fd, name, *_: use_xattr(t, fd, DESCRIPTOR, 0, name, WRITE),
    "listxattr": lambda t, path, result, size, *_: list_xattrs(t, CWD, path, 0, result, size),
    "llistxattr": lambda t, path, result, size, *_: list_xattrs(t, CWD, path, NOFOLLOW, result, size),
    "flistxattr": lambda t, fd, result, size, *_: list_xattrs(t, fd, DESCRIPTOR, 0, result, size),
}
_FILES |= {f"{prefix}removexattr": _FILES[f"{prefix}setxattr"] for prefix in ("", "l", "f")}
_FILES |= {"statfs64": _FILES["statfs"], "truncate64": _FILES["truncate"], "utimensat_time64": _FILES["utimensat"]}

_IDS: dict[str, Handler] = {
    "getuid": lambda t, *_: t.credentials.uids[REAL],
    "geteuid": lambda t, *_: t.credentials.uids[EFFECTIVE],
    "getresuid": lambda t, *addresses: ids.report_ids(t, t.credentials.uids, *addresses[:3]),
    "getgid": lambda t, *_: t.credentials.gids[REAL],
    "getegid": lambda t, *_: t.credentials.gids[EFFECTIVE],
    "getresgid": lambda t, *addresses: ids.report_ids(t, t.credentials.gids, *addresses[:3]),
    "setuid": lambda t, *uids: ids.set_uids(t, *uids[:1]),
    "setreuid": lambda t, *uids: ids.set_uids(t, *uids[:2]),
    "setresuid": lambda t, *uids: ids.set_uids(t, *uids[:3]),
    "setgid": lambda t, *gids: ids.set_gids(t, *gids[:1]),
    "setregid": lambda t, *gids: ids.set_gids(t, *gids[:2]),
    "setresgid": lambda t, *gids: ids.set_gids(t, *gids[:3]),
    "setfsuid": ids.setfsuid,
    "setfsgid": ids.setfsgid,
    "getgroups": ids.getgroups,
    "setgroups": ids.setgroups,
}

_OTHERS: dict[str, Handler] = {
    "capget": ids.capget,
    "capset": ids.capset,
    "prctl": ids.prctl,
    "kill": processes.kill,
    "tkill": processes.signal_one,
    "rt_sigqueueinfo": processes.signal_one,
    "tgkill": lambda t, _pid, *args: processes.signal_one(t, *args),
    "rt_tgsigqueueinfo": lambda t, _pid, *args: processes.signal_one(t, *args),
    "pidfd_send_signal": processes.signal_pidfd,
    "socket": sockets.open_raw,
    "bind": sockets.bind,
    "connect": sockets.connect,
    "listen": sockets.listen,
    "socketpair": sockets.socketpair,
    "getsockopt": sockets.describe_peer,
    "unshare": processes.unshare,
    "setns": processes.setns,
    "mount": processes.mount,
    **dict.fromkeys(("umount2", "move_mount", "pivot_root"), processes.change_mounts),
    **dict.fromkeys(("sethostname", "setdomainname", "fsopen", "fspick", "mount_setattr"), processes.administer),
}

HANDLERS = _FILES | _IDS | _OTHERS
_WITH_IDS = (*_IDS, "chown", "fchown", "lchown")
HANDLERS_32 = HANDLERS | {
    **{f"{name}32": HANDLERS[name] for name in _WITH_IDS},
    # In 32-bit programs, these are obsolete calls with 16-bit IDs, which C libraries stopped using in 2001. The
    # emulator refuses them.
    **dict.fromkeys((*_WITH_IDS, "stat", "lstat", "fstat"), processes.refuse),
    "utimensat": lambda t, fd, path, times, flags, *_: set_times(t, fd, path, times, flags, attributes.TIMESPECS_32),
    "futimesat": lambda t, dirfd, path, times, *_: set_times(t, dirfd, path, times, 0, attributes.TIMEVALS_32),
    "utimes": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, attributes.TIMEVALS_32),
    "utime": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, attributes.SECONDS_32),
}

MAY_WAIT: dict[str, Callable[..., bool]] = {
    "openat": opening.may_wait,
    "open": lambda t, *args: opening.may_wait(t, CWD, *args),
    "creat": lambda t, path, *_: opening.may_wait(t, CWD, path, _CREAT),
    "connect": sockets.may_wait,
}
"""The intercepted calls that can block, each with a function that tests whether the given arguments may make it block.

If the function returns true, a signal may make the call fail with EINTR. In all other cases, an intercepted call is
restarted after a signal.
"""
