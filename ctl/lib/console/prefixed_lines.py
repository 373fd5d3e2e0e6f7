"""Interleaves the output of several sources, prefixing each line with its source's name."""

import os
import threading
from collections.abc import Callable, Sequence
from functools import partial
from itertools import cycle

from knarr.ctl.lib.console.fd_output import write_all

COLORS = (36, 33, 32, 35, 34)
SOURCES_MAX = 1000
"""The maximum number of sources whose assigned colors are remembered."""


class PrefixedLines:
    """Writes to stdout, from any thread. The prefixes are aligned, and colored on a terminal."""

    def __init__(self, has_prefix: bool = True, has_color: bool = True) -> None:
        self._has_prefix = has_prefix
        self._has_color = has_color and os.isatty(1) and not os.environ.get("NO_COLOR")
        self._colors: dict[str, int] = {}
        self._next_colors = cycle(COLORS)
        self._width = 0
        self._lock = threading.Lock()
        self.output: Callable[[bytes], object] = partial(write_all, 1)

    def add_source(self, name: str) -> None:
        """Assign a color to a source, and widen the prefix column to fit the source's name."""
        with self._lock:
            self._colors[name] = self._colors.pop(name, 0) or next(self._next_colors)
            self._width = max(self._width, len(name))
            if len(self._colors) > SOURCES_MAX:
                del self._colors[next(iter(self._colors))]

    def write(self, name: str, lines: Sequence[bytes]) -> None:
        """Print ``lines``, which have no line endings, with the source's name as a prefix."""
        with self._lock:
            prefix = f"{name:{self._width}}  | " if self._has_prefix else ""
            if prefix and self._has_color:
                prefix = f"\x1b[{self._colors.get(name, COLORS[0])}m{prefix}\x1b[0m"
            self.output(b"".join(prefix.encode() + line + b"\n" for line in lines))
