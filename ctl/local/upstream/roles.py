"""The permissions of knarr's components on Kubernetes' API server, beyond its default roles.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Sequence
from typing import Any

from knarr.control.api.cluster import apiservers
from knarr.control.api.gateway import names as gateway
from knarr.control.api.networking import ingress
from knarr.control.api.pods import images
from knarr.control.api.security import component_roles, jointokens, nodecertificates
from knarr.control.api.security.component_roles import (
    EVENTS,
    GROUP,
    PROXY_ON_DEMAND,
    PROXY_SUBJECTS,
    READ,
    rule,
    subject,
)
from knarr.control.api.storage import claims
from knarr.ctl.local.state.pki import ADDONS_USER, KUBELET_CLIENT_USER
from knarr.protos.k8s import rbac_v1_pb2 as rbac
from knarr.protos.k8s.admissionregistration_v1_pb2 import ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding

NODES = subject("Group", nodecertificates.GROUP)
_GATEWAY_PLURALS = [resource.partition(".")[0] for resource in gateway.RESOURCES]

ADDONS = (
    EVENTS,
    rule(READ, "", "namespaces nodes pods secrets services"),
    # Load balancers, Ingresses and Gateways.
    rule("create patch delete", "", "services"),
    rule("update", "", "services/status"),
    rule(READ, "networking.k8s.io", "ingressclasses ingresses networkpolicies"),
    rule("update", "networking.k8s.io", "ingresses/status"),
    rule(READ, "apiextensions.k8s.io", "customresourcedefinitions"),
    rule(READ, gateway.GROUP, " ".join(_GATEWAY_PLURALS)),
    rule("update", gateway.GROUP, " ".join(f"{plural}/status" for plural in _GATEWAY_PLURALS)),
    rule("create", gateway.GROUP, "gatewayclasses"),
    # Events for unsupported fields.
    rule("list watch", "", "persistentvolumeclaims persistentvolumes"),
    rule("list watch", "storage.k8s.io", "storageclasses"),
    # The RuntimeClass nvidia.
    rule("create", "node.k8s.io", "runtimeclasses"),
    # Pod CIDRs and metrics.
    rule("update", "", "nodes"),
    rule("get", "", "nodes/stats"),
    # The proxies' roles. RBAC lets it grant only permissions that it has.
    rule("list watch", GROUP, "clusterroles roles rolebindings"),
    rule("create", GROUP, "roles rolebindings"),
    rule("update delete", GROUP, "roles rolebindings", PROXY_ON_DEMAND),
    rule("update", GROUP, "clusterroles", PROXY_ON_DEMAND),
    # The published lists.
    rule("list watch", "", "podtemplates replicationcontrollers"),
    rule("list watch", "apps", "controllerrevisions daemonsets deployments replicasets statefulsets"),
    rule("list watch", "batch", "cronjobs jobs"),
    rule("create patch", "", "configmaps", f"{images.LIST_NAME} {ingress.CLASS_LIST}"),
    # Serving certificates of kubelets.
    rule("list watch", "certificates.k8s.io", "certificatesigningrequests"),
    rule("update", "certificates.k8s.io", "certificatesigningrequests/approval"),
    rule("approve", "certificates.k8s.io", "signers", nodecertificates.SERVING),
)
PROVISIONER = (
    rule(READ, "", "persistentvolumeclaims persistentvolumes"),
    rule("create delete", "", "persistentvolumes"),
    rule("get", "storage.k8s.io", "storageclasses"),
)
"""The RBAC rules that let a kubelet provision local volumes. An admission policy limits them to its own node."""

_IS_OWN_VOLUME = f"""\
has(variables.volume.spec.local)
&& variables.volume.metadata.?annotations[?'{claims.PROVISIONED_BY}'].orValue('') == '{claims.NODE_DISK}'
&& variables.volume.spec.nodeAffinity.required.nodeSelectorTerms.all(term, term.matchExpressions.exists(match,
  match.key == '{claims.HOSTNAME}' && match.operator == 'In'
  && match.values.all(node, '{nodecertificates.PREFIX}' + node == request.userInfo.username)))"""


def objects(has_hollow_nodes: bool) -> Iterator[Any]:
    """Yield the RBAC objects and the admission policy that knarr's components need on kube-apiserver."""
    # The policy is created before the permission that it restricts, in case the start fails in between.
    yield from _volume_policy()
    yield from _grant("knarr:node-disk", PROVISIONER, NODES)
    yield from _grant("knarr:addons", ADDONS, subject("User", ADDONS_USER))
    yield from _grant("knarr:proxy", component_roles.PROXY, *PROXY_SUBJECTS)
    yield from _grant(PROXY_ON_DEMAND, (), *PROXY_SUBJECTS)
    if has_hollow_nodes:
        yield from _grant("knarr:hollow-nodes", component_roles.HOLLOW_NODES, subject("User", "system:hollow-nodes"))
    yield _bind("knarr:kubelet-client", "system:kubelet-api-admin", subject("User", KUBELET_CLIENT_USER))
    approval = "system:certificates.k8s.io:certificatesigningrequests"
    yield _bind("knarr:node-bootstrap", f"{approval}:nodeclient", subject("Group", jointokens.GROUP))
    yield _bind("knarr:node-certificate-rotation", f"{approval}:selfnodeclient", NODES)
    yield rbac.ClusterRole(
        metadata={"name": "knarr:metrics-reader", "labels": {f"{GROUP}/aggregate-to-view": "true"}},
        rules=[rule("get list", "metrics.k8s.io", "pods")],
    )
    names = f"{apiservers.NAME} {images.LIST_NAME} {images.BUILT_LIST_NAME}"
    metadata = {"name": "knarr:node-settings", "namespace": apiservers.NAMESPACE}
    yield rbac.Role(metadata=metadata, rules=[rule(READ, "", "configmaps", names)])
    reference = rbac.RoleRef(apiGroup=GROUP, kind="Role", name=metadata["name"])
    yield rbac.RoleBinding(metadata=metadata, subjects=[NODES], roleRef=reference)


def _grant(name: str, rules: Sequence[rbac.PolicyRule], *subjects: rbac.Subject) -> Iterator[Any]:
    yield rbac.ClusterRole(metadata={"name": name}, rules=rules)
    yield _bind(name, name, *subjects)


def _bind(name: str, role: str, *subjects: rbac.Subject) -> rbac.ClusterRoleBinding:
    reference = rbac.RoleRef(apiGroup=GROUP, kind="ClusterRole", name=role)
    return rbac.ClusterRoleBinding(metadata={"name": name}, subjects=subjects, roleRef=reference)


def _volume_policy() -> Iterator[Any]:
    """Yield an admission policy that lets a node write only its own volumes, which NodeRestriction does not cover."""
    name = "node-disk.knarr.dev"
    volumes = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["persistentvolumes"]}
    writes = {"ruleWithOperations": {"operations": ["CREATE", "DELETE"], "rule": volumes}}
    is_node = f"request.userInfo.username.startsWith('{nodecertificates.PREFIX}')"
    spec = {
        "matchConstraints": {"resourceRules": [writes]},
        "matchConditions": [{"name": "by-a-node", "expression": is_node}],
        "variables": [{"Name": "volume", "Expression": "object == null ? oldObject : object"}],
        "validations": [
            {"Expression": _IS_OWN_VOLUME, "message": "a node may write only volumes on its own disk"},
            {
                "Expression": "object == null ? oldObject.status.phase == 'Released' : has(object.spec.claimRef)",
                "message": "a node may create a volume only for a claim, and delete it only after it is released",
            },
        ],
    }
    yield ValidatingAdmissionPolicy(metadata={"name": name}, spec=spec)
    yield ValidatingAdmissionPolicyBinding(
        metadata={"name": name}, spec={"policyName": name, "validationActions": ["Deny"]}
    )
