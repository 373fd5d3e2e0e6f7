"""Keeps track of a container's own terminals, because its /dev/pts is the host's, which has those of other programs."""

import os
from contextlib import suppress

from knarr.linux.constants import O_PATH

DIRECTORY = b"/dev/pts"


class Terminals:
    """The pseudoterminals that a container has opened or was started with."""

    def __init__(self) -> None:
        self._held: dict[bytes, int] = {}
        """A descriptor of each terminal's file. It shows when the terminal is closed, and its number is free again."""

    def add(self, path: bytes) -> None:
        """Let the container see the file at the host path ``path``, if that is a pseudoterminal. Raises OSError."""
        directory, _, name = path.rpartition(b"/")
        if directory == DIRECTORY and not self.shows(name):
            self._held[name] = os.open(path, O_PATH)

    def shows(self, name: bytes) -> bool:
        """Return whether the container may see this entry of /dev/pts."""
        if name in self._held:
            with suppress(OSError):
                if os.fstat(self._held[name]).st_nlink:
                    return True
            os.close(self._held.pop(name))
        return name == b"ptmx"
