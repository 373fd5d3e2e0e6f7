"""Builds the admission policies with which kubectl and Helm print a warning for an object that needs the real kind.

The kubelets report the same objects, and more, as events. But a script's output shows only these warnings. The policies
never deny a request.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterator, Sequence
from typing import Any

from knarr.containers.component_records import NAMESPACE
from knarr.containers.kind import REAL_KIND
from knarr.containers.kind.boundary import COMPONENT_PORTS, HONORED_PATHS, UNREAD_PATHS
from knarr.protos.k8s.admissionregistration_v1_pb2 import ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding

IN_KUBE_SYSTEM = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}}}


def warning_policies() -> Iterator[Any]:
    """Yield the policies and their bindings."""
    yield from _for_built_in_components()
    yield from _for_node_agents()
    yield from _for_component_ports()


def _for_built_in_components() -> Iterator[Any]:
    resources = {"": ["configmaps"], "apps": ["deployments", "deployments/scale", "daemonsets"]}
    rules = [
        {"resourceNames": ["coredns", "kube-proxy"], **_rule(group, names, ["UPDATE", "DELETE"])}
        for group, names in resources.items()
    ]
    is_unchanged = "object != null && object.?spec == oldObject.?spec && object.?data == oldObject.?data"
    message = "this change has no effect: knarr's own proxy serves the cluster's DNS and its Services"
    return _policy("built-in-components", {**IN_KUBE_SYSTEM, "resourceRules": rules}, {is_unchanged: message})


def _for_node_agents() -> Iterator[Any]:
    pod = "object.spec.template.spec"
    honored = "|".join(map(str, HONORED_PATHS))
    checks = {}
    for reason in dict.fromkeys(UNREAD_PATHS.values()):
        paths = [path for path in UNREAD_PATHS if UNREAD_PATHS[path] == reason]
        unread = "|".join(path.replace("/run/", "(/var)?/run/") for path in paths)
        is_unread = f"v.hostPath.path.matches('^({unread})(/|$)') && !v.hostPath.path.matches('^({honored})')"
        mounts_none = f"!has({pod}.volumes) || !{pod}.volumes.exists(v, has(v.hostPath) && {is_unread})"
        checks[mounts_none] = f"this DaemonSet mounts {' or '.join(paths)}, but {reason}"
    return _policy("node-agents", {"resourceRules": [_rule("apps", ["daemonsets"], ["CREATE"])]}, checks)


def _for_component_ports() -> Iterator[Any]:
    is_headless = "has(object.spec.clusterIP) && object.spec.clusterIP == 'None'"
    has_port = f"has(object.spec.ports) && object.spec.ports.exists(p, p.port in {json.dumps(list(COMPONENT_PORTS))})"
    message = "this Service cannot be reached: knarr's components do not listen on kubeadm's ports of a node"
    constraints = {**IN_KUBE_SYSTEM, "resourceRules": [_rule("", ["services"], ["CREATE"])]}
    return _policy("component-ports", constraints, {f"!({is_headless} && {has_port})": message})


def _rule(group: str, resources: Sequence[str], operations: Sequence[str]) -> dict[str, Any]:
    rule = {"apiGroups": [group], "apiVersions": ["v1"], "resources": resources}
    return {"ruleWithOperations": {"operations": operations, "rule": rule}}


def _policy(topic: str, constraints: dict[str, Any], checks: dict[str, str]) -> Iterator[Any]:
    """Yield a policy and its binding. ``checks`` maps each CEL expression to the warning for a false result."""
    name = f"{topic}.knarr.dev"
    validations = [{"Expression": check, "message": f"{message}. {REAL_KIND}"} for check, message in checks.items()]
    spec = {"failurePolicy": "Ignore", "matchConstraints": constraints, "validations": validations}
    yield ValidatingAdmissionPolicy(metadata={"name": name}, spec=spec)
    binding = {"policyName": name, "validationActions": ["Warn"]}
    yield ValidatingAdmissionPolicyBinding(metadata={"name": name}, spec=binding)
