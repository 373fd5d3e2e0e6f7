"""Shows a build on a terminal: a line per finished step, and below these the last output of the running steps.

Only the lower part is redrawn, so a build may have more lines than the screen.
"""

import re
import shutil
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TextIO

from knarr.formats.units import human_size

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2 import Progress

TAIL_LINES = 6
_CONTROL = re.compile(r"\x1b\[[0-9;?]*[ -/]*[@-~]|\x1b.|[\x00-\x08\x0b-\x1f\x7f]")


@dataclass
class _Step:
    """A running step."""

    text: str
    cached: bool = False
    tail: deque[str] = field(default_factory=lambda: deque(maxlen=TAIL_LINES))


class LiveSteps:
    """Displays the progress of a build on a terminal, updating the running steps in place."""

    def __init__(self, out: TextIO, explain: bool = False) -> None:
        self._out = out
        self._explain = explain
        self._steps: dict[str, _Step] = {}
        self._work: dict[str, str] = {}
        """The progress of long file operations by step. The key is empty for the context and base images."""
        self._drawn = 0

    def show(self, progress: Progress) -> None:
        """Process one progress message."""
        step = self._steps.get(progress.id)
        self._work.pop("", None)
        self._work.pop(progress.id, None)
        match progress.status:
            # This begins a stage, which has no "ended" message.
            case "running" if progress.text.startswith("FROM "):
                return self._draw(f" => [{progress.id}] {progress.text}")
            case "running":
                self._steps[progress.id] = _Step(progress.text)
            case "cached" if step:
                step.cached = True
            case "missed" if self._explain:
                return self._draw(f"    [{progress.id}] cache miss: {progress.text}")
            case "ended" if step:
                del self._steps[progress.id]
                outcome = "CACHED" if step.cached else f"{progress.text}s"
                return self._draw(f" => [{progress.id}] {step.text}", outcome)
            case "working":
                self._work[progress.id] = f"{progress.text}: {human_size(progress.current_bytes)}"
            case "output" if step:
                step.tail.append(_plain(progress.text))
            case "failed":
                self._steps.clear()
                return self._draw(f" => [{progress.id}] FAILED")
            case "warning":
                return self._draw(f"warning: {progress.text}")
        self._draw()

    def close(self) -> None:
        """Close the display, leaving the output on the screen and the cursor below it."""
        self._drawn = 0
        self._steps.clear()

    def _draw(self, line: str = "", right: str = "") -> None:
        """Print ``line`` permanently, if given, and redraw the running steps below it."""
        columns = shutil.get_terminal_size().columns
        below = [text for number, step in self._steps.items() for text in _lines(number, step)]
        below += [f"    [{number}] {text}" if number else f" -> {text}" for number, text in self._work.items()]
        rows = [*([_row(line, right, columns)] if line else []), *(_row(text, "", columns) for text in below)]
        up = f"\x1b[{self._drawn}A" if self._drawn else ""
        self._out.write(f"{up}\r\x1b[J" + "".join(f"{row}\n" for row in rows))
        self._out.flush()
        self._drawn = len(below)


def _lines(number: str, step: _Step) -> list[str]:
    return [f" -> [{number}] {step.text}", *(f"    {line}" for line in step.tail)]


def _plain(text: str) -> str:
    """Strip control codes from a line of output. If carriage returns overwrite the line, keep only the final text."""
    return _CONTROL.sub("", text.rstrip("\r").rpartition("\r")[2].expandtabs())


def _row(text: str, right: str, columns: int) -> str:
    """Truncate a text to one row of the screen."""
    width = max(columns - 1 - (len(right) + 1 if right else 0), 1)
    text = _plain(text.replace("\n", " "))
    return f"{text[:width]} {right}" if right else text[:width]
