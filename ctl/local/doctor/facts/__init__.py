"""Reads facts about this host lazily, when a check first needs them. It makes no decisions.

Tests pass an object with fake facts to a check instead.
"""

from importlib import import_module
from typing import TYPE_CHECKING, NoReturn

from knarr.ctl.local.doctor.facts.installation import Program


def _load(module: str, name: str) -> type:
    """Import a class. If that fails, return a stub class that raises ImportError only when an attribute is used."""
    try:
        part: type = getattr(import_module(f"{__name__}.{module}"), name)
    except Exception as err:
        cause = err

        def fail(self: object, fact: str) -> NoReturn:
            raise ImportError(f"cannot import {__name__}.{module}") from cause

        return type(name, (), {"__getattr__": fail})
    return part


if TYPE_CHECKING:
    from knarr.ctl.local.doctor.facts.cluster import ClusterFacts
    from knarr.ctl.local.doctor.facts.disk import DiskAndClock
    from knarr.ctl.local.doctor.facts.host_platform import Platform
    from knarr.ctl.local.doctor.facts.limits import Limits
    from knarr.ctl.local.doctor.facts.network import Network
else:
    ClusterFacts = _load("cluster", "ClusterFacts")
    DiskAndClock = _load("disk", "DiskAndClock")
    Platform = _load("host_platform", "Platform")
    Limits = _load("limits", "Limits")
    Network = _load("network", "Network")


class Facts(Platform, DiskAndClock, Limits, Network, ClusterFacts, Program):
    """The facts about this host. A fact that cannot be read raises OSError or FactUnavailable."""
