"""Control groups, v2 and v1, behind one interface: :class:`knarr.cri_runtime.cgroups.base.Cgroups`."""

from knarr.cri_runtime.cgroups.base import Cgroups, Usage
from knarr.cri_runtime.cgroups.detect import detect
from knarr.cri_runtime.cgroups.limits import DeviceRule, Limits

__all__ = ["Cgroups", "DeviceRule", "Limits", "Usage", "detect"]
