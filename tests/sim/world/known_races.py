"""Races that knarr once had. ``--plant NAME`` puts one back, to show that ordinary runs find it.

Each function patches the product for the rest of its process, and imports what it patches itself.
"""

from collections.abc import Callable

RACES: dict[str, Callable[[], None]] = {}
