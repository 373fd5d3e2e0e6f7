"""Built-in admission hooks, which mutate or reject a write before validation, and the limits checked after it.

``MUTATING_HOOKS`` run before the mutating webhooks, on the object as the client sent it. ``CHECKING_HOOKS`` run on the
object as it will be stored. A hook rejects a request by raising an ApiError.
"""

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from typing import Any

from knarr.concurrency.cpu_budget import leave_loop
from knarr.control.api import meta
from knarr.control.api.admission import limits, quotas
from knarr.control.api.admission.warnings import STORAGE_CLASS
from knarr.control.api.cluster.nodes import ALLOW_UNENFORCED, POLICY_OBSTACLE
from knarr.control.api.errors import (
    NAMESPACE_TERMINATING,
    Cause,
    MethodNotAllowed,
    about,
    forbidden,
    invalid,
    not_found,
)
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.api.meta import ApiObject
from knarr.control.api.networking import ingress
from knarr.control.api.pods import devices, priorities
from knarr.control.api.pods.resources import amounts
from knarr.control.api.security.rules import allows, comparison_cost, covers
from knarr.control.api.storage import claims
from knarr.control.apiserver.admission import opt_in, plugins, resize, warnings
from knarr.control.apiserver.admission.certificates import (
    admit_certificate_request,
    authorize_attester,
    authorize_pod_signer,
    authorize_signer,
    restrict_subject,
)
from knarr.control.apiserver.admission.noderestriction import restrict_node
from knarr.control.apiserver.auth import rbac
from knarr.control.apiserver.auth.default_roles import ROLES
from knarr.control.apiserver.identity import MASTERS
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.store.cache import Cache
from knarr.control.apiserver.store.feed import DEFINITIONS, Feed
from knarr.control.apiserver.store.storage import prefix_of
from knarr.protos.k8s.core_v1_pb2 import Namespace, Pod, ResourceQuota

NAMESPACES = by_name("namespaces")
CLASSES = by_name("storageclasses")
PRIORITIES = by_name("priorityclasses")
RANGES = by_name("limitranges")
QUOTAS = by_name("resourcequotas")
INGRESS_CLASSES = by_name("ingressclasses")
RUNTIMES = by_name("runtimeclasses")
NODES = by_name("nodes")
PODS = by_name("pods")
DEFAULT_CLASSES = {
    "PersistentVolumeClaim": (CLASSES, claims.DEFAULT_CLASS_KEYS, "storageClassName"),
    "Ingress": (INGRESS_CLASSES, (ingress.DEFAULT_CLASS,), "ingressClassName"),
}
ADMISSION_INPUTS = frozenset(
    {NAMESPACES, CLASSES, INGRESS_CLASSES, RUNTIMES, PRIORITIES, RANGES, QUOTAS, DEFINITIONS, *rbac.KINDS}
)
"""The kinds that admission and authorization read from the watch caches to decide on other requests."""

PROTECTION = {"PersistentVolumeClaim": claims.CLAIM_PROTECTION, "PersistentVolume": claims.VOLUME_PROTECTION}
PERMANENT = ("default", "kube-system", "kube-public", "kube-node-lease")
DEFAULT_TOLERATION_S = 300
NOT_READY = ("node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable")
TOPOLOGY_LABELS = ("topology.kubernetes.io/zone", "topology.kubernetes.io/region")


Hook = Callable[[Request, Feed], None]
ALWAYS = ""
"""A placeholder plugin name for hooks that cannot be disabled."""


def run_hooks(hooks: Iterable[tuple[str, Hook]], enabled: Collection[str], request: Request, feed: Feed) -> None:
    """Run the hooks of the ``enabled`` plugins. Raises the ApiError of the first hook that rejects the request."""
    for plugin, hook in hooks:
        if plugin == ALWAYS or plugin in enabled:
            hook(request, feed)


def _namespace_lifecycle(request: Request, feed: Feed) -> None:
    """Refuse to create objects in a namespace that is missing or terminating, and to delete a permanent namespace."""
    if request.kind is NAMESPACES and request.verb == "delete" and request.name in PERMANENT:
        raise forbidden(NAMESPACES, request.name, "this namespace may not be deleted")
    if request.verb != "create" or not request.kind.namespaced:
        return
    namespace = _namespace(feed.cache(NAMESPACES), request.namespace)
    if namespace is None:
        raise not_found(NAMESPACES, request.namespace)
    if namespace.metadata.HasField("deletionTimestamp"):
        message_text = f"unable to create new content in namespace {request.namespace} because it is being terminated"
        message = f"namespace {request.namespace} is being terminated"
        raise forbidden(
            request.kind, request.name, message_text, [Cause(NAMESPACE_TERMINATING, message, "metadata.namespace")]
        )


def _definition_lifecycle(request: Request, feed: Feed) -> None:
    """Refuse to create a custom object while its CRD is being deleted."""
    if request.kind.custom is None or request.verb != "create":
        return
    definition = feed.cache(DEFINITIONS).get(DEFINITIONS.registry_prefix + request.kind.custom.definition)
    if definition is None or definition.metadata.HasField("deletionTimestamp"):
        message = "create not allowed while custom resource definition is terminating"
        raise MethodNotAllowed(message, about(request.kind, request.name))


def _namespace(cache: Cache, name: str) -> Namespace | None:
    return cache.get(NAMESPACES.registry_prefix + name)


def _default_tolerations(request: Request, feed: Feed) -> None:
    """Let a pod stay for five minutes on a node that is not ready or unreachable, unless it has its own tolerations."""
    if request.kind.native != "Pod" or request.subresource or request.obj is None:
        return
    tolerations = request.obj.spec.tolerations
    for key in NOT_READY:
        if not any(t.key in ("", key) and t.effect in ("", "NoExecute") for t in tolerations):
            tolerations.add(key=key, operator="Exists", effect="NoExecute", tolerationSeconds=DEFAULT_TOLERATION_S)


def _restrict_new_object(request: Request, feed: Feed) -> None:
    """Apply NodeRestriction to create requests early, before other hooks look up any referenced objects."""
    if request.verb == "create":
        restrict_node(request, feed)


def _taint_node(request: Request, feed: Feed) -> None:
    """Keep pods off a new node until the node controller has seen that it is ready."""
    if request.kind is NODES and request.verb == "create" and request.obj is not None:
        taints = request.obj.spec.taints
        if not any(taint.key == NOT_READY[0] and taint.effect == "NoSchedule" for taint in taints):
            taints.add(key=NOT_READY[0], effect="NoSchedule")


def _priority(request: Request, feed: Feed) -> None:
    """Give a pod the priority of its PriorityClass, or of the default class."""
    if request.kind.native != "Pod" or request.verb != "create" or request.obj is None:
        return
    cache = feed.cache(PRIORITIES)
    name = request.obj.spec.priorityClassName
    if name:
        priority_class = cache.get(PRIORITIES.registry_prefix + name)
        if priority_class is None:
            raise forbidden(request.kind, request.name, f"no PriorityClass with name {name} was found")
    else:
        priority_class = priorities.default_class(entry.obj for entry in cache.items(PRIORITIES.registry_prefix))
    try:
        priorities.assign(request.obj.spec, priority_class)
    except ValueError as err:
        raise forbidden(request.kind, request.name, str(err)) from err


def _runtime_class(request: Request, feed: Feed) -> None:
    """Copy the overhead and the scheduling constraints of a new pod's RuntimeClass to the pod."""
    if request.kind.native != "Pod" or request.verb != "create" or request.obj is None:
        return
    spec = request.obj.spec
    name = spec.runtimeClassName
    class_ = feed.cache(RUNTIMES).get(RUNTIMES.registry_prefix + name) if name else None
    if name and class_ is None:
        raise forbidden(request.kind, request.name, f'pod rejected: RuntimeClass "{name}" not found')
    overhead = class_.overhead.podFixed if class_ is not None else {}
    if spec.overhead and amounts(spec.overhead) != amounts(overhead):
        message = "must match that of its RuntimeClass" if class_ is not None else "requires a RuntimeClass"
        raise forbidden(request.kind, request.name, f"pod rejected: Pod's Overhead {message}: omit it")
    if class_ is None:
        return
    for resource, value in overhead.items():
        spec.overhead[resource].CopyFrom(value)
    for key, value in class_.scheduling.nodeSelector.items():
        if spec.nodeSelector.get(key, value) != value:
            reason = (
                f"pod rejected: its RuntimeClass requires {key}={value}, but its nodeSelector has a different {key}"
            )
            raise forbidden(request.kind, request.name, reason)
        spec.nodeSelector[key] = value
    spec.tolerations.extend(
        toleration for toleration in class_.scheduling.tolerations if toleration not in spec.tolerations
    )


def _topology_labels(request: Request, feed: Feed) -> None:
    """Copy the node's zone and region labels to a new pod that already specifies ``spec.nodeName``."""
    if request.kind.native == "Pod" and request.verb == "create" and request.obj is not None:
        copy_topology_labels(request.obj, feed)


def copy_topology_labels(pod: Pod, feed: Feed) -> None:
    """Copy the zone and region labels of the pod's node to the pod, if the node exists."""
    node = feed.cache(NODES).get(NODES.registry_prefix + pod.spec.nodeName) if pod.spec.nodeName else None
    labels = node.metadata.labels if node is not None else {}
    pod.metadata.labels.update({key: labels[key] for key in TOPOLOGY_LABELS if key in labels})


def _default_resources(request: Request, feed: Feed) -> None:
    """Give a container without requests or limits the defaults of its namespace's limit ranges."""
    if request.kind.native == "Pod" and request.verb == "create" and request.obj is not None:
        limits.apply_defaults(request.obj, _in_namespace(RANGES, request.namespace, feed))


def check_limits(kind: Kind, obj: Any, feed: Feed) -> None:
    """Check a valid new pod or claim against the limit ranges of its namespace. Raises Forbidden."""
    if kind.native in ("Pod", "PersistentVolumeClaim"):
        violations = limits.violations(obj, _in_namespace(RANGES, obj.metadata.namespace, feed))
        if violations:
            raise forbidden(
                kind, obj.metadata.name, violations[0] if len(violations) == 1 else f"[{', '.join(violations)}]"
            )


def quotas_for(kind: Kind, namespace: str, feed: Feed) -> list[ResourceQuota]:
    """The quotas of a namespace that objects of ``kind`` may count against."""
    return [quota for quota in _in_namespace(QUOTAS, namespace, feed) if quotas.applies_to(quota, kind)]


def check_quotas(
    kind: Kind, obj: ApiObject, old: ApiObject | None, in_force: Iterable[ResourceQuota], feed: Feed
) -> None:
    """Check a new or changed object against quotas, using the usage in the caches. Raises Forbidden."""
    for quota in in_force:
        if reason := quotas.violation(quota, obj, quota_usage(quota, feed), feed.kinds, old):
            raise forbidden(kind, obj.metadata.name, reason)


def quota_usage(quota: ResourceQuota, feed: Feed) -> quotas.Usage:
    """Yield the resource usage of the objects that may count against ``quota``. Expired usage is subtracted."""
    for kind in feed.kinds.stored():
        if kind.namespaced and quotas.applies_to(quota, kind):
            cache = feed.cache(kind)
            prefix = prefix_of(kind, quota.metadata.namespace)
            if kind.native in quotas.MEASURED:
                yield from cache.tally(quotas.usage_of, prefix).items()
            else:
                yield from quotas.usage_by_count(kind, cache.count(prefix))
    now_s = time.time()
    for (expiry_s, scopes, name), value in expiring_usage(quota, feed).items():
        if expiry_s <= now_s:
            yield (scopes, name), -value


def expiring_usage(quota: ResourceQuota, feed: Feed) -> Counter[tuple[int, quotas.Scopes, str]]:
    """Return the usage of the terminating pods in a quota's namespace, by (expiry time, scopes, resource name)."""
    return feed.cache(PODS).tally(quotas.expiring_usage_of, prefix_of(PODS, quota.metadata.namespace))


def _in_namespace(kind: Kind, namespace: str, feed: Feed) -> Iterator[Any]:
    return (entry.obj for entry in feed.cache(kind).items(prefix_of(kind, namespace)))


def _default_class(native: str, request: Request, feed: Feed) -> None:
    """Assign the default class to a new claim or Ingress that has no class.

    If there are several defaults, use the newest.
    """
    if request.verb != "create" or request.obj is None or request.kind.native != native:
        return
    classes, annotations, field = DEFAULT_CLASSES[request.kind.kind]
    if request.obj.spec.HasField(field) or ingress.LEGACY_CLASS in request.obj.metadata.annotations:
        return
    known = (entry.obj for entry in feed.cache(classes).items(classes.registry_prefix))
    if name := meta.newest_default(known, annotations):
        setattr(request.obj.spec, field, name)


def _annotated_class(request: Request, feed: Feed) -> None:
    """Set ``storageClassName`` of a new claim or volume from the deprecated storage class annotation.

    The rest of knarr reads only the field, and ignores the annotation.
    """
    if request.verb != "create" or request.obj is None or request.kind.native not in PROTECTION:
        return
    annotations = request.obj.metadata.annotations
    if STORAGE_CLASS in annotations and not request.obj.spec.storageClassName:
        request.obj.spec.storageClassName = annotations[STORAGE_CLASS]


def ingress_warnings(request: Request, feed: Feed) -> list[str]:
    """If the request writes an Ingress, return the warnings about its class and its annotations."""
    if request.obj is None or request.kind.native != "Ingress":
        return []
    entries = feed.cache(INGRESS_CLASSES).items(INGRESS_CLASSES.registry_prefix)
    return list(ingress.write_warnings(request.obj, {entry.obj.metadata.name: entry.obj for entry in entries}))


def _enforceable_policy(request: Request, feed: Feed) -> None:
    """Reject a new NetworkPolicy if a node cannot enforce it.

    If the user has annotated that node with ``ALLOW_UNENFORCED``, accept the policy with a warning instead.
    """
    if request.kind.native != "NetworkPolicy" or request.verb != "create":
        return
    for entry in feed.cache(NODES).items(NODES.registry_prefix):
        node = entry.obj.metadata
        if obstacle := node.annotations.get(POLICY_OBSTACLE):
            text = f"node {node.name} cannot enforce network policies, because {obstacle}"
            if node.annotations.get(ALLOW_UNENFORCED) != "true":
                command = f"ctl annotate node {node.name} {ALLOW_UNENFORCED}=true"
                raise forbidden(request.kind, request.name, f"{text}. To accept policies anyway, run: {command}")
            warnings.add(text)


def _storage_protection(request: Request, feed: Feed) -> None:
    """Add the protection finalizer to a new claim or volume, which prevents its removal while it is in use."""
    finalizer = PROTECTION.get(request.kind.native)
    if not finalizer or request.verb != "create" or request.obj is None:
        return
    if finalizer not in request.obj.metadata.finalizers:
        request.obj.metadata.finalizers.append(finalizer)


def _claim_resize(request: Request, feed: Feed) -> None:
    """Refuse to enlarge a claim whose storage class does not allow it."""
    old, new = request.old, request.obj
    if request.kind.native != "PersistentVolumeClaim" or request.verb != "update" or old is None or new is None:
        return
    if claims.size(new.spec.resources.requests) <= claims.size(old.spec.resources.requests):
        return
    if old.status.phase != "Bound":  # validation refuses it
        return
    storage_class = feed.cache(CLASSES).get(CLASSES.registry_prefix + old.spec.storageClassName)
    if storage_class is None or not storage_class.allowVolumeExpansion:
        reason = (
            "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support"
        )
        raise forbidden(request.kind, request.name, f"{reason} resize")


def _admin_access(request: Request, feed: Feed) -> None:
    """Reject claims that request or are allocated admin access to devices, unless the namespace's label allows it."""
    if request.kind.native not in ("ResourceClaim", "ResourceClaimTemplate") or request.verb == "delete":
        return
    obj: Any = request.obj
    if request.verb == "create":
        spec = obj.spec if request.kind.native == "ResourceClaim" else obj.spec.spec
        path = "spec.devices.requests"
        items = [wanted.exactly for wanted in spec.devices.requests]
    elif request.subresource == "status" and not request.old.status.HasField("allocation"):
        path = "status.allocation.devices.results"
        items = obj.status.allocation.devices.results
    else:
        return
    if fields := [f"{path}[{index}].adminAccess" for index, item in enumerate(items) if item.adminAccess]:
        namespace = _namespace(feed.cache(NAMESPACES), request.namespace)
        if namespace is None or namespace.metadata.labels.get(devices.ADMIN_ACCESS) != "true":
            reason = (
                f"admin access to devices requires the `{devices.ADMIN_ACCESS}: true` label on the containing namespace"
            )
            raise invalid(request.kind, request.name, [Cause("FieldValueForbidden", f"Forbidden: {reason}", fields[0])])


def _no_escalation(request: Request, feed: Feed) -> None:
    """Refuse to grant permissions that the user does not have.

    Writing a role requires all its rules or the verb "escalate". An ``aggregationRule`` can select any rule, so it
    requires all permissions. Writing a binding requires the verb "bind", or the rules of its role, which must exist.
    """
    new = request.obj
    old = request.old
    user = request.user
    if request.kind not in rbac.KINDS or new is None or MASTERS in user.groups or _grants_the_same(new, old):
        return
    held = list(rbac.rules_for(user, request.namespace, feed))
    if request.kind in (rbac.ROLES, rbac.CLUSTER_ROLES):
        if any(allows(rule, "escalate", request.kind.group, request.kind.plural, request.name) for rule in held):
            return
        granted_rules = [*new.rules]
        aggregates = request.kind is rbac.CLUSTER_ROLES and any(
            r.HasField("aggregationRule") for r in (new, old or new)
        )
        if aggregates and not all(covers(held, rule) for rule in ROLES["cluster-admin"]):
            reason = "must have cluster-admin privileges to use the aggregationRule"
            raise forbidden(request.kind, request.name, reason)
    else:
        kind, role = rbac.role_of(new.roleRef, request.namespace, feed)
        if any(allows(rule, "bind", kind.group, kind.plural, new.roleRef.name) for rule in held):
            return
        if role is None:
            raise not_found(kind, new.roleRef.name)
        granted_rules = [*rbac.rules_of(new.roleRef, request.namespace, feed)]
    if sum(comparison_cost(held, rule) for rule in granted_rules) > rbac.COMPARISON_IN_LOOP:
        leave_loop()  # the comparison is never stopped once it has begun
    if not all(covers(held, rule) for rule in granted_rules):
        reason = f'user "{user.name}" is attempting to grant RBAC permissions not currently held'
        raise forbidden(request.kind, request.name, reason)


def _grants_the_same(new: ApiObject, old: ApiObject | None) -> bool:
    """Return whether an update of a role or binding changes only finalizers, owner references or managed fields."""
    if old is None:
        return False
    both = meta.copy_of(new), meta.copy_of(old)
    for obj in both:
        for field in ("finalizers", "ownerReferences", "managedFields"):
            obj.metadata.ClearField(field)
    return meta.equal(*both)


MUTATING_HOOKS: tuple[tuple[str, Hook], ...] = (
    (plugins.NAMESPACE_LIFECYCLE, _namespace_lifecycle),
    (plugins.NODE_RESTRICTION, _restrict_new_object),
    (ALWAYS, _definition_lifecycle),
    (plugins.LIMIT_RANGER, _default_resources),
    (plugins.TAINT_NODES, _taint_node),
    (plugins.ALWAYS_PULL, opt_in.set_pull_always),
    (plugins.NODE_SELECTOR, opt_in.add_node_selector),
    (plugins.PRIORITY, _priority),
    (plugins.TOLERATIONS, _default_tolerations),
    (plugins.EXTENDED_RESOURCES, opt_in.tolerate_extended_resources),
    (plugins.UNSUPPORTED_SETTINGS, _annotated_class),
    (plugins.STORAGE_CLASS, partial(_default_class, "PersistentVolumeClaim")),
    (plugins.STORAGE_PROTECTION, _storage_protection),
    (plugins.RUNTIME_CLASS, _runtime_class),
    (plugins.INGRESS_CLASS, partial(_default_class, "Ingress")),
    (plugins.TOPOLOGY_LABELS, _topology_labels),
)
CHECKING_HOOKS: tuple[tuple[str, Hook], ...] = (
    (plugins.NODE_RESTRICTION, restrict_node),
    (plugins.NAMESPACE_EXISTS, opt_in.require_namespace),
    (plugins.ANTI_AFFINITY, opt_in.limit_anti_affinity),
    (plugins.ALWAYS_PULL, opt_in.check_pull_always),
    (plugins.NODE_SELECTOR, opt_in.add_node_selector),
    (plugins.OWNER_PERMISSIONS, opt_in.check_owner_permissions),
    (plugins.CLAIM_RESIZE, _claim_resize),
    (plugins.UNSUPPORTED_SETTINGS, _enforceable_policy),
    (ALWAYS, _admin_access),
    (ALWAYS, _no_escalation),
    (ALWAYS, admit_certificate_request),
    (plugins.CSR_APPROVAL, partial(authorize_signer, "approval", "approve")),
    (plugins.CSR_SIGNING, partial(authorize_signer, "status", "sign")),
    (ALWAYS, authorize_pod_signer),
    (plugins.BUNDLE_ATTEST, authorize_attester),
    (plugins.CSR_SUBJECT, restrict_subject),
    (plugins.EXTERNAL_IPS, opt_in.deny_external_ips),
    (plugins.NODE_FEATURES, resize.check_node_features),
    (plugins.POD_RESIZE, resize.check_node_capacity),
)
