"""Warnings for valid but suspicious settings. The messages are part of the API, because tools match them."""

from typing import Any

import pytest

from knarr.control.api import defaults
from knarr.control.api.admission.warnings import warnings_of
from knarr.control.api.codec import from_json
from knarr.control.api.kinds import by_message


def warnings_for(kind: str, api_version: str, spec: dict[str, Any], name: str = "x", **annotations: str) -> list[str]:
    metadata = {"name": name, "namespace": "default", "annotations": annotations, "generation": 1}
    obj = from_json({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})
    defaults.set_defaults(obj)
    return warnings_of(by_message(obj), obj)


def pod(spec: dict[str, Any] | None = None, **container: Any) -> list[str]:
    return warnings_for("Pod", "v1", {"containers": [{"name": "c", "image": "i", **container}], **(spec or {})})


HIDES = 'spec.containers[0].env[1]: hides previous definition of "A", which may be dropped when using apply'


def test_duplicate_variables_and_fractional_bytes() -> None:
    env = [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]
    assert pod(env=env, resources={"requests": {"memory": "100m", "cpu": "100m"}}) == [
        'spec.containers[0].resources.requests[memory]: fractional byte value "100m" is invalid, must be an integer',
        HIDES,
    ]
    assert not pod(resources={"requests": {"memory": "1000m"}, "limits": {"memory": "1.5Gi"}})


@pytest.mark.parametrize(
    ("second", "expected"),
    [
        ({"value": "$(A):/more"}, []),
        ({"value": "$(A)"}, [HIDES]),
        ({"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}, [HIDES]),
    ],
)
def test_a_variable_may_extend_its_previous_definition(second: dict[str, Any], expected: list[str]) -> None:
    assert pod(env=[{"name": "A", "value": "/bin"}, {"name": "A", **second}]) == expected


def test_ports() -> None:
    def port(number: int, **more: Any) -> dict[str, Any]:
        return {"containerPort": number, **more}

    other = {"name": "d", "image": "i", "ports": [port(80)]}
    containers = [{"name": "c", "image": "i", "ports": [port(80), port(81), port(81, protocol="UDP")]}, other]
    assert warnings_for("Pod", "v1", {"containers": containers}) == [
        "spec.containers[1].ports[0]: duplicate port definition with spec.containers[0].ports[0]"
    ]
    template = "spec.containers[0].ports[1]: {} port definition with spec.containers[0].ports[0]"
    assert pod(ports=[port(80), port(80, hostPort=90)]) == [template.format("overlapping")]
    both = [port(80, hostPort=90), port(80, hostPort=90, hostIP="127.0.0.1")]
    assert pod(ports=both) == [template.format("dangerously ambiguous")]
    assert not pod(ports=[port(80, hostPort=90), port(80, hostPort=91)])
    assert "hostIP set without hostPort" in pod(ports=[port(80, hostIP="127.0.0.1")])[0]


def test_volumes_with_overlapping_paths() -> None:
    items = [{"key": "a", "path": "x"}, {"key": "b", "path": "x/y"}, {"key": "c", "path": "xy"}]
    sources = [{"configMap": {"name": "m", "items": items[:1]}}, {"secret": {"name": "s", "items": items[:1]}}]
    volumes = [
        {"name": "v", "configMap": {"name": "m", "items": items}},
        {"name": "p", "projected": {"sources": sources}},
    ]
    assert pod({"volumes": volumes}) == [
        'volume "v" (ConfigMap "m"): overlapping paths: "x/y" with "x"',
        'volume "p" (Projected): overlapping paths: "x" (Secret "s") with "x" (ConfigMap "m")',
    ]


def test_deprecated_labels_null_selectors_and_duplicate_entries() -> None:
    term = {"matchExpressions": [{"key": "beta.kubernetes.io/os", "operator": "Exists"}]}
    spec = {
        "nodeSelector": {"beta.kubernetes.io/arch": "amd64"},
        "affinity": {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}},
            "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "a"}]},
        },
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "a", "whenUnsatisfiable": "DoNotSchedule"}],
        "imagePullSecrets": [{"name": "a"}, {"name": "a"}, {}],
        "hostAliases": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.1"}],
    }
    warnings = pod(spec)
    assert (
        'spec.nodeSelector[beta.kubernetes.io/arch]: deprecated since v1.14; use "kubernetes.io/arch" instead'
        in warnings
    )
    assert any(text.startswith("spec.affinity.nodeAffinity.requiredDuring") and "beta" in text for text in warnings)
    assert (
        "spec.topologySpreadConstraints[0].labelSelector: a null labelSelector results in matching no pod" in warnings
    )
    assert sum("a null labelSelector results in matching no pod" in text for text in warnings) == 2
    assert 'spec.hostAliases[1].ip: duplicate ip "10.0.0.1"' in warnings
    assert 'spec.imagePullSecrets[1].name: duplicate name "a"' in warnings
    assert 'spec.imagePullSecrets[2].name: invalid empty name ""' in warnings
    assert len(warnings) == 7


def test_templates_name_their_path_and_names_with_dots_are_reported() -> None:
    env = [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i", "env": env}]}}
    deployment = {"selector": {"matchLabels": {"a": "b"}}, "template": template}
    name, hidden = warnings_for("Deployment", "apps/v1", deployment, name="web-1.1")
    assert name.startswith("metadata.name: this is used in Pod names and hostnames, which can result in surprising")
    assert hidden == f"spec.template.{HIDES}"
    template["spec"]["restartPolicy"] = "Never"  # type: ignore[index]
    job = {"schedule": "@daily", "jobTemplate": {"spec": {"template": template}}}
    assert warnings_for("CronJob", "batch/v1", job) == [f"spec.jobTemplate.spec.template.{HIDES}"]


def test_an_update_warns_only_about_what_it_changes() -> None:
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    template["spec"]["nodeSelector"] = {"beta.kubernetes.io/os": "linux"}  # type: ignore[index]
    body = {"selector": {"matchLabels": {"a": "b"}}, "template": template}
    metadata = {"name": "a.b", "generation": 1}
    old = from_json({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": body})
    new = from_json({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": body})
    kind = by_message(old)
    assert len(warnings_of(kind, new)) == 2 and not warnings_of(kind, new, old)
    new.metadata.generation = 2
    assert len(warnings_of(kind, new, old)) == 1


def test_other_kinds() -> None:
    headless = {"clusterIP": "None", "externalIPs": ["2001:DB8::1"], "ports": [{"port": 1}]}
    assert warnings_for("Service", "v1", headless) == [
        "spec.externalIPs is ignored for headless services",
        'spec.externalIPs[0]: IPv6 address "2001:DB8::1" should be in RFC 5952 canonical format ("2001:db8::1")',
    ]
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1500m"}}}
    assert "fractional byte value" in warnings_for("PersistentVolumeClaim", "v1", claim)[0]
    old = {"kubernetes.io/ingress.class": "x"}
    assert len(warnings_for("Ingress", "networking.k8s.io/v1", {}, **old)) == 1
    assert not warnings_for("Ingress", "networking.k8s.io/v1", {"ingressClassName": "x"}, **old)


@pytest.mark.parametrize(
    ("namespace", "name", "warns"),
    [("kube-system", "coredns", True), ("kube-system", "coredns-custom", True), ("default", "coredns", False)],
)
def test_a_configuration_for_coredns_gets_a_warning_with_alternatives(namespace: str, name: str, warns: bool) -> None:
    metadata = {"name": name, "namespace": namespace}
    obj = from_json({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"Corefile": "."}})
    assert ["hostAliases" in text for text in warnings_of(by_message(obj), obj)] == [True] * warns
    obj.metadata.annotations["knarr.dev/unread-data"] = "digest"  # ctl kind has its own warning
    assert warnings_of(by_message(obj), obj) == []
