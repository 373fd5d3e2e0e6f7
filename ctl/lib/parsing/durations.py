"""Durations as kubectl's flags take them. Pure."""

from ctl.lib.errors import CtlError
from knarr import units


def parse_duration(text: str) -> float:
    """Seconds of a Go duration (``1h30m``, ``500ms``, ``0``). Raises CtlError for anything else."""
    try:
        return units.parse_duration(text) / 1e9
    except ValueError as err:
        raise CtlError(f'invalid duration "{text}": {err}') from err
