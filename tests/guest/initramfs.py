"""Builds a guest's initramfs in the kernel's "newc" format (Documentation/driver-api/early-userspace). No I/O."""

import stat
from collections.abc import Mapping


def pack(files: Mapping[str, tuple[int, bytes]]) -> bytes:
    """Archive ``files``, which maps paths to (mode, content). Parent directories are added automatically."""
    entries: dict[str, tuple[int, bytes]] = {}
    for path, entry in files.items():
        parts = path.split("/")
        for depth in range(1, len(parts)):
            entries.setdefault("/".join(parts[:depth]), (stat.S_IFDIR | 0o755, b""))
        entries[path] = entry
    rows = [*entries.items(), ("TRAILER!!!", (0, b""))]
    return b"".join(_entry(number, path, mode, content) for number, (path, (mode, content)) in enumerate(rows, 1))


def program(content: bytes) -> tuple[int, bytes]:
    """An executable file."""
    return stat.S_IFREG | 0o755, content


def plain(content: bytes) -> tuple[int, bytes]:
    """A file."""
    return stat.S_IFREG | 0o644, content


def directory() -> tuple[int, bytes]:
    """A directory."""
    return stat.S_IFDIR | 0o755, b""


def _entry(number: int, path: str, mode: int, content: bytes) -> bytes:
    name = path.encode() + b"\0"
    links = 2 if stat.S_ISDIR(mode) else 1
    fields = (number, mode, 0, 0, links, 0, len(content), 0, 0, 0, 0, len(name), 0)
    head = b"070701" + b"".join(b"%08X" % field for field in fields) + name
    return _padded(head) + _padded(content)


def _padded(data: bytes) -> bytes:
    return data + b"\0" * (-len(data) % 4)
