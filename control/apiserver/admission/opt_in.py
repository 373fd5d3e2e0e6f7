"""Admission plugins that run only if they are listed in ``--enable-admission-plugins``.

Source: Kubernetes' reference "Admission Control".
"""

from knarr.control.api.errors import InternalError, forbidden, not_found
from knarr.control.api.kinds import UnknownKind, by_name
from knarr.control.api.validation.resources import is_extended
from knarr.control.apiserver.auth.authorization import is_allowed
from knarr.control.apiserver.requests.request import Attributes, Request
from knarr.control.apiserver.store.feed import Feed
from knarr.protos.k8s.core_v1_pb2 import Namespace, Pod, Toleration
from knarr.protos.k8s.meta_v1_pb2 import OwnerReference

NAMESPACES = by_name("namespaces")
HOSTNAME = "kubernetes.io/hostname"
NODE_SELECTOR = "scheduler.alpha.kubernetes.io/node-selector"
CONTAINER_LISTS = ("initContainers", "containers")
NO_REASON = ": , <nil>"
"""The suffix of kube-apiserver's error message when RBAC denies a request without a reason."""


def _writes(request: Request, native: str) -> bool:
    return request.kind.native == native and request.obj is not None and not request.subresource


def _namespace_of(request: Request, feed: Feed) -> Namespace:
    namespace: Namespace | None = feed.cache(NAMESPACES).get(NAMESPACES.registry_prefix + request.namespace)
    if namespace is None:
        raise not_found(NAMESPACES, request.namespace)
    return namespace


def require_namespace(request: Request, feed: Feed) -> None:
    """Refuse writes in a namespace that does not exist."""
    if request.kind.namespaced:
        _namespace_of(request, feed)


def check_owner_permissions(request: Request, feed: Feed) -> None:
    """Check that the user may change the object's owner references.

    Changing owner references requires permission to delete the object. Setting ``blockOwnerDeletion`` requires
    permission to update the owner's finalizers.
    """
    kind = request.kind
    if request.obj is None or (kind.native, request.subresource) == ("Pod", "status"):
        return
    owners = [*request.obj.metadata.ownerReferences]
    previous = [*request.old.metadata.ownerReferences] if request.old is not None else []
    if owners == previous:
        return
    deletion = Attributes.of("delete", kind, request.namespace, request.name, request.subresource)
    if request.verb != "create" and not is_allowed(request.user, deletion, feed):
        raise forbidden(kind, request.name, f"cannot set an ownerRef on a resource you can't delete{NO_REASON}")
    if is_allowed(request.user, Attributes("update", "*/finalizers", "*", "", "*"), feed):
        return
    blocked = {owner.uid for owner in previous if owner.blockOwnerDeletion}
    for owner in owners:
        if owner.blockOwnerDeletion and owner.uid not in blocked and (reason := _blocking_denial(owner, request, feed)):
            raise forbidden(kind, request.name, f"cannot set blockOwnerDeletion {reason}")


def _blocking_denial(owner: OwnerReference, request: Request, feed: Feed) -> str:
    try:
        kind = feed.kinds.by_kind(owner.apiVersion, owner.kind)
    except UnknownKind:
        return (
            f"in this case because cannot find RESTMapping for APIVersion {owner.apiVersion} Kind {owner.kind}: "
            f'no matches for kind "{owner.kind}" in version "{owner.apiVersion}"'
        )
    if is_allowed(request.user, Attributes.of("update", kind, request.namespace, owner.name, "finalizers"), feed):
        return ""
    return f"if an ownerReference refers to a resource you can't set finalizers on{NO_REASON}"


def _images(pod: Pod) -> set[str]:
    return {container.image for field in CONTAINER_LISTS for container in getattr(pod.spec, field)}


def _pull_policies(request: Request) -> list[tuple[str, object, str]]:
    """Locate the pull policies of a pod, as (path, protobuf message, field name) tuples.

    The list is empty unless the request adds an image to a pod.
    """
    if not _writes(request, "Pod") or (request.old is not None and _images(request.obj) <= _images(request.old)):
        return []
    spec = request.obj.spec
    policies = list[tuple[str, object, str]]()
    for field in CONTAINER_LISTS:
        for index, container in enumerate(getattr(spec, field)):
            policies.append((f"spec.{field}[{index}]", container, "imagePullPolicy"))
    for index, volume in enumerate(spec.volumes):
        if volume.volumeSource.HasField("image"):
            policies.append((f"spec.volumes[{index}].image", volume.volumeSource.image, "pullPolicy"))
    return policies


def set_pull_always(request: Request, feed: Feed) -> None:
    """Set all pull policies of a pod to Always."""
    for _, message, field in _pull_policies(request):
        setattr(message, field, "Always")


def check_pull_always(request: Request, feed: Feed) -> None:
    """Reject a pod if a webhook has changed a pull policy to something other than Always."""
    for path, message, field in _pull_policies(request):
        if (policy := getattr(message, field)) != "Always":
            reason = f'{path}.{field}: Unsupported value: "{policy}": supported values: "Always"'
            raise forbidden(request.kind, request.name, reason)


def deny_external_ips(request: Request, feed: Feed) -> None:
    """Refuse to add external IPs to a Service."""
    if _writes(request, "Service"):
        previous = request.old.spec.externalIPs if request.old is not None else ()
        if set(request.obj.spec.externalIPs).difference(previous):
            raise forbidden(request.kind, request.name, "Use of external IPs is denied by admission control")


def tolerate_extended_resources(request: Request, feed: Feed) -> None:
    """Let a pod tolerate the taints that are named after the extended resources that it requests."""
    if not _writes(request, "Pod"):
        return
    spec = request.obj.spec
    requested = {
        name for container in (*spec.containers, *spec.initContainers) for name in container.resources.requests
    }
    present = {(item.key, item.operator, item.effect) for item in spec.tolerations}
    for name in sorted(filter(is_extended, requested)):
        if (name, "Exists", "NoSchedule") not in present:
            spec.tolerations.append(Toleration(key=name, operator="Exists", effect="NoSchedule"))


def limit_anti_affinity(request: Request, feed: Feed) -> None:
    """Reject a pod whose required anti-affinity uses a topology key other than the hostname."""
    if not _writes(request, "Pod"):
        return
    for term in request.obj.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution:
        if term.topologyKey != HOSTNAME:
            reason = f"has TopologyKey {term.topologyKey} but only key {HOSTNAME} is allowed"
            raise forbidden(request.kind, request.name, f"affinity.PodAntiAffinity.RequiredDuringScheduling {reason}")


def add_node_selector(request: Request, feed: Feed) -> None:
    """Add the node selector in the namespace's annotation to a new pod. Refuse a pod that contradicts it."""
    if request.verb != "create" or not _writes(request, "Pod"):
        return
    text = _namespace_of(request, feed).metadata.annotations.get(NODE_SELECTOR)
    selector = request.obj.spec.nodeSelector
    for term in text.split(",") if text else ():
        if term.count("=") != 1:
            raise InternalError(f"invalid selector: [{term.replace('=', ' ')}]")
        key, value = map(str.strip, term.split("="))
        if selector.get(key, value) != value:
            reason = "pod node label selector conflicts with its namespace node label selector"
            raise forbidden(request.kind, request.name, reason)
        selector[key] = value
