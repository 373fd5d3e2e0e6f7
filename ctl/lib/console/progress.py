"""Displays the progress of image pulls, pushes and builds, updating lines in place on a terminal."""

import sys

from knarr.ctl.lib.messages import format_message
from knarr.ctl.lib.sanitize import printable
lazy from knarr.ctl.lib.console.tty_progress import LiveSteps
lazy from knarr.formats.units import human_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import SimpleNamespace
    from typing import TextIO

    from knarr.protos.knarr.images_pb2 import Progress


_BAR_CHARACTERS = 30
_STATUS_LABELS = {
    "downloading": "Downloading",
    "pushing": "Pushing",
    "exists": "Already exists",
    "done": "Complete",
    "mounted": "Mounted from another repository",
    "unpacking": "Unpacking",
    "unpacked": "Unpacked",
}


class Transfer:
    """Displays the progress of a pull, push or load, with one line for each layer."""

    def __init__(self, out: TextIO | None = None, quiet: bool = False) -> None:
        self._out = out or sys.stdout
        self._quiet = quiet
        self._live = self._out.isatty()
        self._lines: dict[str, str] = {}

    def show(self, progress: Progress | SimpleNamespace) -> None:
        """Process one progress message."""
        if self._quiet:
            return
        if progress.text:
            print(printable(progress.text), file=self._out, flush=True)
            self._lines.clear()  # the lines above have moved
        if not progress.id:
            return
        name = progress.id.partition(":")[2][:12]
        if self._live:
            self._replace(name, f"{name}: {_state(progress)}")
        elif self._lines.get(name) != progress.status:
            self._lines[name] = progress.status
            print(f"{name}: {_STATUS_LABELS.get(progress.status, progress.status)}", file=self._out, flush=True)

    def _replace(self, name: str, line: str) -> None:
        """Rewrite the layer's line in place."""
        if name not in self._lines:
            self._lines[name] = line
            self._out.write(line + "\n")
        else:
            up = len(self._lines) - list(self._lines).index(name)
            self._out.write(f"\x1b[{up}A\r\x1b[K{line}\x1b[{up}B\r")
        self._out.flush()


def _state(progress: Progress | SimpleNamespace) -> str:
    word = _STATUS_LABELS.get(progress.status, progress.status)
    if progress.status not in ("downloading", "unpacking", "pushing") or not progress.total_bytes:
        return word
    done = min(progress.current_bytes / progress.total_bytes, 1)
    bar = ("=" * int(done * _BAR_CHARACTERS) + ">").ljust(_BAR_CHARACTERS + 1)[: _BAR_CHARACTERS + 1]
    return f"{word} [{bar}] {human_size(progress.current_bytes)}/{human_size(progress.total_bytes)}"


def build_display(out: TextIO, style: str = "auto", quiet: bool = False, explain: bool = False) -> Steps | LiveSteps:
    """Return the build progress display for ``style``, which is ``tty``, ``plain`` or ``auto``."""
    if style == "tty" or (style == "auto" and out.isatty() and not quiet):
        return LiveSteps(out, explain)
    return Steps(out, quiet, explain)


class Steps:
    """Displays the progress of a build as plain lines of text."""

    def __init__(self, out: TextIO | None = None, quiet: bool = False, explain: bool = False) -> None:
        self._out = out or sys.stdout
        self._quiet = quiet
        self._explain = explain
        self._latest = ""

    def show(self, progress: Progress) -> None:
        """Process one progress message."""
        if self._quiet:
            return
        match progress.status:
            case "running":
                self._latest = progress.id
                self._print(f"Step {progress.id} : {progress.text}")
            case "cached":
                self._print_for_step(progress, " ---> Using cache")
            case "missed":
                if self._explain:
                    self._print_for_step(progress, f" ---> Cache miss: {progress.text}")
            case "working":
                size = human_size(progress.current_bytes)
                self._print_for_step(progress, f" ---> {progress.text.capitalize()}: {size}")
            case "failed":
                self._print_for_step(progress, f" ---> Failed: {progress.text}")
            case "warning":
                self._print(format_message(f"warning: {progress.text}", self._out))
            case "ended" | "exited":
                pass
            case _ if progress.text:
                self._print_for_step(progress, progress.text)

    def close(self) -> None:
        """Do nothing, because plain output needs no cleanup."""

    def _print_for_step(self, progress: Progress, line: str) -> None:
        """Print a line of a build step's output, prefixed with the step number if another step has started since."""
        mark = f"[{progress.id}] " if progress.id and progress.id != self._latest else ""
        self._print(mark + line)

    def _print(self, line: str) -> None:
        print(line, file=self._out, flush=True)
