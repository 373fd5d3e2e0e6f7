"""Elastic tab stops, like Go's text/tabwriter, which kubectl describe uses.

A cell is text ended by a tab. A column is a run of consecutive lines that have a cell there, and is as wide as its
widest cell plus a gap; so blocks of lines align among themselves and not with the rest.

This module is pure (it does no I/O).
"""

from knarr.ctl.lib.sanitize import printable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

GAP = 2


def layout(lines: Sequence[str], gap: int = GAP, min_width: int = 0) -> str:
    """Expand the tabs in the lines to spaces, and end each line with a newline."""
    cells = [printable(line).split("\t") for line in lines]
    widths: list[list[int]] = [[] for _ in cells]
    _measure(cells, widths, 0, len(cells), 0)
    widths = [[max(width + gap, min_width) for width in row] for row in widths]
    return "".join(_line(row, widths[at]) + "\n" for at, row in enumerate(cells))


def _measure(cells: Sequence[list[str]], widths: list[list[int]], start: int, end: int, column: int) -> None:
    """Compute the width of ``column`` for each run of consecutive lines, and then recurse into the next column."""
    at = start
    while at < end:
        if len(cells[at]) - 1 <= column:
            at += 1
            continue
        stop = at
        while stop < end and len(cells[stop]) - 1 > column:
            stop += 1
        width = max(len(cells[line][column]) for line in range(at, stop))
        for line in range(at, stop):
            widths[line].append(width)
        _measure(cells, widths, at, stop, column + 1)
        at = stop


def _line(row: Sequence[str], widths: Sequence[int]) -> str:
    return "".join(cell.ljust(width) for cell, width in zip(row, widths, strict=False)) + row[-1]
