"""The support tables cover every field and agree with the source; unsupported settings are found."""

import ast
import re
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kind import MEASURED
from knarr.control.api.kinds import SERVED, by_name
from knarr.control.api.networking import ingress_annotations
from knarr.control.api.networking.precedence import PROTOCOLS
from knarr.control.api.openapi import schemas_of
from knarr.control.api.security.nodecertificates import SERVING
from knarr.control.api.serialization import fields
from knarr.control.api.serialization.decode import class_of
from knarr.control.api.support.check import UNLISTED, classify_fields, find_unsupported, table_name
from knarr.control.api.support.implemented import IMPLEMENTED, PASSIVE, parse_table
from knarr.control.api.support.unsupported import BALANCE, BALANCING_POLICIES, GAPS, LIMITS
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import Ingress
from knarr.proxy.planning.balancer import Policy
from knarr.proxy.planning.services import POLICY_ANNOTATION, policy_of

ROOT = Path(__file__).resolve().parents[4]
BODIES = ("core.v1.Binding", "policy.v1.Eviction", "authentication.v1.TokenRequest", "autoscaling.v1.Scale")
"""What clients send to subresources."""
NO_USE = re.compile(
    r"control/(api/(pods/|admission/)?(validation|checks|defaults|describers|printers(?!/custom)|groups|support"
    r"|versions|selectable|references|podsecurity|schemas|openapi|warnings|podwarnings)|apiserver/diagnostics)\b"
)
"""Code that reads fields without implementing them. It counts only for a table that names it."""
SHARED_WITH_WHY = [
    ROOT / "control/api/networking" / name for name in ("precedence.py", "isolation.py", "builtin_peers.py")
]
"""The proxy runs this code, too."""


def walk(*roots: Any) -> dict[str, tuple[fields.Field, tuple[Any, ...]]]:
    """Every field that needs an entry in the tables, with its gaps."""
    result = {}
    pending = list(roots)
    while pending:
        for name, field, gaps, inner in classify_fields(pending.pop()):
            if name not in result and inner is not None:
                pending.append(inner)
            result[name] = field, gaps
    return result


@cache
def all_fields() -> dict[str, tuple[fields.Field, tuple[Any, ...]]]:
    kinds = (kind.message for kind in SERVED if kind.source != MEASURED)
    return walk(*(message.DESCRIPTOR for message in (*kinds, *(class_of(f"k8s.io.api.{name}") for name in BODIES))))


def unlisted(reachable: dict[str, tuple[fields.Field, tuple[Any, ...]]]) -> list[str]:
    return [name for name, (_, gaps) in reachable.items() if UNLISTED in gaps]


@cache
def names_read_by(source: str) -> frozenset[str]:
    """The attributes that the code at a path reads, and its string constants. Comments do not count."""
    files = [ROOT / source] if source.endswith(".py") else (ROOT / source).rglob("*.py")
    names = set()
    for path in (*files, *(SHARED_WITH_WHY if source.startswith("proxy") else ())):
        if NO_USE.match(source) or not NO_USE.match(str(path.relative_to(ROOT))):
            for node in ast.walk(ast.parse(path.read_text())):
                if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load):
                    names.add(node.attr)
                elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                    names.add(node.value)
    return frozenset(names)


def unused_fields(source: str, table: str) -> list[str]:
    """The fields of a table that the source does not mention, by their name in protobuf or in JSON."""
    listed = ((name, all_fields()[name][0]) for name in parse_table(table))
    return [name for name, field in listed if not {field.name, field.json} & names_read_by(source)]


def test_every_field_is_implemented_passive_or_unsupported() -> None:
    assert len(all_fields()) > 1000
    assert unlisted(all_fields()) == [], "implement these fields, or list them in control/api/support"


def test_the_tables_name_only_existing_fields_and_each_once() -> None:
    listed = [name for table in (*IMPLEMENTED.values(), PASSIVE) for name in parse_table(table)]
    listed += [name for gap in GAPS if not gap.is_partial for name in gap.fields.split()]
    assert [name for name, count in Counter(listed).items() if count > 1] == []
    assert {*listed, *LIMITS, *(name for gap in GAPS for name in gap.fields.split())} - set(all_fields()) == set()


@pytest.mark.parametrize("source", [source for source in IMPLEMENTED if source])
def test_a_component_reads_the_fields_that_it_implements(source: str) -> None:
    assert unused_fields(source, IMPLEMENTED[source]) == []


def test_a_field_that_is_only_validated_or_defaulted_cannot_be_listed_as_implemented() -> None:
    assert "seLinuxMount" in names_read_by("control/api/defaults.py")
    table = "storage.CSIDriverSpec: attachRequired seLinuxMount"
    assert unused_fields("control/api", table) == ["storage.CSIDriverSpec.seLinuxMount"]


@pytest.fixture
def extended_sysctl(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The class Sysctl, as if a field ``scope`` had been added to its .proto file."""
    message = descriptor_pb2.DescriptorProto()
    core.Sysctl.DESCRIPTOR.CopyToProto(message)
    message.field.add(name="scope", number=3, type="TYPE_STRING", label="LABEL_OPTIONAL")
    file = descriptor_pb2.FileDescriptorProto(name="new.proto", package="k8s.io.api.core.v1", message_type=[message])
    name = core.Sysctl.DESCRIPTOR.full_name
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    monkeypatch.setitem(fields._blocks(), name, ("", fields._blocks()[name][1] + "\nscope\tscope" + 7 * "\t"))
    monkeypatch.setattr(fields, "_resolved", {})
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


def test_a_new_field_fails_the_check_and_is_reported(extended_sysctl: Any) -> None:
    assert unlisted(walk(extended_sysctl.DESCRIPTOR)) == ["core.Sysctl.scope"]
    assert find_unsupported(extended_sysctl(name="a", value="1", scope="")) == []
    findings = find_unsupported(extended_sysctl(name="a", value="1", scope="node"))
    assert list(map(str, findings)) == ["scope: not supported by knarr: it has no effect"]


def create(plural: str, **members: Any) -> Any:
    kind = by_name(plural)
    obj = from_json({"apiVersion": kind.api_version, "kind": kind.kind, "metadata": {"name": "x"}, **members})
    set_defaults(obj)
    return obj


def paths(plural: str, **members: Any) -> list[str]:
    return [finding.path for finding in find_unsupported(create(plural, **members))]


LABELED = {"containers": [{"name": "a"}, {"name": "b", "securityContext": {"seLinuxOptions": {"level": "s0"}}}]}
LABEL_PATH = "spec.containers[1].securityContext.seLinuxOptions"


def test_pod_templates_are_checked() -> None:
    assert paths("pods", spec=LABELED) == [LABEL_PATH]
    for plural in ("deployments", "replicasets", "daemonsets", "statefulsets", "jobs", "replicationcontrollers"):
        assert paths(plural, spec={"template": {"spec": LABELED}}) == [f"spec.template.{LABEL_PATH}"]
    cron = {"jobTemplate": {"spec": {"template": {"spec": LABELED}}}}
    assert paths("cronjobs", spec=cron) == [f"spec.jobTemplate.spec.template.{LABEL_PATH}"]


def test_defaults_and_empty_values_are_not_reported() -> None:
    security = {"seLinuxOptions": {"level": ""}, "windowsOptions": {"hostProcess": True}}
    assert paths("pods", spec={"containers": [{"name": "a", "securityContext": security}]}) == []
    for kind in SERVED:
        obj = kind.message()
        set_defaults(obj, kind)
        assert kind.source == MEASURED or find_unsupported(obj) == [], kind.kind


def with_annotation(key: str, value: str) -> dict[str, Any]:
    return {"metadata": {"annotations": {key: value}}}


def with_volume(**source: Any) -> dict[str, Any]:
    return {"spec": {"volumes": [{"name": "v", **source}]}}


def with_container(**members: Any) -> dict[str, Any]:
    return {"spec": {"containers": [{"name": "c", **members}]}}


LOCAL = {"local": {"path": "/data"}}
DEVICE = {"name": "d", "taints": [{"effect": "NoExecute"}], "capacity": {"memory": {"requestPolicy": {"default": "1"}}}}


@pytest.mark.parametrize(
    ("plural", "members", "expected"),
    [
        ("pods", {"spec": {"volumes": [{"name": "v", "gitRepo": {"repository": "r"}}]}}, ["spec.volumes[0].gitRepo"]),
        ("pods", {"spec": {"schedulingGroup": {"podGroupName": "g"}}}, ["spec.schedulingGroup"]),
        ("jobs", {"spec": {"scheduling": {"schedulingPolicy": {"gang": {"minCount": 2}}}}}, ["spec.scheduling"]),
        ("pods", with_volume(secret={"defaultUser": 7}), ["spec.volumes[0].secret.defaultUser"]),
        ("pods", with_volume(emptyDir={"mode": 0o777}), []),
        ("pods", with_container(startupProbe={"grpc": {"mode": "Plaintext"}}), []),
        ("pods", with_container(startupProbe={"grpc": {"mode": "TLS"}}), ["spec.containers[0].startupProbe.grpc.mode"]),
        ("devicetaintrules", {"spec": {"taint": {"effect": "NoSchedule"}}}, []),
        ("devicetaintrules", {"spec": {"taint": {"effect": "NoExecute"}}}, ["spec.taint.effect"]),
        ("services", {"spec": {"ports": [{"port": 1}, {"port": 2, "protocol": "SCTP"}]}}, ["spec.ports[1].protocol"]),
        ("services", with_annotation(BALANCE, "random"), []),
        ("services", with_annotation(BALANCE, "fastest"), [f"metadata.annotations[{BALANCE}]"]),
        ("services", with_annotation("service.kubernetes.io/topology-mode", "Disabled"), []),
        ("persistentvolumes", {"spec": {"nfs": {"path": "/"}, "mountOptions": ["ro"]}}, []),
        ("persistentvolumes", {"spec": {**LOCAL, "mountOptions": ["noatime"]}}, ["spec.mountOptions"]),
        ("storageclasses", {"provisioner": "disks.example.com", "parameters": {"a": "b"}}, []),
        ("storageclasses", {"provisioner": "knarr.io/node-disk", "parameters": {"a": "b"}}, ["parameters"]),
        ("storageclasses", {"provisioner": "kubernetes.io/no-provisioner"}, []),
        ("storageclasses", {"provisioner": "kubernetes.io/aws-ebs"}, ["provisioner"]),
        ("csr", {"spec": {"signerName": SERVING, "usages": ["digital signature", "server auth"]}}, []),
        ("csr", {"spec": {"signerName": SERVING, "usages": ["client auth"]}}, ["spec.usages"]),
        ("csr", {"spec": {"signerName": "example.com/own", "usages": ["code signing"]}}, []),
        (
            "statefulsets",
            {"spec": {"volumeClaimTemplates": [{"spec": {"volumeMode": "Block"}}]}},
            ["spec.volumeClaimTemplates[0].spec.volumeMode"],
        ),
        (
            "resourceslices",
            {"spec": {"devices": [DEVICE]}},
            ["spec.devices[0].capacity[memory].requestPolicy", "spec.devices[0].taints[0].effect"],
        ),
    ],
)
def test_unsupported_settings(plural: str, members: dict[str, Any], expected: list[str]) -> None:
    assert paths(plural, **members) == expected


@pytest.mark.parametrize(
    ("plural", "members"),
    [
        ("persistentvolumes", {"spec": {**LOCAL, "mountOptions": ["noatime,noexec"]}}),
        ("persistentvolumes", with_annotation("volume.beta.kubernetes.io/mount-options", "hard, ro")),
        ("storageclasses", {"provisioner": "knarr.io/node-disk", "mountOptions": ["nosuid"]}),
        ("serviceaccounts", with_annotation("kubernetes.io/enforce-mountable-secrets", "true")),
        ("pods", with_volume(emptyDir={"mode": 0o700})),
        ("pods", with_volume(emptyDir={"mode": 0})),
        ("pods", with_container(volumeMounts=[{"name": "v", "bindMountOptions": ["noexec"]}])),
    ],
)
def test_restrictions_that_would_not_be_enforced_are_rejected(plural: str, members: dict[str, Any]) -> None:
    assert [finding.gap.is_refused for finding in find_unsupported(create(plural, **members))] == [True]


def test_the_schemas_describe_gaps_and_limits() -> None:
    def description(message: str, member: str) -> str:
        return str(schemas[f"io.k8s.api.core.v1.{message}"]["properties"][member]["description"])

    schemas = schemas_of([by_name("pods"), by_name("services")])
    assert description("Volume", "iscsi").endswith("this field: the pod does not start; use a CSI driver.")
    assert description("ServicePort", "protocol").endswith("support SCTP: the proxy does not serve the port.")
    assert "In knarr, a Service has one cluster IP" in description("ServiceSpec", "ipFamilyPolicy")
    assert "knarr" not in description("Volume", "ephemeral")


def test_no_comment_says_that_an_implemented_field_is_ignored() -> None:
    implemented = {name for table in IMPLEMENTED.values() for name in parse_table(table)}
    comments = (name for name, text in fields.descriptions().items() if re.search("knarr.* (ignore|not|never)", text))
    names = {f"{table_name(message)}.{field}" for message, _, field in (name.rpartition(".") for name in comments)}
    assert names & implemented == set()


def test_the_proxies_read_the_supported_annotations() -> None:
    def strings() -> Iterator[str]:
        yield from names_read_by("proxy/ingress")
        code = (ROOT / "control/api/networking/ingress_annotations.py").read_text().partition("class AccessError")[2]
        yield from re.findall(r"\{NGINX\}([\w-]+)", code)
        yield from (f"{name}-source-range" for name in re.findall(r'"(\w+list)"', code))

    assert {name.removeprefix(ingress_annotations.NGINX) for name in ingress_annotations.SUPPORTED} - set(
        strings()
    ) == set()
    assert set(ingress_annotations.BACKEND_PROTOCOLS) == {"HTTP", *PROTOCOLS}
    requested = (core.Service(metadata={"annotations": {POLICY_ANNOTATION: policy.value}}) for policy in Policy)
    assert (BALANCE, set(BALANCING_POLICIES)) == (POLICY_ANNOTATION, {policy_of(item).value for item in requested})


@pytest.mark.parametrize(
    ("key", "value", "count"),
    [
        (f"{ingress_annotations.NGINX}backend-protocol", "grpc", 0),
        (f"{ingress_annotations.NGINX}backend-protocol", "FCGI", 1),
        ("knarr.dev/rewrite-target", "/", 0),
        ("knarr.dev/rewrite", "/", 1),
        ("cert-manager.io/issuer", "ca", 0),
    ],
)
def test_ingress_annotations_that_have_no_effect(key: str, value: str, count: int) -> None:
    assert len(list(ingress_annotations.ignored_annotations(Ingress(**with_annotation(key, value))))) == count
