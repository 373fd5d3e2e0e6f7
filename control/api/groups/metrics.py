"""The kinds of metrics.k8s.io/v1beta1."""

from knarr.control.api.groups.group import Group
from knarr.control.api.kind import MEASURED

GROUP = Group("metrics.k8s.io", "v1beta1")

KINDS = (
    GROUP.kind(
        "NodeMetrics",
        "nodes",
        namespaced=False,
        source=MEASURED,
    ),
    GROUP.kind(
        "PodMetrics",
        "pods",
        namespaced=True,
        source=MEASURED,
    ),
)
