"""Reads the memory of a thread that waits in a system call, and opens the files that the call names."""

import errno
import os

from knarr.cri_runtime.id_emulation.calls import FileArgs
from knarr.linux import constants as linux
from knarr.linux.paths import Held, openat2

PATH_MAX = 4096
_OPEN = linux.O_PATH | os.O_CLOEXEC
_DESCRIPTOR_DIRECTORIES = ("/proc/self/fd/", "/proc/thread-self/fd/", "/dev/fd/")


class Caller:
    """A thread, and the arguments of its system call. The methods raise OSError."""

    def __init__(self, tid: int, args: list[int]) -> None:
        self._process = f"/proc/{tid}"
        self.args = args

    def read(self, address: int, size: int) -> bytes:
        """Read from the thread's memory. The result is shorter than ``size`` if the mapping ends before."""
        try:
            with Held(os.open(f"{self._process}/mem", os.O_RDONLY | os.O_CLOEXEC)) as memory:
                return os.pread(memory, size, address)
        except OverflowError:
            raise OSError(errno.EFAULT, "not an address") from None

    def write(self, address: int, data: bytes) -> None:
        """Write to the thread's memory."""
        with Held(os.open(f"{self._process}/mem", os.O_WRONLY | os.O_CLOEXEC)) as memory:
            os.pwrite(memory, data, address)

    def text(self, index: int) -> str:
        """Return the string to which an argument points."""
        address = self.args[index]
        return os.fsdecode(self.read(address, PATH_MAX).partition(b"\0")[0]) if address else ""

    def open(self, file: FileArgs, crosses_mounts: bool = False) -> int:
        """Open the file that the call names, with O_PATH. By default, a path that enters a mount fails with EXDEV."""
        fd = linux.AT_FDCWD if file.fd is None else _signed(self.args[file.fd])
        path = "" if file.path is None else self.text(file.path)
        may_be_empty = file.path is None or (file.flags is not None and self.args[file.flags] & linux.AT_EMPTY_PATH)
        if not (path or may_be_empty):
            raise OSError(errno.ENOENT, "the path is empty")
        if path.startswith(_DESCRIPTOR_DIRECTORIES):  # to the supervisor, "self" would mean another process
            number, _, rest = path.partition("/fd/")[2].partition("/")
            if number.isdecimal() and (rest or file.follows(self.args)):
                fd, path = int(number), rest
        start = f"{self._process}/cwd" if fd == linux.AT_FDCWD else f"{self._process}/fd/{fd}"
        if not path:
            return os.open(start, _OPEN)
        flags = _OPEN if file.follows(self.args) else _OPEN | os.O_NOFOLLOW
        rules = linux.RESOLVE_NO_MAGICLINKS | (0 if crosses_mounts else linux.RESOLVE_NO_XDEV)
        root = f"{self._process}/root"
        if not path.startswith("/"):
            try:
                with Held(os.open(start, _OPEN)) as directory:
                    return openat2(directory, path, flags, resolve=rules | linux.RESOLVE_BENEATH)
            except OSError as err:
                if err.errno != errno.EXDEV:
                    raise
            # The path leaves its directory, so it must be resolved from the root, which chroot(2) may have changed.
            path = f"{os.readlink(start).removeprefix(os.readlink(root))}/{path}"
        with Held(os.open(root, _OPEN)) as directory:
            return openat2(directory, path, flags, resolve=rules | linux.RESOLVE_IN_ROOT)


def _signed(register: int) -> int:
    """Return the ``int`` in a register. The kernel ignores the upper half, which callers fill differently."""
    return (register + 2**31) % 2**32 - 2**31
