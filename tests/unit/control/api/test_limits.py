"""LimitRanges and ResourceQuotas: defaults, violations and their messages."""

from typing import Any

import pytest

from knarr.control.api.admission import limits, quotas
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kinds import by_name


def object_of(kind: str, name: str = "x", **members: Any) -> Any:
    metadata = {"name": name, "namespace": "default"}
    obj = from_json({"apiVersion": "v1", "kind": kind, "metadata": metadata, **members})
    set_defaults(obj)
    return obj


def pod(*containers: dict[str, Any], name: str = "web", **spec: Any) -> Any:
    specs = [{"name": f"c{n}", "image": "i", "resources": resources} for n, resources in enumerate(containers)]
    return object_of("Pod", name, spec={"containers": specs, **spec})


def limit_range(**item: Any) -> Any:
    return object_of("LimitRange", spec={"limits": [{"type": "Container", **item}]})


def memory(request: str = "", limit: str = "") -> dict[str, Any]:
    return {
        **({"requests": {"memory": request}} if request else {}),
        **({"limits": {"memory": limit}} if limit else {}),
    }


def test_containers_get_default_resources_for_those_they_omit() -> None:
    defaults = limit_range(default={"memory": "512Mi"}, defaultRequest={"memory": "256Mi"})
    web = pod({}, memory(limit="1Gi"), memory(request="128Mi"))
    limits.apply_defaults(web, [defaults])
    actual = [(c.resources.requests["memory"].string, c.resources.limits["memory"].string) for c in web.spec.containers]
    assert actual == [("256Mi", "512Mi"), ("1Gi", "1Gi"), ("128Mi", "512Mi")]


def test_a_limit_range_derives_defaults_from_its_bounds() -> None:
    item = limit_range(max={"memory": "1Gi"}, min={"memory": "1Mi", "cpu": "1m"}).spec.limits[0]
    assert item.default["memory"].string == item.defaultRequest["memory"].string == "1Gi"
    assert item.defaultRequest["cpu"].string == "1m" and "cpu" not in item.default


@pytest.mark.parametrize(
    ("item", "resources", "expected"),
    [
        ({"max": {"memory": "1Gi"}}, memory("1Gi", "1Gi"), []),
        (
            {"max": {"memory": "1Gi"}},
            memory("800Mi", "1536Mi"),
            ["maximum memory usage per Container is 1Gi, but limit is 1536Mi"],
        ),
        ({"max": {"memory": "1Gi"}}, {}, ["maximum memory usage per Container is 1Gi.  No limit is specified"]),
        (
            {"min": {"memory": "500Mi"}},
            memory("100Mi", "800Mi"),
            ["minimum memory usage per Container is 500Mi, but request is 100Mi"],
        ),
        (
            {"maxLimitRequestRatio": {"memory": "2"}},
            memory("100Mi", "300Mi"),
            ["memory max limit to request ratio per Container is 2, but provided ratio is 3.000000"],
        ),
    ],
)
def test_containers_out_of_bounds_are_reported(item: Any, resources: Any, expected: list[str]) -> None:
    assert limits.violations(pod(resources), [limit_range(**item)]) == expected


def test_pods_and_claims_have_bounds_too() -> None:
    pod_range = limit_range(type="Pod", max={"memory": "1Gi"})
    assert limits.violations(pod(memory(limit="600Mi"), memory(limit="600Mi")), [pod_range]) == [
        "maximum memory usage per Pod is 1Gi, but limit is 1200Mi"
    ]
    storage = limit_range(type="PersistentVolumeClaim", max={"storage": "2Gi"}, min={"storage": "1Gi"})

    def claim(size: str) -> Any:
        return object_of("PersistentVolumeClaim", spec={"resources": {"requests": {"storage": size}}})

    assert limits.violations(claim("2Gi"), [storage]) == []
    assert limits.violations(claim("5Gi"), [storage]) == [
        "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 5Gi"
    ]


def quota(hard: dict[str, str], **spec: Any) -> Any:
    return object_of("ResourceQuota", "demo", spec={"hard": hard, **spec})


def usage(*objects: Any) -> quotas.Usage:
    return [entry for obj in objects for entry in quotas.usage_of(obj)]


CPU = {"requests": {"cpu": "400m"}, "limits": {"cpu": "800m"}}


def test_a_quota_can_be_used_exactly_up_to_its_limit() -> None:
    demo = quota({"requests.cpu": "1", "limits.cpu": "2", "pods": "9"})
    others = [pod(CPU, name="a"), pod(CPU, name="b")]
    assert quotas.violation(demo, pod({"requests": {"cpu": "200m"}, "limits": {"cpu": "400m"}}), usage(*others)) == ""
    assert quotas.violation(demo, pod(CPU), usage(*others)) == (
        "exceeded quota: demo, requested: limits.cpu=800m,requests.cpu=400m, "
        "used: limits.cpu=1600m,requests.cpu=800m, limited: limits.cpu=2,requests.cpu=1"
    )
    others[0].status.phase = "Succeeded"
    assert quotas.violation(demo, pod(CPU), usage(*others)) == ""
    status = quotas.status_of(demo, quotas.used(demo, usage(*others)))
    assert {name: value.string for name, value in status.used.items()} == {
        "requests.cpu": "400m", "limits.cpu": "800m", "pods": "1",
    }  # fmt: skip


def test_a_pod_must_specify_the_resources_that_a_quota_tracks() -> None:
    demo = quota({"limits.memory": "1Gi", "requests.cpu": "1"})
    assert quotas.violation(demo, pod({}, memory("1Mi", "1Mi")), []) == (
        "failed quota: demo: must specify limits.memory for: c0; requests.cpu for: c0,c1"
    )


def test_objects_are_counted() -> None:
    demo = quota({"services": "2", "services.loadbalancers": "1", "count/configmaps": "1"})
    balancer = object_of("Service", spec={"type": "LoadBalancer", "ports": [{"port": 80}]})
    assert quotas.violation(demo, object_of("Service", spec={"ports": [{"port": 80}]}), usage(balancer)) == ""
    assert "services.loadbalancers=1" in quotas.violation(demo, balancer, usage(balancer))
    assert "count/configmaps=1" in quotas.violation(
        demo, object_of("ConfigMap"), quotas.usage_by_count(by_name("configmaps"), 1)
    )
    assert quotas.violation(demo, object_of("Secret"), quotas.usage_by_count(by_name("secrets"), 1)) == ""


def anti_affinity(**term: Any) -> dict[str, Any]:
    weighted = {"weight": 1, "podAffinityTerm": {"topologyKey": "zone", **term}}
    return {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [weighted]}}


@pytest.mark.parametrize(
    ("scope", "inside", "outside"),
    [
        ({"scopes": ["BestEffort"]}, pod({}), pod(CPU)),
        ({"scopes": ["NotTerminating"]}, pod({}), pod({}, activeDeadlineSeconds=5)),
        (
            {
                "scopeSelector": {
                    "matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": ["a"]}]
                }
            },
            pod({}, priorityClassName="a"),
            pod({}, priorityClassName="b"),
        ),
        (
            {"scopes": ["CrossNamespacePodAffinity"]},
            pod({}, affinity=anti_affinity(namespaces=["x"])),
            pod({}, affinity=anti_affinity()),
        ),
    ],
)
def test_a_scope_counts_only_its_pods(scope: Any, inside: Any, outside: Any) -> None:
    zero_quota = quota({"pods": "0"}, **scope)
    assert quotas.violation(zero_quota, inside, []) and not quotas.violation(zero_quota, outside, [])
    assert quotas.used(zero_quota, usage(inside, outside)) == {"pods": 1}


def test_a_scope_of_claims_counts_only_claims_of_its_class() -> None:
    condition = {"scopeName": "VolumeAttributesClass", "operator": "NotIn", "values": ["fast"]}
    zero_quota = quota({"persistentvolumeclaims": "0", "pods": "0"}, scopeSelector={"matchExpressions": [condition]})
    slow, fast = (
        object_of("PersistentVolumeClaim", spec={"volumeAttributesClassName": name}) for name in ("slow", "fast")
    )
    assert quotas.violation(zero_quota, slow, []) and not quotas.violation(zero_quota, fast, [])
    assert not quotas.violation(zero_quota, pod({}), [])


def test_a_claim_that_is_being_modified_counts_for_each_of_its_classes_with_its_largest_size() -> None:
    spec = {"volumeAttributesClassName": "a", "resources": {"requests": {"storage": "1"}}}
    status = {
        "currentVolumeAttributesClassName": "b",
        "modifyVolumeStatus": {"targetVolumeAttributesClassName": "c"},
        "allocatedResources": {"storage": "2"},
    }
    claim = object_of("PersistentVolumeClaim", spec=spec, status=status)
    for name, size in {"a": 2, "b": 2, "c": 2, "d": 0}.items():
        selector = {"matchExpressions": [{"scopeName": "VolumeAttributesClass", "operator": "In", "values": [name]}]}
        used = quotas.used(quota({"requests.storage": "9"}, scopeSelector=selector), usage(claim))
        assert used == {"requests.storage": size}


def test_a_quota_limits_the_devices_of_a_class() -> None:
    def claim(*requests: dict[str, Any]) -> Any:
        spec = {"devices": {"requests": list(requests)}}
        return object_of("ResourceClaim", apiVersion="resource.k8s.io/v1", spec=spec)

    entry = "gpu.deviceclass.resource.k8s.io/devices"
    quota = object_of("ResourceQuota", spec={"hard": {entry: "4"}})
    alternatives = [{"name": name, "deviceClassName": "gpu", "count": count} for name, count in (("a", 2), ("b", 1))]
    three = claim({"name": "x", "exactly": {"deviceClassName": "gpu"}}, {"name": "y", "firstAvailable": alternatives})
    assert quotas.applies_to(quota, by_name("resourceclaims"))
    assert quotas.violation(quota, three, []) == ""
    assert f"requested: {entry}=3, used: {entry}=3" in quotas.violation(quota, three, quotas.usage_of(three))
    all_devices = claim({"name": "x", "exactly": {"deviceClassName": "gpu", "allocationMode": "All"}})
    assert f"requested: {entry}=32" in quotas.violation(quota, all_devices, [])


def test_init_containers_must_specify_the_resources_that_a_quota_tracks() -> None:
    web = pod(CPU, initContainers=[{"name": "setup", "image": "i"}])
    message = quotas.violation(quota({"requests.cpu": "1"}), web, [])
    assert message == "failed quota: demo: must specify requests.cpu for: setup"
