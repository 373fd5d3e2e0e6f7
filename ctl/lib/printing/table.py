"""Formats tables as kubectl does: left-aligned columns three spaces apart, with no trailing padding. Pure."""

from __future__ import annotations

from ctl.lib.sanitize import cell as one_line

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

GAP = 3
CELL_MIN = 6
"""The minimum width of a column, including its gap."""


def render(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """The table as text, each line ended by a newline; an empty ``header`` prints none.

    Like kubectl's tab writer, this pads the last column but one even if the last one is empty.
    """
    lines = [header, *rows] if header else list(rows)
    return "".join(line + "\n" for line in align(lines, GAP))


class StreamingTable:
    """A table to which rows are added after it was printed. They are aligned with its first rows."""

    def __init__(self) -> None:
        self.widths: list[int] = []

    def text(self, lines: Sequence[Sequence[str]]) -> str:
        """The next lines, each ended by a newline."""
        lines = [list(map(one_line, line)) for line in lines]
        if not self.widths:
            columns = max((len(line) for line in lines), default=0)
            self.widths = [max(len(line[i]) for line in lines) for i in range(columns)]
        padded = [[*(cell.ljust(self.widths[i]) for i, cell in enumerate(line[:-1])), *line[-1:]] for line in lines]
        return "".join(f"{line}\n" for line in align(padded, GAP))


def align(lines: Sequence[Sequence[str]], gap: int) -> list[str]:
    """Pad every cell but a line's last to its column's width plus ``gap``, at least to CELL_MIN."""
    lines = [list(map(one_line, line)) for line in lines]
    columns = max((len(line) for line in lines), default=0)
    content = [max((len(line[i]) for line in lines if len(line) > i + 1), default=0) for i in range(columns)]
    widths = [max(width + gap, CELL_MIN) for width in content]
    return ["".join([*(cell.ljust(widths[i]) for i, cell in enumerate(line[:-1])), *line[-1:]]) for line in lines]
