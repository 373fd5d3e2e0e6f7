"""Moved to ``knarr.ranges``."""

from knarr.ranges import *  # noqa: F403
