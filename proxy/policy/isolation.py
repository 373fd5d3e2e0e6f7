"""Moved to ``control.api.networking.isolation``."""

from control.api.networking.isolation import *  # noqa: F403
