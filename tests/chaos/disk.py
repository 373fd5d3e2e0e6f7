"""A disk per member: an ext4 image that can be filled up, or throttled with the blkio controller of cgroup v1.

The file system has no journal, so every write is issued by the process that waits for it, and is therefore throttled.
If the kernel does not support throttling, ``can_be_slow`` is false and the fault is omitted from the schedule.
"""

import contextlib
import os
import shutil
import subprocess
import time
from pathlib import Path

from chaos.network import run

BLKIO = Path("/sys/fs/cgroup/blkio")
SIZE_MB = 400
RESERVE_BYTES = 16 << 10


class Disk:
    """A disk mounted at ``path``. ``slow`` affects only processes that run in ``cgroup``."""

    def __init__(self, path: Path, name: str) -> None:
        self.path = path
        self._image = path.with_suffix(".img")
        self._name = name
        self.cgroup: Path | None = None
        self._device = ""

    @property
    def can_be_slow(self) -> bool:
        """Whether the kernel can throttle it."""
        return self.cgroup is not None

    def mount(self) -> None:
        """Create and mount an empty file system."""
        self.path.mkdir()
        with self._image.open("wb") as image:
            image.truncate(SIZE_MB << 20)
        run("mkfs.ext4", "-q", "-m", "0", "-O", "^has_journal", str(self._image))
        run("mount", "-o", "loop", str(self._image), str(self.path))
        self._device = run("losetup", "-j", str(self._image), "-n", "-O", "MAJ:MIN").strip()
        if (BLKIO / "blkio.throttle.write_iops_device").exists() or (BLKIO / "cgroup.procs").exists():
            cgroup = BLKIO / self._name
            cgroup.mkdir()
            if (cgroup / "blkio.throttle.write_iops_device").exists():
                self.cgroup = cgroup
            else:
                cgroup.rmdir()

    def unmount(self) -> None:
        """Remove the disk, which must no longer be in use."""
        run("umount", "-l", str(self.path))
        self._image.unlink()
        if self.cgroup is not None:
            deadline = time.monotonic() + 10
            while True:
                try:
                    return self.cgroup.rmdir()
                except OSError:  # the killed process is still exiting
                    if time.monotonic() > deadline:
                        raise
                    time.sleep(0.05)

    def slow(self, writes_per_second: int) -> None:
        """Limit the writes per second; 0 removes the limit."""
        if self.cgroup is not None:
            (self.cgroup / "blkio.throttle.write_iops_device").write_text(f"{self._device} {writes_per_second}")

    def fill(self) -> None:
        """Use up all free space."""
        with (self.path / "ballast").open("ab") as file, contextlib.suppress(OSError):
            while free := shutil.disk_usage(self.path).free:
                os.posix_fallocate(file.fileno(), file.seek(0, os.SEEK_END), max(free // 2, 4096))
                file.seek(0, os.SEEK_END)

    def empty(self) -> None:
        """Release the space that ``fill`` used."""
        (self.path / "ballast").unlink(missing_ok=True)


def is_available() -> str:
    """Return what this host lacks for such a disk, or an empty string."""
    missing = [program for program in ("mkfs.ext4", "losetup", "mount") if shutil.which(program) is None]
    if missing:
        return ", ".join(missing)
    result = subprocess.run(["losetup", "-f"], capture_output=True, text=True, check=False)
    return "" if result.returncode == 0 else f"a loop device: {result.stderr.strip()}"
