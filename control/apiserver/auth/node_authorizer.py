"""The node authorizer: a node may read what its own pods need, and nothing that belongs to other pods.

It authorizes verbs; ``noderestriction.py`` then checks the objects that a node writes. docs/reference/differences.md
gives the reason for each permission that Kubernetes' nodes do not have.
Source: Kubernetes' reference "Using Node Authorization".
"""

from collections.abc import Callable, Iterator
from typing import Any

from knarr.control.api.cluster import apiservers
from knarr.control.api.cluster.nodes import LEASE_NAMESPACE, UPGRADE_LEASE
from knarr.control.api.formats.selectors import required_value
from knarr.control.api.gateway.gateways import certificate_secrets, resolve_gateways, selects_namespaces
from knarr.control.api.kinds import by_name
from knarr.control.api.networking import ingress
from knarr.control.api.pods import references
from knarr.control.api.security.component_roles import EVENTS, READ, rule
from knarr.control.api.security.rules import allows
from knarr.control.api.storage import claims
from knarr.control.apiserver.auth.default_roles import REVIEWS
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of, prefix_of

EVERY_NODE = (
    EVENTS,
    *REVIEWS,
    rule("create", "authorization.k8s.io", "localsubjectaccessreviews"),
    rule(f"create {READ}", "certificates.k8s.io", "certificatesigningrequests"),
    rule(READ, "certificates.k8s.io", "clustertrustbundles"),
    rule(READ, "storage.k8s.io", "csidrivers"),
    rule("get", "storage.k8s.io", "storageclasses"),
    rule(READ, "node.k8s.io", "runtimeclasses"),
    # NodeRestriction limits the following writes to the node's own objects.
    rule("create update patch delete", "", "nodes"),
    rule("update patch", "", "nodes/status pods/status"),
    rule("create delete", "", "pods persistentvolumes"),
    rule("create", "", "pods/eviction"),
    rule("create", "certificates.k8s.io", "podcertificaterequests"),
    rule("create", "resource.k8s.io", "resourceslices"),
    rule("create", "storage.k8s.io", "csinodes"),
)
"""The RBAC rules that apply to every node. Read access to Nodes and Services comes from the role ``knarr:proxy``."""

LISTS = ("list", "watch")
CHANGES = ("get", "update", "patch", "delete")


def is_node_allowed(node: str, request: Attributes, feed: Feed) -> bool:
    """Whether the node authorizer allows a node to make ``request``."""
    check = CHECKS.get((request.group, request.resource))
    if check is not None and check(node, request, feed):
        return True
    if any(allows(node_rule, request.verb, request.group, request.resource) for node_rule in EVERY_NODE):
        return True
    return is_proxy_allowed(request, feed)


def is_proxy_allowed(request: Attributes, feed: Feed) -> bool:
    """Return whether the proxy needs this access to serve an existing NetworkPolicy, Ingress or Gateway."""
    if request.group or request.verb not in READ.split():
        return False
    if request.resource in ("pods", "namespaces") and len(feed.cache(by_name("networkpolicies"))) > 0:
        return True
    if request.resource == "namespaces":
        return selects_namespaces(resolve_gateways(_GatewayObjects(feed)))
    if request.resource != "secrets" or not request.namespace or not request.name:
        return False
    secret = (request.name, required_value(request.field_selector, "type"))
    if secret[1] == ingress.TLS_SECRET:
        certificates = certificate_secrets(resolve_gateways(_GatewayObjects(feed)))
        if f"{request.namespace}/{request.name}" in certificates:
            return True
    classes = {ingress_class.metadata.name: ingress_class for ingress_class in _list("ingressclasses", "", feed)}
    served = (obj for obj in _list("ingresses", request.namespace, feed) if ingress.is_served(obj, classes))
    return any(secret in ingress.secrets_of(obj) for obj in served)


class _GatewayObjects:
    """Exposes the cached Gateway API objects through the ``references.Cluster`` interface."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed

    def list(self, resource: str) -> Iterator[Any]:
        for kind in self._feed.kinds.defined().get(resource, ())[:1]:
            yield from (item.obj for item in self._feed.cache(kind).items(prefix_of(kind, "")))

    def get(self, resource: str, key: str) -> None:
        # The proxy's permissions do not depend on any other objects.
        return None


def _get(plural: str, namespace: str, name: str, feed: Feed) -> Any:
    kind = by_name(plural)
    return feed.cache(kind).get(key_of(kind, namespace, name))


def _list(plural: str, namespace: str, feed: Feed) -> Iterator[Any]:
    kind = by_name(plural)
    return (item.obj for item in feed.cache(kind).items(prefix_of(kind, namespace)))


def _is_referenced(node: str, request: Attributes, feed: Feed) -> bool:
    """Whether a pod on the node references the requested object."""
    reference = (request.resource.partition("/")[0], request.name)
    return reference in feed.nodes.references(node).get(request.namespace, ())


def _is_on_node(node: str, request: Attributes, feed: Feed) -> bool:
    """Whether ``spec.nodeName`` of the requested object is the node."""
    obj = _get(request.resource, request.namespace, request.name, feed)
    return obj is not None and obj.spec.nodeName == node


def _selects(node: str, request: Attributes, field: str = "spec.nodeName") -> bool:
    """Whether the request's field selector requires ``field`` to equal the node's name."""
    return required_value(request.field_selector, field) == node


def volumes_of(node: str, feed: Feed) -> Iterator[Any]:
    """Yield the PersistentVolumes that are bound to the claims of the node's pods."""
    for namespace, referenced in feed.nodes.references(node).items():
        for name in (name for plural, name in referenced if plural == "persistentvolumeclaims"):
            claim = _get("persistentvolumeclaims", namespace, name, feed)
            volume = _get("persistentvolumes", "", claim.spec.volumeName, feed) if claim is not None else None
            # A user can put any volume name in a claim, so the volume's claimRef must agree.
            if volume is not None and claims.belongs_to(volume, claim):
                yield volume


def _secret(node: str, request: Attributes, feed: Feed) -> bool:
    if request.verb not in READ.split():
        return False
    reference = (request.namespace, request.name)
    return _is_referenced(node, request, feed) or any(
        reference in references.secrets_of(v) for v in volumes_of(node, feed)
    )


def _config_map(node: str, request: Attributes, feed: Feed) -> bool:
    lists_servers = (request.namespace, request.name) == (apiservers.NAMESPACE, apiservers.NAME)
    return request.verb in READ.split() and (lists_servers or _is_referenced(node, request, feed))


def _pod(node: str, request: Attributes, feed: Feed) -> bool:
    return request.verb in READ.split() and (_selects(node, request) or _is_on_node(node, request, feed))


def _claim(node: str, request: Attributes, feed: Feed) -> bool:
    if request.verb in LISTS:
        return _selects(node, request, claims.NODE_FIELD)
    return request.verb == "get" and _is_referenced(node, request, feed)


def _volume(node: str, request: Attributes, feed: Feed) -> bool:
    if request.verb in LISTS:
        return _selects(node, request, claims.NODE_FIELD)
    return request.verb == "get" and any(volume.metadata.name == request.name for volume in volumes_of(node, feed))


def _lease(node: str, request: Attributes, feed: Feed) -> bool:
    names = dict([(LEASE_NAMESPACE, node), UPGRADE_LEASE])
    if request.verb == "create":
        return request.namespace in names
    return request.verb in CHANGES and request.name == names.get(request.namespace)


def _slice(node: str, request: Attributes, feed: Feed) -> bool:
    if request.verb in (*LISTS, "deletecollection"):
        return _selects(node, request)
    return request.verb in CHANGES and _is_on_node(node, request, feed)


def _pod_certificate_request(node: str, request: Attributes, feed: Feed) -> bool:
    if request.verb in LISTS:
        return _selects(node, request)
    return request.verb == "get" and _is_on_node(node, request, feed)


Check = Callable[[str, Attributes, Feed], bool]


def _for_verbs(verbs: str, check: Check) -> Check:
    return lambda node, request, feed: request.verb in verbs.split() and check(node, request, feed)


CHECKS: dict[tuple[str, str], Check] = {
    ("", "pods"): _pod,
    ("", "secrets"): _secret,
    ("", "configmaps"): _config_map,
    ("", "serviceaccounts"): _for_verbs("get", _is_referenced),
    ("", "serviceaccounts/token"): _for_verbs("create", _is_referenced),
    ("", "persistentvolumeclaims"): _claim,
    ("", "persistentvolumeclaims/status"): _for_verbs("update patch", _is_referenced),
    ("", "persistentvolumes"): _volume,
    ("certificates.k8s.io", "podcertificaterequests"): _pod_certificate_request,
    ("coordination.k8s.io", "leases"): _lease,
    ("resource.k8s.io", "resourceclaims"): _for_verbs("get", _is_referenced),
    ("resource.k8s.io", "resourceslices"): _slice,
    ("storage.k8s.io", "csinodes"): _for_verbs(" ".join(CHANGES), lambda node, request, feed: request.name == node),
    ("storage.k8s.io", "volumeattachments"): _for_verbs("get", _is_on_node),
}
"""Maps (API group, resource) to the function that decides whether a node may access that resource."""
