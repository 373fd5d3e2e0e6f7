"""The admission policy with which Kubernetes' API server warns, as knarr's does, about a missing IngressClass.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterator
from typing import Any

from knarr.control.api.networking.ingress import CLASS_LIST, LEGACY_CLASS, MISSING_CLASS, NAMESPACE
from knarr.protos.k8s.admissionregistration_v1_pb2 import ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding

NAME = "ingress-class.knarr.dev"


def objects() -> Iterator[Any]:
    """Yield a ValidatingAdmissionPolicy and its binding, which warn about an Ingress with an unknown class."""
    ingresses = {"apiGroups": ["networking.k8s.io"], "apiVersions": ["v1"], "resources": ["ingresses"]}
    writes = {"ruleWithOperations": {"operations": ["CREATE", "UPDATE"], "rule": ingresses}}
    annotation = f"object.metadata.?annotations[?'{LEGACY_CLASS}'].orValue('')"
    validation = {
        "Expression": "variables.name == '' || params.?data[?variables.name].hasValue()",
        "messageExpression": " + variables.name + ".join(map(json.dumps, MISSING_CLASS.split("{name}"))),
    }
    spec = {
        "failurePolicy": "Ignore",
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": {"resourceRules": [writes]},
        "variables": [{"Name": "name", "Expression": f"string(object.spec.?ingressClassName.orValue({annotation}))"}],
        "validations": [validation],
    }
    yield ValidatingAdmissionPolicy(metadata={"name": NAME}, spec=spec)
    classes = {"name": CLASS_LIST, "namespace": NAMESPACE, "parameterNotFoundAction": "Allow"}
    yield ValidatingAdmissionPolicyBinding(
        metadata={"name": NAME}, spec={"policyName": NAME, "paramRef": classes, "validationActions": ["Warn"]}
    )
