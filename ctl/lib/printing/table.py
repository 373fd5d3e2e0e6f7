"""Formats tables: left-aligned columns three spaces apart, with no trailing padding.

kubectl, docker and crictl differ only in the minimum width of a column. ``tabwriter.py`` is for descriptions, in which
each block of lines has its own columns.

This module is pure (it does no I/O).
"""

from knarr.ctl.lib.sanitize import cell as one_line

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

GAP = 3
KUBECTL, DOCKER, CRICTL = 6, 10, 20
"""The minimum width of a column in the tables of each program, including its gap."""


def render(header: Sequence[str], rows: Sequence[Sequence[str]], min_width: int = KUBECTL) -> str:
    """Format a table as text. If ``header`` is empty, no header line is printed.

    As in kubectl, the second-to-last column is padded even if the last column is empty.
    """
    lines = [list(map(one_line, line)) for line in ([header, *rows] if header else rows)]
    columns = max(map(len, lines), default=0)
    content = [max((len(line[i]) for line in lines if len(line) > i + 1), default=0) for i in range(columns)]
    widths = [max(width + GAP, min_width) for width in content]
    return "".join("".join(_pad(line, widths)) + "\n" for line in lines)


class StreamingTable:
    """A table that is printed incrementally, using the column widths of its first rows."""

    def __init__(self) -> None:
        self.widths: list[int] = []

    def text(self, lines: Sequence[Sequence[str]]) -> str:
        """Format the next batch of rows."""
        lines = [list(map(one_line, line)) for line in lines]
        if not self.widths:
            columns = max((len(line) for line in lines), default=0)
            self.widths = [max(len(line[i]) for line in lines) for i in range(columns)]
        return render((), [_pad(line, self.widths) for line in lines])


def _pad(line: Sequence[str], widths: Sequence[int]) -> list[str]:
    """Pad every cell but the last to the width of its column."""
    return [*(cell.ljust(widths[i]) for i, cell in enumerate(line[:-1])), *line[-1:]]
