"""JSON and YAML encoding of Kubernetes objects: public API behavior, and a round trip of every message."""

import random
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from hypothesis import given, settings
from hypothesis import strategies as st

from knarr.control.api import codec
from knarr.control.api.kinds import KINDS, UnknownKind, by_kind, by_name
from knarr.control.api.meta import copy_of, equal
from knarr.control.api.serialization.decode import class_of
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.fields import fields_of
from knarr.protos import k8s
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import meta_v1_pb2 as meta

MESSAGES = sorted({kind.message.DESCRIPTOR.full_name for kind in KINDS})
UNSERVED = sorted(
    message.full_name
    for path in Path(k8s.__path__[0]).glob("*.proto")
    for message in import_module(f"knarr.protos.k8s.{path.stem}_pb2").DESCRIPTOR.message_types_by_name.values()
    if "metadata" in message.fields_by_name and message.full_name not in MESSAGES
)
"""The other messages that have metadata: lists, and objects that knarr does not store."""


def fill(message: Any, rng: random.Random, depth: int = 0) -> Any:
    """Random but valid values in a random half of the fields."""
    special = fields_of(message.DESCRIPTOR).special
    if special:
        return fill_special(message, special, rng)
    for field in message.DESCRIPTOR.fields:
        if rng.random() < (0.5 if depth < 3 else 0.15) and depth < 8:
            fill_field(message, field, rng, depth)
    return message


def fill_special(message: Any, special: str, rng: random.Random) -> Any:
    number = rng.randrange(1, 10**9)
    if special == "time":
        message.seconds = number
    elif special == "microtime":
        message.seconds, message.nanos = number, rng.randrange(10**6) * 1000
    elif special == "duration":
        message.duration = number
    elif special == "quantity":
        message.string = rng.choice(["100m", "1", "2Gi", "1500m", "12e6", "0"])
    elif special == "intorstring":
        if rng.random() < 0.5:
            message.type = 0
            message.intVal = number
        else:
            message.type = 1
            message.strVal = "http"
    elif special == "fieldsv1":
        message.Raw = b'{"f:a":{}}'
    elif special == "either":
        message.schema.type = "string"
    elif special == "verbs":
        message.items.append("get")
    else:
        message.raw = b'{"a":[1,"x"]}'
    return message


def scalar(kind: int, rng: random.Random) -> Any:
    return {
        FieldDescriptor.TYPE_STRING: lambda: rng.choice(["", "a", "ü\n", "true", "1"]),
        FieldDescriptor.TYPE_BOOL: lambda: rng.random() < 0.5,
        FieldDescriptor.TYPE_INT32: lambda: rng.choice([0, 1, -1, 2**31 - 1]),
        FieldDescriptor.TYPE_INT64: lambda: rng.choice([0, 1, -1, 2**63 - 1]),
        FieldDescriptor.TYPE_DOUBLE: lambda: rng.choice([0.0, 0.5]),
        FieldDescriptor.TYPE_BYTES: lambda: rng.choice([b"", b"\0\xff"]),
    }[kind]()


def fill_field(message: Any, field: Any, rng: random.Random, depth: int) -> None:
    target = getattr(message, field.name)
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        value = field.message_type.fields_by_name["value"]
        if value.message_type is not None:
            fill(target["key"], rng, depth + 1)
        else:
            target["key"] = scalar(value.type, rng)
    elif field.is_repeated:
        for _ in range(rng.randrange(1, 3)):
            if field.message_type is not None:
                fill(target.add(), rng, depth + 1)
            else:
                target.append(scalar(field.type, rng))
    elif field.message_type is not None:
        target.SetInParent()
        fill(target, rng, depth + 1)
    else:
        setattr(message, field.name, scalar(field.type, rng))


@pytest.mark.parametrize("name", MESSAGES)
@settings(max_examples=12)
@given(seed=st.integers(0, 2**32))
def test_messages_round_trip_through_json(name: str, seed: int) -> None:
    message = fill(class_of(name)(), random.Random(seed))
    data = codec.to_json(message)
    decoded = codec.from_json(data)
    assert codec.to_json(decoded) == data
    assert codec.from_envelope(codec.to_envelope(message)) == message


def mutate(message: Any, rng: random.Random) -> None:
    """Fill, clear or merely set a random field, at a random depth."""
    if fields_of(message.DESCRIPTOR).special:
        return message.Clear()
    field = rng.choice(message.DESCRIPTOR.fields)
    if field.message_type and not field.is_repeated and rng.random() < 0.8:
        getattr(message, field.name).SetInParent()
        return mutate(getattr(message, field.name), rng)
    if rng.random() < 0.5:
        return message.ClearField(field.name)
    fill_field(message, field, rng, 6)


@pytest.mark.slow
@pytest.mark.parametrize("name", MESSAGES)
@settings(max_examples=25)
@given(seed=st.integers(0, 2**32))
def test_messages_are_equal_if_their_json_is(name: str, seed: int) -> None:
    rng = random.Random(seed)
    one = fill(class_of(name)(), rng)
    other = copy_of(one)
    mutate(other, rng)
    assert equal(one, other) == (encode(one) == encode(other))


@pytest.mark.parametrize("name", UNSERVED)
@settings(max_examples=5)
@given(seed=st.integers(0, 2**32))
def test_unserved_messages_round_trip_through_json(name: str, seed: int) -> None:
    message = fill(class_of(name)(), random.Random(seed))
    data = codec.to_json(message)
    assert codec.to_json(codec.from_json(data, class_of(name))) == data


def pod_json(**spec: Any) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": {"containers": [], **spec}}


def errors_of(data: Any, message: Any = None) -> dict[str, str]:
    with pytest.raises(codec.DecodeError) as caught:
        codec.from_json(data, message)
    return dict(caught.value.errors)


def test_all_errors_are_reported_together_with_their_paths() -> None:
    data = pod_json(
        containers=[{"name": "c", "imagePullPolcy": "Always", "ports": [{"containerPort": "80"}], "args": "x"}],
        volumes=[{"name": "v", "configMap": {"nam": "x"}}],
        restartpolicy="Never",
        nodeSelector={"disk": 1},
        terminationGracePeriodSeconds=2**70,
    )
    assert errors_of(data) == {
        "spec.containers[0].imagePullPolcy": "unknown field, did you mean imagePullPolicy?",
        "spec.containers[0].ports[0].containerPort": 'expected an integer, got the string "80"',
        "spec.containers[0].args": 'expected a list, got the string "x"',
        "spec.volumes[0].configMap.nam": "unknown field, did you mean name?",
        "spec.restartpolicy": "unknown field, did you mean restartPolicy?",
        "spec.nodeSelector[disk]": 'expected a string, got the number 1; quote it: "1"',
        "spec.terminationGracePeriodSeconds": f"{2**70} is out of range: it must be at least {-(2**63)} and at most "
        f"{2**63 - 1}",
    }


def test_a_missing_or_unknown_kind_gets_a_suggestion() -> None:
    assert errors_of({}) == {
        "apiVersion": "required: specify the apiVersion, for example v1",
        "kind": "required: specify the kind, for example Pod",
    }
    assert "use apiVersion apps/v1" in errors_of({"apiVersion": "v1", "kind": "Deployment"})["kind"]
    assert "did you mean Pod?" in errors_of({"apiVersion": "v1", "kind": "Podd"})["kind"]
    assert "got a list" in errors_of([])[""]
    assert errors_of({"apiVersion": "v1", "kind": "Node"}, core.Pod) == {
        "kind": 'expected Pod here, got the string "Node"'
    }


def test_inlined_members_appear_in_their_parent() -> None:
    data = pod_json(
        containers=[
            {
                "name": "c",
                "livenessProbe": {"httpGet": {"port": "http"}, "periodSeconds": 3},
                "env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}],
            }
        ],
        volumes=[{"name": "v", "emptyDir": {}}, {"name": "w", "configMap": {"name": "c"}}],
    )
    pod = codec.from_json(data)
    assert pod.spec.volumes[0].volumeSource.HasField("emptyDir")
    assert pod.spec.volumes[1].volumeSource.configMap.localObjectReference.name == "c"
    assert pod.spec.containers[0].livenessProbe.handler.httpGet.port.strVal == "http"
    spec = codec.to_json(pod)["spec"]
    assert spec["volumes"] == [{"name": "v", "emptyDir": {}}, {"name": "w", "configMap": {"name": "c"}}]
    assert spec["containers"][0]["livenessProbe"] == {"httpGet": {"port": "http"}, "periodSeconds": 3}
    assert spec["containers"][0]["env"] == data["spec"]["containers"][0]["env"]


def test_times_and_quantities_are_encoded_as_canonical_strings() -> None:
    data = {
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": "l", "creationTimestamp": "2026-01-31T13:00:00+01:00"},
        "spec": {"renewTime": "2026-01-31T12:00:00.123456Z"},
    }
    lease = codec.from_json(data)
    document = codec.to_json(lease)
    assert document["metadata"]["creationTimestamp"] == "2026-01-31T12:00:00Z"
    assert document["spec"]["renewTime"] == "2026-01-31T12:00:00.123456Z"
    amounts = {"cpu": 1.5, "memory": "1024Mi", "nvidia.com/gpu": 2}
    pod = codec.from_json(pod_json(containers=[{"name": "c", "resources": {"limits": amounts}}]))
    assert codec.to_json(pod)["spec"]["containers"][0]["resources"]["limits"] == {
        "cpu": "1500m",
        "memory": "1Gi",
        "nvidia.com/gpu": "2",
    }
    assert "time" in errors_of({**data, "spec": {"renewTime": "yesterday"}})["spec.renewTime"]
    for early in ("0001-01-02T00:00:00.000000Z", "0999-12-31T23:59:59.000001Z"):
        assert codec.to_json(codec.from_json({**data, "spec": {"renewTime": early}}))["spec"]["renewTime"] == early


def test_fields_that_go_always_writes_are_written_and_null_counts_as_absent() -> None:
    document = codec.to_json(core.Pod())
    assert document == {"apiVersion": "v1", "kind": "Pod", "metadata": {}, "spec": {"containers": None}, "status": {}}
    status = core.ContainerStatus(name="c")
    assert {"name", "ready", "restartCount", "image", "imageID", "state", "lastState"} <= set(encode(status))
    condition = encode(core.PodCondition(type="Ready", status="True"))
    assert condition == {"type": "Ready", "status": "True", "lastProbeTime": None, "lastTransitionTime": None}
    assert codec.from_json({**document, "metadata": None, "status": None}) == core.Pod()
    assert codec.to_json(core.PodList())["items"] == []


def test_an_explicit_zero_is_preserved_where_go_has_a_pointer() -> None:
    spec = codec.to_json(codec.from_json(pod_json(terminationGracePeriodSeconds=0, hostNetwork=False)))["spec"]
    assert spec["terminationGracePeriodSeconds"] == 0 and "hostNetwork" not in spec


def test_yaml_is_read_as_kubernetes_reads_it() -> None:
    text = """
apiVersion: v1
kind: ConfigMap
metadata: {name: a, annotations: {at: 2026-01-31T12:00:00Z, ratio: 1:30}}
---
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Secret, metadata: {name: b}, data: {k: aGk=}}
- {apiVersion: v1, kind: Pod, metadata: {name: c}, spec: {containers: [], volumes: [
    {name: v, secret: {defaultMode: 0644}}]}}
"""
    config, secret, pod = codec.from_yaml_documents(text)
    assert dict(config.metadata.annotations) == {"at": "2026-01-31T12:00:00Z", "ratio": "1:30"}
    assert secret.data["k"] == b"hi"
    assert pod.spec.volumes[0].volumeSource.secret.defaultMode == 0o644
    assert codec.from_yaml_documents(codec.to_yaml(pod)) == [pod]


def test_yaml_scalars_are_parsed_as_in_kubernetes() -> None:
    text = "a: [=, =~, 1:30.5, 1.5, .5, 1.5e3, -1.5e-1, 1.2.3, .inf, 7]\nb:\n- <<\nc: &c {d: 1}\ne: {<<: *c}\n"
    [loaded] = codec.yaml_documents(text)
    assert loaded["a"] == ["=", "=~", "1:30.5", 1.5, 0.5, 1500, -0.15, "1.2.3", float("inf"), 7]
    assert (loaded["b"], loaded["e"]) == (["<<"], {"d": 1})


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a: b: c", "not YAML"),
        ("apiVersion: v1\nkind: Pod\nkind: Node\n", r"kind: duplicate field \(line 3\)"),
        ("apiVersion: v1\nkind: Pod\n---\napiVersion: v1\nkind: Nod\n", "document 2: kind: there is no kind 'Nod'"),
        ("apiVersion: certs.example/v1\nkind: Certificate\n", "install the CustomResourceDefinitions of certs.example"),
    ],
)
def test_an_invalid_manifest_reports_the_error_location(text: str, message: str) -> None:
    with pytest.raises(codec.DecodeError, match=message):
        codec.from_yaml_documents(text)


def test_invalid_json_and_envelopes_are_rejected() -> None:
    with pytest.raises(codec.DecodeError, match="b: duplicate field"):
        codec.parse_json('{"a": {"b": 1, "b": 2}}')
    with pytest.raises(codec.DecodeError, match="not JSON"):
        codec.parse_json("{")
    for data in (b"", b"k8s\0\xff\xff", b"{}"):
        with pytest.raises(codec.DecodeError):
            codec.from_envelope(data)


def test_the_envelope_has_the_kubernetes_format() -> None:
    data = codec.to_envelope(core.Pod(metadata=meta.ObjectMeta(name="x")))
    assert data.startswith(b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12")


def test_kinds_are_found_by_every_name() -> None:
    for name in ("pod", "pods", "po", "Pods"):
        assert by_name(name).kind == "Pod"
    assert by_name("deployments.apps") is by_name("deploy.apps") is by_kind("apps/v1", "Deployment")
    for version in ("v1", "v2"):
        assert by_name(f"hpa.{version}.autoscaling") is by_kind(f"autoscaling/{version}", "HorizontalPodAutoscaler")
    with pytest.raises(UnknownKind, match="did you mean"):
        by_name("deploymnt")
    assert len({kind.plural for kind in KINDS}) == len(KINDS)
    assert by_name("nodes").registry_prefix == "/registry/minions/"
    assert by_name("svc").registry_prefix == "/registry/services/specs/"


def test_duplicate_keys_are_reported_or_rejected() -> None:
    text = '{"spec": {"a": 1, "b": [{"c": 1, "c": 2}], "a": {"d": 3}}}'
    duplicates: list[str] = []
    assert codec.parse_json(text, duplicates) == {"spec": {"a": {"d": 3}, "b": [{"c": 2}]}}
    assert duplicates == ['duplicate field "spec.a"', 'duplicate field "spec.b[0].c"']
    with pytest.raises(codec.DecodeError, match="duplicate field"):
        codec.parse_json(text)
    duplicates.clear()
    assert codec.yaml_documents("\nspec:\n  foo: 1\n  foo: 2\n", duplicates) == [{"spec": {"foo": 2}}]
    assert duplicates == ['line 4: key "foo" already set in map']
    duplicates.clear()
    assert codec.yaml_documents('{"a": 1,\n"a": 2}', duplicates) == [{"a": 2}]
    assert duplicates == ['line 2: key "a" already set in map']


@pytest.mark.parametrize(
    ("document", "advice"),
    [
        ({"services": {"web": {}}}, "ctl compose up"),
        ({"resources": ["web.yaml"]}, "with -k"),
        ({"apiVersion": "v2", "name": "shop", "version": "1.0.0"}, "ctl dev -f DIRECTORY"),
        ({"apiVersion": "skaffold/v4beta11", "kind": "Config"}, "ctl dev -f FILE"),
        ({"apiVersion": "kind.x-k8s.io/v1alpha4", "kind": "Cluster"}, "ctl kind create"),
    ],
)
def test_the_file_of_another_tool_is_recognized(document: dict, advice: str) -> None:
    assert advice in errors_of(document)[""]
