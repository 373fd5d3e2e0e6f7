"""Decides which volumes of a service a reset deletes.

A volume is deleted only if the project has created it, and nothing but the service uses it.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from typing import NamedTuple


class Volume(NamedTuple):
    """A volume or host directory that the service mounts. ``name`` is shown to the user."""

    name: str
    is_own: bool
    """Whether the project owns the volume."""
    other_users: Sequence[str] = ()
    is_retained: bool = False
    """Whether the reclaim policy would keep the data after the claim is deleted."""


class ResetPlan(NamedTuple):
    """The volumes that a reset deletes, and the reason for keeping each other volume."""

    deleted: list[str]
    kept: dict[str, str]


def plan_reset(volumes: Sequence[Volume]) -> ResetPlan:
    """Decide which of a service's volumes to delete and which to keep."""
    reasons = {volume.name: _reason_to_keep(volume) for volume in volumes}
    deleted = [name for name, reason in reasons.items() if not reason]
    kept = {name: reason for name, reason in reasons.items() if reason}
    return ResetPlan(deleted, kept)


def _reason_to_keep(volume: Volume) -> str:
    if not volume.is_own:
        return "'ctl dev' did not create it for this project"
    if volume.other_users:
        return f"it is also used by {', '.join(sorted(volume.other_users))}"
    if volume.is_retained:
        return "its PersistentVolume would keep the data"
    return ""
