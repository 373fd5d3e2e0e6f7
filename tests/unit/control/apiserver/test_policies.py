"""Validating and mutating admission policies."""

import asyncio
import subprocess
import sys
import threading
from typing import Any

import pytest
import yaml

from knarr.control.api import kinds
from knarr.control.api.cel import budget
from knarr.control.api.codec import from_json, to_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.validation import validate
from knarr.control.client import Client, errors
from knarr.protos.k8s.rbac_v1_pb2 import RoleBinding

pytestmark = pytest.mark.slow

HEAD = "admissionregistration.k8s.io/v1"
RULE = {"operations": ["CREATE", "UPDATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]}


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


async def put(client: Client, kind: str, name: str, **spec: Any) -> Any:
    return await client.create(from_json({"apiVersion": HEAD, "kind": kind, "metadata": {"name": name}, "spec": spec}))


def deployment(name: str, replicas: int = 1, **labels: str) -> Any:
    template = {"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": "a"}}, "template": template}
    metadata = {"name": name, "namespace": "default", "labels": labels}
    return from_json({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec})


async def test_a_policy_denies_requests_once_it_is_bound(client: Client) -> None:
    small = {
        "expression": "variables.wanted <= 5",
        "messageExpression": "'no more than 5, not ' + string(variables.wanted)",
    }
    await put(
        client,
        "ValidatingAdmissionPolicy",
        "small",
        matchConstraints={"resourceRules": [RULE]},
        variables=[{"name": "wanted", "expression": "object.spec.replicas"}],
        validations=[small, {"expression": "object.metadata.__namespace__ == request.namespace"}],
        matchConditions=[{"name": "others", "expression": "object.metadata.name != 'free'"}],
    )
    await client.create(deployment("early", 9))
    await put(client, "ValidatingAdmissionPolicyBinding", "b", policyName="small", validationActions=["Deny"])
    with pytest.raises(errors.Invalid) as caught:
        await client.create(deployment("late", 9))
    message = "ValidatingAdmissionPolicy 'small' with binding 'b' denied request: no more than 5, not 9"
    assert caught.value.message == f'deployments.apps "late" is forbidden: {message}'
    assert [cause.message for cause in caught.value.details.causes] == [message]
    await client.create(deployment("late", 5))
    await client.create(deployment("free", 9))


async def test_parameters_come_from_objects(client: Client) -> None:
    await put(
        client,
        "ValidatingAdmissionPolicy",
        "limit",
        paramKind={"apiVersion": "v1", "kind": "ConfigMap"},
        matchConstraints={"resourceRules": [RULE]},
        validations=[{"expression": "object.spec.replicas <= int(params.data.most)", "reason": "Forbidden"}],
    )
    reference = {"name": "limits", "namespace": "default", "parameterNotFoundAction": "Deny"}
    binding = {"policyName": "limit", "paramRef": reference, "validationActions": ["Deny"]}
    await put(client, "ValidatingAdmissionPolicyBinding", "b", **binding)
    with pytest.raises(errors.Forbidden, match="no ConfigMap with its parameters was found"):
        await client.create(deployment("a"))
    metadata = {"name": "limits", "namespace": "default"}
    await client.create(
        from_json({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"most": "2"}})
    )
    await client.create(deployment("a", 2))
    with pytest.raises(errors.Forbidden, match=r"failed expression: object.spec.replicas <= int"):
        await client.create(deployment("b", 3))


async def test_an_evaluation_error_follows_the_failure_policy(client: Client) -> None:
    rules = {"matchConstraints": {"resourceRules": [RULE]}, "validations": [{"expression": "object.spec.nothing == 1"}]}
    policy = await put(client, "ValidatingAdmissionPolicy", "p", **rules)
    await put(client, "ValidatingAdmissionPolicyBinding", "b", policyName="p", validationActions=["Deny"])
    with pytest.raises(errors.Invalid, match=r"expression .* resulted in error"):
        await client.create(deployment("a"))
    policy.spec.failurePolicy = "Ignore"
    await client.update(policy)
    await client.create(deployment("a"))


async def test_a_mutating_policy_changes_objects(client: Client) -> None:
    labels = 'Object.metadata{labels: {"team": "a"}}'
    spec = "Object.spec{replicas: object.spec.replicas + 1}"
    applied = f"Object{{metadata: {labels}, spec: {spec}}}"
    patched = '[JSONPatch{op: "add", path: "/metadata/annotations", value: {"by": "policy"}}]'
    await put(
        client,
        "MutatingAdmissionPolicy",
        "p",
        matchConstraints={"resourceRules": [{**RULE, "operations": ["CREATE"]}]},
        reinvocationPolicy="Never",
        mutations=[
            {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": applied}},
            {"patchType": "JSONPatch", "jsonPatch": {"expression": patched}},
        ],
    )
    await put(client, "MutatingAdmissionPolicyBinding", "b", policyName="p")
    created = to_json(await client.create(deployment("a", 2, tier="web")))
    assert created["spec"]["replicas"] == 3
    assert (created["metadata"]["labels"], created["metadata"]["annotations"]) == (
        {"tier": "web", "team": "a"},
        {"by": "policy"},
    )


@pytest.mark.parametrize(("reinvocation", "label"), [("Never", "1"), ("IfNeeded", "5")])
async def test_reinvocation_lets_a_policy_see_later_mutations(client: Client, reinvocation: str, label: str) -> None:
    copies = 'Object{metadata: Object.metadata{labels: {"replicas": string(object.spec.replicas)}}}'
    for name, expression in (("a", copies), ("b", "Object{spec: Object.spec{replicas: 5}}")):
        mutations = [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}]
        spec = {"matchConstraints": {"resourceRules": [RULE]}, "mutations": mutations}
        await put(client, "MutatingAdmissionPolicy", name, **spec, reinvocationPolicy=reinvocation)
        await put(client, "MutatingAdmissionPolicyBinding", name, policyName=name)
    assert (await client.create(deployment("a"))).metadata.labels["replicas"] == label


async def test_an_invalid_policy_is_reported_by_field(client: Client) -> None:
    with pytest.raises(errors.Invalid) as caught:
        await put(client, "ValidatingAdmissionPolicy", "p", validations=[{"expression": "object.("}])
    invalid_fields = {cause.field for cause in caught.value.details.causes}
    assert invalid_fields == {"spec.matchConstraints", "spec.validations[0].expression"}
    with pytest.raises(errors.Invalid, match="must not contain both Deny and Warn"):
        both = {"policyName": "p", "validationActions": ["Deny", "Warn"]}
        await put(client, "ValidatingAdmissionPolicyBinding", "b", **both)


async def enforce(client: Client, rule: dict[str, Any], *expressions: str, action: str = "Deny", **spec: Any) -> Any:
    """Create a validating policy and its binding."""
    spec |= {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": e} for e in expressions]}
    policy = await put(client, "ValidatingAdmissionPolicy", "p", **spec)
    await put(client, "ValidatingAdmissionPolicyBinding", "b", policyName="p", validationActions=[action])
    return policy


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"validations": [{"expression": "request.namex == 'a'"}]}, "undefined field 'namex'"),
        ({"validations": [{"expression": "params.a == 1"}]}, "undeclared reference to 'params'"),
        ({"validations": [{"expression": "object.spec.paused"}]}, "must evaluate to bool but got dyn"),
        ({"matchConditions": [{"name": "a", "expression": "nobody(1)"}]}, "undeclared reference to 'nobody'"),
        ({"variables": [{"name": "a", "expression": "variables.a"}]}, "undefined field 'a'"),
        ({"auditAnnotations": [{"key": "a", "valueExpression": "1"}]}, "must evaluate to one of [string null]"),
    ],
)
def test_an_expression_that_fails_type_checking_is_rejected(spec: dict[str, Any], message: str) -> None:
    spec = {"matchConstraints": {"resourceRules": [RULE]}, "validations": [{"expression": "true"}], **spec}
    policy = from_json(
        {"apiVersion": HEAD, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "p"}, "spec": spec}
    )
    set_defaults(policy)
    (cause,) = validate(policy)
    assert message in cause.message


async def test_the_status_names_type_errors_for_each_matched_kind(client: Client) -> None:
    policy = await enforce(client, RULE, "object.spec.replicas > 1", "object.replicas > 1")
    (warning,) = policy.status.typeChecking.expressionWarnings
    assert warning.fieldRef == "spec.validations[1].expression"
    assert warning.warning == (
        "apps/v1, Kind=Deployment: ERROR: <input>:1:7: undefined field 'replicas'\n | object.replicas > 1\n | ......^\n"
    )
    policy.spec.validations[1].Expression = "object.spec.template.spec.containers.all(c, c.image != '')"
    policy = await client.update(policy)
    async with asyncio.timeout(60):
        while policy.status.observedGeneration != 2:
            policy = await client.get(type(policy), "p")
    assert not policy.status.typeChecking.expressionWarnings


async def test_a_variable_is_evaluated_only_when_it_is_used(client: Client) -> None:
    variables = [{"name": "team", "expression": "object.metadata.labels.team"}]
    await enforce(client, RULE, "object.spec.replicas < 2 || variables.team == 'a'", variables=variables)
    await client.create(deployment("small"))
    await client.create(deployment("large", 2, team="a"))
    with pytest.raises(errors.Invalid, match='composited variable "team" fails to evaluate: no such key: labels'):
        await client.create(deployment("other", 2))


async def test_expressions_can_query_the_authorizer(client: Client) -> None:
    account = "authorizer.serviceAccount('default', object.metadata.name)"
    await enforce(
        client,
        RULE,
        "authorizer.requestResource.check('delete').allowed() && authorizer.path('/metrics').check('get').allowed()",
        f"!{account}.path('/metrics').check('get').allowed()",
        f"{account}.group('').resource('pods').namespace('default').labelSelector('a=b').check('list').allowed()",
    )
    subject = {"kind": "ServiceAccount", "name": "reader", "namespace": "default"}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}
    await client.create(RoleBinding(metadata={"name": "r", "namespace": "default"}, subjects=[subject], roleRef=role))
    await client.create(deployment("reader"))
    with pytest.raises(errors.Invalid, match=r"failed expression: .*check\('list'\)"):
        await client.create(deployment("other"))


async def test_a_policy_sees_an_object_in_the_version_that_it_names(client: Client) -> None:
    rule = {**RULE, "apiGroups": ["autoscaling"], "resources": ["horizontalpodautoscalers"]}
    await enforce(client, rule, "object.spec.targetCPUUtilizationPercentage < 90")
    raised = "Object{spec: Object.spec{targetCPUUtilizationPercentage: object.spec.targetCPUUtilizationPercentage + 1}}"
    mutations = [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": raised}}]
    spec = {"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never", "mutations": mutations}
    await put(client, "MutatingAdmissionPolicy", "p", **spec)
    await put(client, "MutatingAdmissionPolicyBinding", "b", policyName="p")

    def scaler(percent: int) -> Any:
        cpu = {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": percent}}
        target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}
        spec = {"scaleTargetRef": target, "maxReplicas": 2, "metrics": [{"type": "Resource", "resource": cpu}]}
        head = {"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler"}
        return from_json({**head, "metadata": {"name": f"s{percent}", "namespace": "default"}, "spec": spec})

    assert (await client.create(scaler(50))).spec.metrics[0].resource.target.averageUtilization == 51
    with pytest.raises(errors.Invalid, match="failed expression"):
        await client.create(scaler(89))


async def test_an_expensive_expression_moves_to_a_thread_and_is_stopped(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    await enforce(client, RULE, "lists.range(9999).all(a, lists.range(9999).all(b, a + b >= 0))")
    threads = []
    tick = budget.Budget._tick
    monkeypatch.setattr(budget.Budget, "_tick", lambda self: threads.append(threading.current_thread()) or tick(self))
    with pytest.raises(errors.Invalid, match="actual cost limit exceeded"):
        await client.create(deployment("a"))
    assert threads[-1] is not threading.main_thread()


ROUTES = """
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-downgrades}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [apiextensions.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: ["*"]}
  validations:
  - expression: >-
      object.spec.group != 'routing.test' || (has(object.metadata.annotations) &&
      object.metadata.annotations.exists(key, key == 'routing.test/bundle') &&
      !matches(object.metadata.annotations['routing.test/bundle'], '^v0\\\\.\\\\d+'))
    message: the bundle is too old
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-downgrades}
spec: {policyName: no-downgrades, validationActions: [Deny]}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: entrances.routing.test, annotations: {routing.test/bundle: v1.2}}
spec:
  group: routing.test
  scope: Cluster
  names: {plural: entrances, kind: Entrance}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          class:
            type: string
            maxLength: 253
            x-kubernetes-validations: [{rule: self == oldSelf, message: the class is immutable}]
          listeners:
            type: array
            maxItems: 64
            x-kubernetes-validations:
            - rule: self.all(a, self.exists_one(b, a.port == b.port && (!has(a.host) || a.host == b.host)))
              message: listeners must differ in port or host
            items:
              type: object
              properties:
                port: {type: integer}
                host:
                  type: string
                  maxLength: 253
                  x-kubernetes-validations: [{rule: "!isIP(self)", message: a host is no address}]
"""


async def test_a_bundle_of_a_policy_and_a_definition_with_rules_works(client: Client) -> None:
    *policy, definition = map(from_json, yaml.safe_load_all(ROUTES))
    for obj in (*policy, definition):
        await client.create(obj)
    definition.metadata.annotations["routing.test/bundle"] = "v0.9"
    with pytest.raises(errors.Invalid, match="the bundle is too old"):
        await client.create(definition)
    await client.learn()

    def entrance(*listeners: Any, class_: str = "a") -> Any:
        head = {"apiVersion": "routing.test/v1", "kind": "Entrance", "metadata": {"name": "e"}}
        return from_json({**head, "class": class_, "listeners": [*listeners]})

    try:
        with pytest.raises(errors.Invalid, match="listeners must differ in port or host"):
            await client.create(entrance({"port": 80}, {"port": 80}))
        with pytest.raises(errors.Invalid, match=r"listeners\[0\].host: .*a host is no address"):
            await client.create(entrance({"port": 80, "host": "10.0.0.1"}))
        stored = await client.create(entrance(*({"port": 80, "host": f"h{number}"} for number in range(64))))
        with pytest.raises(errors.Invalid, match="the class is immutable"):
            await client.patch(type(stored), "e", {"class": "b"})
    finally:
        kinds.define(definition.metadata.name, ())


def test_components_do_not_import_the_cel_parser_at_startup() -> None:
    code = "import sys, knarr.control.apiserver.main, knarr.control.scheduler.main\n"
    code += "sys.exit('knarr.control.api.cel.syntax' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
