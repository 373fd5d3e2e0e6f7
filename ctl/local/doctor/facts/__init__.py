"""Reads facts about this host lazily, when a check first needs them. It makes no decisions.

Tests pass an object with fake facts to a check instead.
"""

from knarr.ctl.local.doctor.facts.cluster import Certificate, Cluster
from knarr.ctl.local.doctor.facts.disk import Disk, DiskAndClock
from knarr.ctl.local.doctor.facts.host_platform import Platform
from knarr.ctl.local.doctor.facts.kernel import LOGIND, PROC, SYS, Cgroups
from knarr.ctl.local.doctor.facts.limits import Limits
from knarr.ctl.local.doctor.facts.network import CNI, Network
from knarr.ctl.local.doctor.facts.parsing import FactUnavailable, Mount, mount_of, parse_config, parse_mounts

__all__ = [
    "CNI",
    "LOGIND",
    "PROC",
    "SYS",
    "Certificate",
    "Cgroups",
    "Disk",
    "FactUnavailable",
    "Facts",
    "Mount",
    "mount_of",
    "parse_config",
    "parse_mounts",
]


class Facts(Platform, DiskAndClock, Limits, Network, Cluster):
    """The facts about this host. A fact that cannot be read raises OSError or FactUnavailable."""
