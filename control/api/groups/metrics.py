"""The kinds of metrics.k8s.io, whose versions v1beta1 and v1 have the same fields."""

from knarr.control.api.groups.group import Group
from knarr.control.api.kind import MEASURED

NAME = "metrics.k8s.io"
VERSIONS = ("v1beta1", "v1")
"""The API versions that knarr serves. v1beta1 is the default, because older clusters serve it too."""

KINDS = tuple(
    Group(NAME, version).kind(kind, plural, namespaced=plural == "pods", source=MEASURED)
    for version in VERSIONS
    for kind, plural in (("NodeMetrics", "nodes"), ("PodMetrics", "pods"))
)
