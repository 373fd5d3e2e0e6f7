"""An in-memory disk that can lose power: implements ``raftstore/wal/fs.py`` for tests and simulation."""

import random
from collections.abc import Callable
from pathlib import Path

from knarr.raftstore.wal.fs import File


class PowerLost(OSError):
    """The disk has lost power, and performs no further operations."""


class MemoryFile:
    """A file that tracks both its written and its durable content."""

    def __init__(self, work: Callable[[], None]) -> None:
        """``work`` is called before each durable operation."""
        self.data = bytearray()
        self.durable = b""
        self._work = work

    def read(self) -> bytes:
        return bytes(self.data)

    def write(self, data: bytes, offset: int) -> None:
        if len(self.data) < offset + len(data):
            self.data.extend(bytes(offset + len(data) - len(self.data)))
        self.data[offset : offset + len(data)] = data

    def write_durably(self, data: bytes, offset: int) -> None:
        self.write(data, offset)
        self.sync()

    def sync(self) -> None:
        self._work()
        self.durable = bytes(self.data)

    def resize(self, used_bytes: int, size_bytes: int) -> None:
        del self.data[used_bytes:]
        self.data.extend(bytes(max(size_bytes - used_bytes, 0)))

    def close(self) -> None:
        pass

    def lose_power(self, dice: random.Random, sector_bytes: int) -> None:
        """Keep the durable content, plus none, all or a random subset of the unsynced sectors."""
        share = dice.choice((0, 0.5, 1))
        after = bytearray(self.durable)
        if dice.random() < 0.5:
            after.extend(bytes(max(len(self.data) - len(after), 0)))
        for start in range(0, len(after), sector_bytes):
            if dice.random() < share:
                after[start : start + sector_bytes] = self.data[start : start + sector_bytes]
        self.data = after
        self.durable = bytes(after)


class MemoryFS:
    """An in-memory file system. Renames and removals are durable immediately, as the interface guarantees."""

    def __init__(self) -> None:
        self.files: dict[Path, MemoryFile] = {}
        self.works = -1
        """The number of durable operations until the power is lost; negative means never."""

    def _work(self) -> None:
        if not self.works:
            raise PowerLost("the power is lost")
        self.works -= 1

    def list(self, directory: Path) -> list[str]:
        return sorted(path.name for path in self.files if path.parent == directory)

    def open(self, path: Path, create: bool = False) -> File:
        if create:
            self.files[path] = MemoryFile(self._work)
        return self.files[path]

    def rename(self, old: Path, new: Path) -> None:
        self._work()
        self.files[new] = self.files.pop(old)

    def remove(self, path: Path) -> None:
        self._work()
        self.files.pop(path, None)

    def lose_power(self, dice: random.Random | None = None, sector_bytes: int = 512) -> None:
        """Restart with the data that reached the disk. Without ``dice``, that is exactly the synced data."""
        self.works = -1
        for file in self.files.values():
            if dice is None:
                file.data = bytearray(file.durable)
            elif file.data != file.durable:
                file.lose_power(dice, sector_bytes)
