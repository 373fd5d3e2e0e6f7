"""Reads facts about this host lazily, when a check first needs them. It makes no decisions.

Tests pass an object with fake facts to a check instead.
"""

from ctl.doctor.facts.cluster import Certificate, Cluster
from ctl.doctor.facts.disk import Disk, DiskAndClock
from ctl.doctor.facts.kernel import LOGIND, PROC, SYS, Cgroups
from ctl.doctor.facts.limits import Limits
from ctl.doctor.facts.network import CNI, Network
from ctl.doctor.facts.parsing import FactUnavailable, Mount, mount_of, parse_config, parse_mounts
from ctl.doctor.facts.place import Platform

__all__ = [
    "CNI",
    "LOGIND",
    "PROC",
    "SYS",
    "Certificate",
    "Disk",
    "Facts",
    "Cgroups",
    "Mount",
    "FactUnavailable",
    "mount_of",
    "parse_config",
    "parse_mounts",
]


class Facts(Platform, DiskAndClock, Limits, Network, Cluster):
    """The facts about this host. A fact that cannot be read raises OSError or FactUnavailable."""
