"""Create and update strategies: how an object is prepared before validation."""

from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kinds import by_message
from knarr.control.api.meta import copy_of
from knarr.control.apiserver.admission.strategy import prepare, prepare_create, prepare_update
from knarr.protos.k8s.apiregistration_v1_pb2 import APIService
from knarr.protos.k8s.core_v1_pb2 import Node, PersistentVolume, Pod, Service
from knarr.protos.k8s.meta_v1_pb2 import Time


def test_a_service_drops_fields_that_its_new_type_does_not_use() -> None:
    old = Service()
    old.spec.type = "LoadBalancer"
    old.spec.externalTrafficPolicy = "Local"
    old.spec.loadBalancerClass = "acme.io/lb"
    old.status.loadBalancer.ingress.add(ip="10.98.0.1")
    new = Service(spec=old.spec)
    new.spec.type = "NodePort"
    prepare_update(by_message(new), new, old)
    assert (new.spec.externalTrafficPolicy, new.spec.HasField("loadBalancerClass")) == ("Local", False)
    assert not new.status.loadBalancer.ingress
    new.spec.type, new.spec.externalTrafficPolicy = (
        "ClusterIP",
        "Cluster",
    )  # changed in the same update, so validation rejects it later
    prepare_update(by_message(new), new, old)
    assert new.spec.externalTrafficPolicy == "Cluster"


def test_an_external_name_service_has_no_internal_traffic_policy() -> None:
    old = Service(spec={"type": "ClusterIP", "internalTrafficPolicy": "Cluster"})
    new = Service(spec={"type": "ExternalName", "internalTrafficPolicy": "Cluster", "externalName": "a.example"})
    prepare_update(by_message(new), new, old)
    assert not new.spec.HasField("internalTrafficPolicy")


def test_only_a_node_keeps_its_status_on_create() -> None:
    node = Node(status={"phase": "Running"})
    volume = PersistentVolume(status={"phase": "Bound"})
    for new in (node, volume):
        prepare_create(by_message(new), new, Time())
    assert (node.status.phase, volume.status.phase) == ("Running", "Pending")


def test_a_volume_records_its_last_phase_transition_time() -> None:
    volume = PersistentVolume()
    kind = by_message(volume)
    prepare_create(kind, volume, Time(seconds=1))
    seen = [volume.status.lastPhaseTransitionTime.seconds]
    for now, phase, explicit_time in ((2, "Bound", None), (3, "Bound", None), (4, "Released", 9)):
        new = copy_of(volume)
        new.status.phase = phase
        if explicit_time:
            new.status.lastPhaseTransitionTime.seconds = explicit_time
        prepare(kind, new, volume, "status", Time(seconds=now))
        seen.append(new.status.lastPhaseTransitionTime.seconds)
        volume = new
    assert seen == [1, 2, 2, 9]


TEMPLATE = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
WORKLOAD = {"selector": {"matchLabels": {"a": "b"}}, "template": TEMPLATE}
COPY = {"kind": "PersistentVolumeClaim", "name": "other"}


@pytest.mark.parametrize(
    "manifest",
    [
        {"apiVersion": "apps/v1", "kind": "Deployment", "spec": WORKLOAD},
        {"apiVersion": "apps/v1", "kind": "DaemonSet", "spec": WORKLOAD},
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"dataSource": COPY}},
    ],
)
def test_an_update_with_the_original_manifest_changes_nothing(manifest: dict[str, Any]) -> None:
    sent = from_json({**manifest, "metadata": {"name": "x", "namespace": "default"}})
    kind = by_message(sent)
    old = copy_of(sent)
    prepare_create(kind, old, Time(seconds=1))
    set_defaults(old, kind)
    new = copy_of(sent)
    prepare(kind, new, old, "", Time())
    assert new == old


def test_the_port_of_an_api_service_defaults_to_443() -> None:
    service = APIService(spec={"service": {"name": "s", "namespace": "n"}})
    set_defaults(service)
    prepare_create(by_message(service), service, Time())
    assert (service.spec.service.port, service.metadata.generation) == (443, 0)


def test_an_updated_pod_keeps_its_priority() -> None:
    old = Pod(spec={"priority": 7, "preemptionPolicy": "Never"})
    new = Pod()
    prepare_update(by_message(new), new, old)
    assert new.spec == old.spec


def write_status(old: Any, **status: Any) -> Any:
    new = copy_of(old)
    new.status.CopyFrom(type(new.status)(**status))
    prepare(by_message(new), new, old, "status", Time())
    return new.status


def test_derived_status_fields_are_filled_in() -> None:
    pod = write_status(Pod(status={"qosClass": "Burstable"}), podIP="10.244.0.2")
    assert (pod.qosClass, [entry.ip for entry in pod.podIPs]) == ("Burstable", ["10.244.0.2"])
    service = write_status(Service(spec={"type": "LoadBalancer"}), loadBalancer={"ingress": [{"ip": "10.98.0.1"}]})
    assert service.loadBalancer.ingress[0].ipMode == "VIP"
    assert write_status(Node(), capacity={"cpu": {"string": "2"}}).allocatable["cpu"].string == "2"


def test_a_status_update_can_set_labels_and_finalizers() -> None:
    old = Pod(metadata={"labels": {"a": "b"}, "ownerReferences": [{"name": "x"}]})
    new = Pod(metadata={"labels": {"a": "c"}, "finalizers": ["acme.io/x"]}, spec={"nodeName": "n"})
    prepare(by_message(new), new, old, "status", Time())
    assert (new.metadata.labels["a"], [*new.metadata.finalizers], new.spec.nodeName) == ("c", ["acme.io/x"], "")
    assert new.metadata.ownerReferences == old.metadata.ownerReferences
