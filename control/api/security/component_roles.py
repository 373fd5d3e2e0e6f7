"""The RBAC rules that knarr's components have on both knarr's and Kubernetes' API server.

This module is pure (it does no I/O).
"""

from knarr.control.api.gateway import names as gateway
from knarr.control.api.security import nodecertificates
from knarr.protos.k8s import rbac_v1_pb2 as rbac

GROUP = "rbac.authorization.k8s.io"
READ = "get list watch"


def rule(verbs: str, group: str, resources: str, names: str = "") -> rbac.PolicyRule:
    """Build a rule from space-separated lists."""
    return rbac.PolicyRule(
        verbs=verbs.split(), apiGroups=[group], resources=resources.split(), resourceNames=names.split()
    )


def subject(kind: str, name: str) -> rbac.Subject:
    """Build an RBAC subject for a User or a Group."""
    return rbac.Subject(kind=kind, apiGroup=GROUP, name=name)


EVENTS = rbac.PolicyRule(verbs=["create", "patch", "update"], apiGroups=["", "events.k8s.io"], resources=["events"])
PROXY = (
    EVENTS,
    rule(READ, "", "endpoints nodes services"),
    rule(READ, "discovery.k8s.io", "endpointslices"),
    rule(READ, "networking.k8s.io", "ingressclasses ingresses networkpolicies"),
    rule(READ, gateway.GROUP, " ".join(resource.partition(".")[0] for resource in gateway.RESOURCES)),
    rule(READ, "apiextensions.k8s.io", "customresourcedefinitions", " ".join(gateway.RESOURCES)),
)
HOLLOW_NODES = (
    rule(f"{READ} delete", "", "pods"),
    rule("create update patch", "", "nodes nodes/status pods/status"),
    rule("get create update", "coordination.k8s.io", "leases"),
    rule("get", "node.k8s.io", "runtimeclasses"),
    rule("list watch", "", "persistentvolumeclaims"),
    rule("list watch create delete", "", "persistentvolumes"),
    rule("get", "storage.k8s.io", "storageclasses"),
)

PROXY_SUBJECTS = (subject("User", "system:kube-proxy"), subject("Group", nodecertificates.GROUP))
"""The RBAC subjects that proxies run as. On a host that joined the cluster, the proxy uses its node's identity."""
PROXY_ON_DEMAND = "knarr:proxy-on-demand"
"""The name of the roles that ``knarr.control.addons.proxy_access`` maintains."""
