"""Records the disk contents before each change that a process makes, when installed as ``sitecustomize.py``.

``KNARR_RECORD`` names the directories to record. ``KNARR_RECORD_TO`` names the output file, a sequence of pickled
images. An image maps names to bytes (files), None (directories) or Path (symlinks). Consecutive identical images are
recorded once.
"""

import os
import pickle
import sys
import threading
from pathlib import Path
from typing import Any

Image = dict[str, bytes | Path | None]

CHANGES = {"os.mkdir", "os.rename", "os.remove", "os.rmdir", "os.symlink", "os.link", "os.truncate"}
SKIPPED = {"images", "upper", "work", "shm"}
"""Not the runtime's records: what images and containers hold."""


def photograph(tops: list[str]) -> Image:
    """Return the current files, omitting sockets and files that disappear during the scan."""
    image: Image = {}
    pending = list(tops)
    while pending:
        directory = pending.pop()
        image[directory] = None
        try:
            entries = sorted(os.scandir(directory), key=lambda dir_entry: dir_entry.name)
        except OSError:  # not created yet, or removed by another process
            continue
        for entry in entries:
            try:
                if entry.is_symlink():
                    image[entry.path] = Path(entry.path).readlink()
                elif entry.is_dir():
                    image[entry.path] = None
                    if entry.name not in SKIPPED:
                        pending.append(entry.path)
                elif entry.is_file():
                    image[entry.path] = Path(entry.path).read_bytes()
            except OSError:
                continue
    return image


class Recorder:
    """The audit hook. Its own activity is not recorded."""

    def __init__(self, tops: list[str], to: str) -> None:
        self._tops = tops
        self._file = Path(to).open("ab", buffering=0)  # noqa: SIM115 -- until the process ends
        self._lock = threading.Lock()
        self._inside = threading.local()
        self._last: Image = {}

    def __call__(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in CHANGES and not (event == "open" and _writes(args)):
            return
        if getattr(self._inside, "it", False):
            return
        self._inside.it = True
        try:
            with self._lock:
                image = photograph(self._tops)
                if image != self._last:
                    pickle.dump(image, self._file)
                    self._last = image
        finally:
            self._inside.it = False


def _writes(args: tuple[Any, ...]) -> bool:
    flags = args[2] if len(args) > 2 and isinstance(args[2], int) else 0
    return bool(flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC))


if "KNARR_RECORD" in os.environ:
    sys.addaudithook(Recorder(os.environ["KNARR_RECORD"].split(":"), os.environ["KNARR_RECORD_TO"]))
