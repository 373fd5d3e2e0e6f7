"""Handles the system calls that set, read or pass on the owners of files (``calls.py``).

Only chown(2) is executed here. The kernel executes all other calls, and the recorder acts before and after them. It
changes nothing outside the container's own layer.
"""

import errno
import os
import stat
import struct
from collections.abc import Callable
from contextlib import suppress

from knarr.cri_runtime.id_emulation import calls
from knarr.cri_runtime.id_emulation.caller import Caller
from knarr.cri_runtime.id_emulation.calls import FileArgs
from knarr.cri_runtime.id_emulation.image_owners import ROOT, ImageOwners, Owner
from knarr.cri_runtime.id_emulation.owners import ContainerOwners
from knarr.cri_runtime.id_emulation.records import fd_path
from knarr.cri_runtime.id_emulation.set_ids import UNCHANGED
from knarr.cri_runtime.linux.ptrace import MACHINE
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.id_emulation.settings import Origin

AfterCall = Callable[[], None]
"""What remains to do if a system call succeeds. It raises OSError."""
WATCHED_CALLS_MAX = 3000
"""How many calls of other users are traced one by one to see the files that they create, without a seccomp filter."""
_PATH_ERRORS = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)
_RENAME_EXCHANGE = 2


class Recorder:
    """Records owners for the main process of a container or for an exec, and for all of its descendants."""

    def __init__(self, origin: "Origin") -> None:
        """Prepare the container's layer for records. Raises OSError."""
        self.settings = origin["recording"]
        uid, gid = self.settings["user"]
        self.owners = ContainerOwners(origin["upper"], origin["lower"], (uid, gid))
        self.owners.records.begin()
        self.first_ids: Owner | None = origin["ids"] if self.settings["traced"] else None
        """The user and group of the first process, until the supervisor has started to trace it."""
        self.first_groups = origin["groups"]
        self.watched_calls_left = WATCHED_CALLS_MAX
        self._unobserved: set[Owner] = set()
        self._device = origin["device"]
        self._mounts = {target: (ImageOwners(layers), inside) for target, (layers, inside) in origin["mounts"].items()}

    def chown(self, name: str, caller: Caller, uid: int, groups: list[int], is_blind: bool) -> int:
        """Execute a chown call for the user ``uid``, who is a member of ``groups``, and return its errno.

        ``is_blind`` says that the program may be passing on an owner that stat(2) has reported wrongly.
        """
        file, index = calls.CHOWN[name]
        requested = caller.args[index] & UNCHANGED, caller.args[index + 1] & UNCHANGED
        try:
            fd = self._open_for_chown(caller, file)
        except OSError as err:
            if err.errno not in (errno.EXDEV, *_PATH_ERRORS):
                self.owners.records.note_incomplete()
            return err.errno if err.errno and err.errno in _PATH_ERRORS else 0
        with Held(fd):
            try:
                # If files were created unobserved, the old owner is a guess, which must not make the call fail.
                if not (self._chown(fd, requested, uid, groups, is_blind) or self.owners.records.unobserved()):
                    return errno.EPERM
            except OSError as err:
                if err.errno in (errno.ENOSPC, errno.EDQUOT):
                    return err.errno
                self.owners.records.note_incomplete()
        return 0

    def _open_for_chown(self, caller: Caller, file: FileArgs) -> int:
        try:
            return caller.open(file)
        except OSError as err:
            # The path may lead back out of the mount. A container's volumes are not entered, because they could hang.
            if err.errno == errno.EXDEV and self.settings["is_build"]:
                with suppress(OSError):  # /proc/self, for example, does not exist for the supervisor
                    return caller.open(file, crosses_mounts=True)
            raise

    def _chown(self, fd: int, requested: Owner, uid: int, groups: list[int], is_blind: bool) -> bool:
        """Record the owner of an open file. Return False if the user may not change it."""
        st = os.fstat(fd)
        if st.st_dev != self._device:
            return True
        if not st.st_nlink and requested != ROOT:  # a file that was opened with O_TMPFILE may still get a name
            self.owners.records.note_incomplete()
        path = _path_of(fd)
        written = self.owners.find(path)
        old = self.owners.owner_of_written(path, written) if written else self.owners.image.owner_of(path)
        new = _merge(requested[0], old[0]), _merge(requested[1], old[1])
        is_allowed = uid == 0 or (old[0] == new[0] == uid and new[1] in (old[1], *groups))
        if not is_allowed:
            return requested == (UNCHANGED, UNCHANGED)
        if stat.S_ISDIR(st.st_mode) and st.st_mode & stat.S_ISGID and new[1] != old[1]:
            self.owners.record_contents(path)
        is_new = written is not None and not written.record and not written.has_origin
        # This copies the file to the writable layer, and clears its setuid bit and its capabilities, as any chown does.
        os.chown(fd_path(fd), 0, 0)
        self.owners.record(path, new, is_blind and is_new and requested == ROOT)
        return True

    def before(self, name: str, caller: Caller, user: Owner, shown: Owner) -> AfterCall | None:
        """Prepare for a call of ``user``, which the kernel executes next. ``shown`` is the owner that it reports."""
        try:
            if name in calls.STAT:
                return self._before_stat(name, caller, shown)
            if name in calls.RENAME:
                return self._before_rename(name, caller)
            if name in calls.CHMOD:
                self._before_chmod(name, caller)
            elif user != self.owners.user:
                return self._before_creation(name, caller, user)
        except OSError:
            pass  # the file is in a volume, or the call will fail in the same way
        return None

    def finish(self, after_call: AfterCall) -> None:
        """Run a result of :meth:`before`, after the call has succeeded."""
        try:
            after_call()
        except OSError as err:
            if err.errno not in (errno.EXDEV, *_PATH_ERRORS):  # another process may already have removed the file
                self.owners.records.note_incomplete()

    def note_unobserved(self, user: Owner) -> None:
        """Note that ``user`` may create files without a record."""
        if user not in self._unobserved:
            self._unobserved.add(user)
            self.owners.records.note_unobserved(user)

    def _before_stat(self, name: str, caller: Caller, shown: Owner) -> AfterCall | None:
        file, index = calls.STAT[name]
        owner = self._owner_of(caller, file)
        if owner is None or owner == shown:
            return None
        address = caller.args[index] + calls.OWNER_OFFSETS[name if name == "statx" else MACHINE]
        return lambda: caller.write(address, struct.pack("=II", *owner))

    def _before_rename(self, name: str, caller: Caller) -> AfterCall:
        old, new = calls.RENAME[name]
        owners = {new: self._owner_of(caller, old)}
        if name == "renameat2" and caller.args[4] & _RENAME_EXCHANGE:
            owners[old] = self._owner_of(caller, new)

        def record() -> None:
            for file, owner in owners.items():
                if owner and (path := self._locate(caller, file)) is not None:
                    self.owners.record(path, owner)

        return record

    def _before_chmod(self, name: str, caller: Caller) -> None:
        file, index = calls.CHMOD[name]
        with Held(caller.open(file)) as fd:
            st = os.fstat(fd)
            changes_setgid = (st.st_mode ^ caller.args[index]) & stat.S_ISGID
            if changes_setgid and st.st_dev == self._device and stat.S_ISDIR(st.st_mode):
                self.owners.record_contents(_path_of(fd))

    def _before_creation(self, name: str, caller: Caller, user: Owner) -> AfterCall | None:
        file = calls.CREATE[name]
        if name in calls.OPEN_FLAGS and not caller.args[calls.OPEN_FLAGS[name]] & os.O_CREAT:
            return None
        try:
            os.close(caller.open(file))
            return None  # an existing file keeps its owner
        except FileNotFoundError:
            pass

        def record() -> None:
            if (path := self._locate(caller, file)) is not None:
                self.owners.record(path, self.owners.owner_of_new(os.path.dirname(path), user))

        return record

    def _locate(self, caller: Caller, file: FileArgs) -> str | None:
        """Return the path of the file that a call names, or None if it is not in the container's own layers."""
        with Held(caller.open(file)) as fd:
            return _path_of(fd) if os.fstat(fd).st_dev == self._device else None

    def _owner_of(self, caller: Caller, file: FileArgs) -> Owner | None:
        """Return the owner of the file that a call names, or None if that is unknown, as in a volume."""
        with Held(caller.open(file, crosses_mounts=bool(self._mounts))) as fd:
            path = _path_of(fd)
            if os.fstat(fd).st_dev == self._device:
                return self.owners.owner_of(path)
        for target, (image, inside) in self._mounts.items():
            if f"{path}/".startswith(f"{target}/"):
                return image.owner_of((inside + path.removeprefix(target)).lstrip("/"))
        return None


def _path_of(fd: int) -> str:
    """Return the path of an open file of the container, relative to the root of its mount namespace."""
    return os.readlink(fd_path(fd)).removeprefix("/")


def _merge(requested: int, old: int) -> int:
    return old if requested == UNCHANGED else requested
