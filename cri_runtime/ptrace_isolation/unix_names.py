"""Translates the addresses of Unix sockets between a container and the host. See unix(7)."""

import zlib

from knarr.cri_runtime.ptrace_isolation.paths import UnionPaths
from knarr.cri_runtime.syscalls.handlers.sockets import UNIX, path_in

_ADDRESS_BYTES_MAX = 110
_NAMES_MAX = 4096


class UnixNames:
    """The names of a pod's Unix sockets. ``site`` identifies the pod, and is 0 if it uses the host's network."""

    def __init__(self, site: int, paths: UnionPaths) -> None:
        self._prefix = UNIX + (b"\0%d:" % site if site else b"\0")
        self._paths = paths
        self._shown: dict[bytes, bytes] = {}

    def abstract(self, address: bytes) -> bytes:
        """Return the real address for an abstract one. It has a prefix, so that pods do not share names."""
        if address == UNIX or len(address) > _ADDRESS_BYTES_MAX:  # the kernel refuses these
            return address
        real = self._prefix + address[len(UNIX) + 1 :]
        if len(real) > _ADDRESS_BYTES_MAX:
            real = real[: _ADDRESS_BYTES_MAX - 5] + bytes([len(address)]) + zlib.crc32(address).to_bytes(4)
            self.remember(real, address)
        return real

    def remember(self, real: bytes, address: bytes) -> None:
        """Note the address that the container has used for a real one."""
        self._shown[real] = address
        if len(self._shown) > _NAMES_MAX:
            del self._shown[next(iter(self._shown))]

    def shown(self, real: bytes) -> bytes:
        """Return the address that the container must see for a real one."""
        if real in self._shown:
            return self._shown[real]
        if real.startswith(self._prefix):
            return UNIX + b"\0" + real.removeprefix(self._prefix)
        found = self._paths.path_of(path_in(real))
        return UNIX + found[0] + b"\0" if found else real


class HostUnixNames(UnixNames):
    """The names of the Unix sockets of a program that is not in a container, which need no translation."""

    def __init__(self) -> None:
        pass

    def abstract(self, address: bytes) -> bytes:
        return address

    def shown(self, real: bytes) -> bytes:
        return real
