"""A stand-in for a directory that a virtual machine shares with its host. It needs root and bindfs."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.waiting import until

HOST_USER = ("--force-user=501", "--force-group=20", "--chown-deny", "--chgrp-deny", "--xattr-none")
"""The options with which all files belong to the first user of a Mac, and cannot be given to anyone else."""


@contextmanager
def shared_directory(host: Path, guest: Path) -> Iterator[None]:
    """Show the directory ``host`` at ``guest``. Changes that are made in ``host`` cause no events in ``guest``."""
    host.mkdir(exist_ok=True)
    guest.mkdir(exist_ok=True)
    with subprocess.Popen(["bindfs", "-f", *HOST_USER, host, guest]) as daemon:
        try:
            until(guest.is_mount, "bindfs has mounted the directory")
            yield
        finally:
            subprocess.run(["umount", "--lazy", guest], check=False)
            daemon.terminate()
