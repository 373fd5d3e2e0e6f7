"""The default roles and bindings, and the reconciliation of stored copies at startup.

Source: Kubernetes' reference "Using RBAC Authorization", default roles and role bindings.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator

from knarr.control.api import meta
from knarr.control.api.security import component_roles
from knarr.control.api.security.component_roles import EVENTS, GROUP, READ, rule
from knarr.control.api.security.nodecertificates import GROUP as NODES
from knarr.control.apiserver.auth import issuer
from knarr.control.apiserver.identity import AUTHENTICATED, MASTERS, PROXY, UNAUTHENTICATED
from knarr.protos.k8s import rbac_v1_pb2 as rbac

AUTOUPDATE = "rbac.authorization.kubernetes.io/autoupdate"
"""An annotation on built-in roles. Setting it to "false" stops the server from restoring missing rules at startup."""
WRITE = "create delete deletecollection patch update"


def _paths(paths: str) -> rbac.PolicyRule:
    return rbac.PolicyRule(verbs=["get"], nonResourceURLs=paths.split())


def _with_status(plurals: str) -> str:
    return " ".join(f"{plural} {plural}/status" for plural in plurals.split())


REVIEWS = (
    rule("create", "authentication.k8s.io", "tokenreviews"),
    rule("create", "authorization.k8s.io", "subjectaccessreviews"),
)
HEALTH = "/healthz /livez /readyz /version /version/"
SCALES = "deployments/scale replicasets/scale statefulsets/scale"
POD_ACCESS = "pods/attach pods/exec pods/portforward pods/proxy services/proxy"

VIEW = (
    rule(
        READ, "", _with_status("namespaces persistentvolumeclaims pods replicationcontrollers resourcequotas services")
    ),
    rule(READ, "", "configmaps endpoints events limitranges pods/log replicationcontrollers/scale serviceaccounts"),
    rule(
        READ, "apps", f"{_with_status('daemonsets deployments replicasets statefulsets')} controllerrevisions {SCALES}"
    ),
    rule(READ, "autoscaling", _with_status("horizontalpodautoscalers")),
    rule(READ, "batch", _with_status("cronjobs jobs")),
    rule(READ, "discovery.k8s.io", "endpointslices"),
    rule(READ, "events.k8s.io", "events"),
    rule(READ, "metrics.k8s.io", "pods"),
    rule(READ, "networking.k8s.io", "ingresses ingresses/status networkpolicies"),
    rule(READ, "policy", _with_status("poddisruptionbudgets")),
    rule(READ, "resource.k8s.io", "resourceclaims resourceclaims/status resourceclaimtemplates"),
)
EDIT = (
    *VIEW,
    rule(f"{READ} {WRITE}", "", f"secrets {POD_ACCESS}"),
    rule(WRITE, "", "configmaps events persistentvolumeclaims pods serviceaccounts services"),
    rule(WRITE, "", "replicationcontrollers replicationcontrollers/scale"),
    rule("create", "", "pods/eviction serviceaccounts/token"),
    rule("impersonate", "", "serviceaccounts"),
    rule(WRITE, "apps", f"daemonsets deployments replicasets statefulsets {SCALES}"),
    rule(WRITE, "autoscaling", "horizontalpodautoscalers"),
    rule(WRITE, "batch", "cronjobs jobs"),
    rule(f"{READ} {WRITE}", "coordination.k8s.io", "leases"),
    rule(WRITE, "networking.k8s.io", "ingresses networkpolicies"),
    rule(WRITE, "policy", "poddisruptionbudgets"),
    rule(WRITE, "resource.k8s.io", "resourceclaims resourceclaimtemplates"),
)
ADMIN = (
    *EDIT,
    rule("create", "authorization.k8s.io", "localsubjectaccessreviews"),
    rule(f"{READ} {WRITE}", GROUP, "roles rolebindings"),
)
LEVELS = ("view", "edit", "admin")
"""The aggregated ClusterRoles, which other roles can extend with a label such as ``aggregate-to-view``."""

ROLES: dict[str, tuple[rbac.PolicyRule, ...]] = {
    "cluster-admin": (rule("*", "*", "*"), rbac.PolicyRule(verbs=["*"], nonResourceURLs=["*"])),
    "admin": ADMIN,
    "edit": EDIT,
    "view": VIEW,
    "system:public-info-viewer": (_paths(HEALTH),),
    "system:discovery": (_paths(f"/api /api/* /apis /apis/* /openapi /openapi/* {HEALTH} /knarr/v1/*"),),
    "system:basic-user": (
        rule("create", "authorization.k8s.io", "selfsubjectaccessreviews selfsubjectrulesreviews"),
        rule("create", "authentication.k8s.io", "selfsubjectreviews"),
    ),
    "system:monitoring": (_paths("/metrics /metrics/slis"), rule("get", "", "nodes/metrics")),
    "system:auth-delegator": REVIEWS,
    "system:service-account-issuer-discovery": (_paths(f"{issuer.CONFIGURATION} {issuer.KEYS}"),),
    "system:cluster-trust-bundle-discovery": (rule(READ, "certificates.k8s.io", "clustertrustbundles"),),
    "system:kube-scheduler": (
        EVENTS,
        *REVIEWS,
        rule("create", "coordination.k8s.io", "leases"),
        rule(f"{READ} update", "coordination.k8s.io", "leases", "kube-scheduler"),
        rule(f"{READ} delete", "", "pods"),
        rule("create", "", "pods/binding"),
        rule("patch update", "", "pods/status"),
        rule(READ, "", "namespaces nodes persistentvolumeclaims persistentvolumes replicationcontrollers services"),
        rule(READ, "apps", "replicasets statefulsets"),
        rule(READ, "policy", "poddisruptionbudgets"),
        rule(READ, "storage.k8s.io", "csidrivers csinodes csistoragecapacities volumeattachments"),
        rule(READ, "resource.k8s.io", "deviceclasses devicetaintrules resourceslices"),
        rule(f"{READ} patch update", "resource.k8s.io", "resourceclaims resourceclaims/status"),
    ),
    "system:volume-scheduler": (
        rule(f"{READ} patch update", "", "persistentvolumeclaims persistentvolumes"),
        rule(READ, "storage.k8s.io", "storageclasses"),
    ),
    "system:kube-controller-manager": (
        rule(f"{READ} {WRITE}", "*", "*"),
        rule("approve sign", "certificates.k8s.io", "signers"),
    ),
    "system:persistent-volume-provisioner": (
        EVENTS,
        rule(f"{READ} create delete", "", "persistentvolumes"),
        rule(f"{READ} update", "", "persistentvolumeclaims"),
        rule(READ, "storage.k8s.io", "storageclasses"),
        rule("watch", "", "events"),
    ),
    "system:kubelet-api-admin": (
        rule(f"{READ} proxy", "", "nodes"),
        rule("*", "", "nodes/configz nodes/healthz nodes/log nodes/metrics nodes/pods nodes/proxy nodes/stats"),
    ),
    "system:node-proxier": (
        EVENTS,
        rule(READ, "", "nodes"),
        rule("list watch", "", "endpoints services"),
        rule("list watch", "discovery.k8s.io", "endpointslices"),
        rule("list watch", "networking.k8s.io", "servicecidrs"),
    ),
    "system:node-problem-detector": (EVENTS, rule("get", "", "nodes"), rule("patch", "", "nodes/status")),
    "system:node-bootstrapper": (rule(f"create {READ}", "certificates.k8s.io", "certificatesigningrequests"),),
    "system:heapster": (rule(READ, "", "events namespaces nodes pods"), rule(READ, "extensions", "deployments")),
    "system:kube-dns": (rule("list watch", "", "endpoints services"),),
    "system:kube-aggregator": (rule(READ, "", "endpoints services"),),
    "knarr:proxy": component_roles.PROXY,
    "knarr:hollow-nodes": component_roles.HOLLOW_NODES,
}

USERS = {
    "system:kube-scheduler": "system:kube-scheduler",
    "system:volume-scheduler": "system:kube-scheduler",
    "system:kube-controller-manager": "system:kube-controller-manager",
    "knarr:proxy": PROXY,
    "knarr:hollow-nodes": "system:hollow-nodes",
}
GROUPS = {
    "cluster-admin": (MASTERS,),
    "system:public-info-viewer": (AUTHENTICATED, UNAUTHENTICATED),
    "system:discovery": (AUTHENTICATED,),
    "system:basic-user": (AUTHENTICATED,),
    "system:monitoring": ("system:monitoring",),
    "system:service-account-issuer-discovery": ("system:serviceaccounts",),
    "system:cluster-trust-bundle-discovery": ("system:serviceaccounts",),
    "knarr:proxy": (NODES,),
}
"""The groups that each built-in role is bound to."""

LEGACY_EXCESS_RULES = {
    READ: {"csistoragecapacities", "leases", "localsubjectaccessreviews", "podtemplates"},
    f"{READ} {WRITE}": {
        *("podtemplates", "deployments/status", "jobs/status", "horizontalpodautoscalers/status", "ingresses/status"),
        *("poddisruptionbudgets/status", "resourceclaims/status", "localsubjectaccessreviews"),
    },
}
"""Identifies overly broad rules that earlier releases stored in the view, edit and admin roles.

A rule matches if its verbs equal a key and it includes one of the resources listed for that key.
"""


def built_in() -> Iterator[rbac.ClusterRole | rbac.ClusterRoleBinding]:
    """The built-in roles and their bindings."""
    for name, rules in ROLES.items():
        role = rbac.ClusterRole(metadata={"name": name, "annotations": {AUTOUPDATE: "true"}}, rules=rules)
        if name in LEVELS:
            for level in LEVELS[: LEVELS.index(name) + 1]:
                role.aggregationRule.clusterRoleSelectors.add(matchLabels={f"{GROUP}/aggregate-to-{level}": "true"})
        yield role
        subjects = [rbac.Subject(kind="Group", apiGroup=GROUP, name=group) for group in GROUPS.get(name, ())]
        subjects += [rbac.Subject(kind="User", apiGroup=GROUP, name=USERS[name])] if name in USERS else []
        if subjects:
            reference = rbac.RoleRef(apiGroup=GROUP, kind="ClusterRole", name=name)
            yield rbac.ClusterRoleBinding(metadata={"name": name}, subjects=subjects, roleRef=reference)


def reconcile_role(stored: rbac.ClusterRole) -> rbac.ClusterRole:
    """Return a copy of a built-in role with missing default rules restored. Rules added by administrators are kept."""
    role: rbac.ClusterRole = meta.copy_of(stored)
    role.metadata.resourceVersion = ""  # another server may be doing the same concurrently
    name = role.metadata.name
    annotations = role.metadata.annotations
    if annotations.get(AUTOUPDATE) == "false":
        return role
    if AUTOUPDATE not in annotations and name in LEVELS:
        del role.rules[:]
        role.rules.extend(
            stored_rule
            for stored_rule in stored.rules
            if LEGACY_EXCESS_RULES.get(" ".join(stored_rule.verbs), set()).isdisjoint(stored_rule.resources)
        )
    annotations[AUTOUPDATE] = "true"
    role.rules.extend([default_rule for default_rule in ROLES[name] if default_rule not in role.rules])
    return role
