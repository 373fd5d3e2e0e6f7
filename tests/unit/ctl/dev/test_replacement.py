"""When ``ctl dev`` replaces a Service whose update is invalid. No error here has a text."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.memory_cluster import RecordingCluster

from knarr.control.api.serialization.decode import from_json
from knarr.control.client import errors
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.replacement import free_allocations, needs_replacement
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import ServiceCIDR

OWN_PORT, FOREIGN_PORT = 30001, 30002


def invalid(field, reason="FieldValueInvalid"):
    return errors.Invalid("", errors.Details(causes=(errors.Cause(reason, "", field),)))


def service(*node_ports, **spec):
    ports = [{"port": 80, "nodePort": number} for number in node_ports]
    spec = {"type": "NodePort", "ports": ports, **spec}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": spec}


class Kubernetes:
    """Like Kubernetes' API server, it allocates node ports before it validates or finds a name."""

    async def list(self, cls):
        other = Service(metadata={"name": "other", "uid": "other"}, spec={"clusterIP": "10.96.0.1"})
        return SimpleNamespace(items=[other if cls is Service else ServiceCIDR(spec={"cidrs": ["10.96.0.0/24"]})])

    async def delete(self, *args, **options):
        pytest.fail("a Service was deleted")

    async def create(self, obj, dry_run):
        assert dry_run
        for index, port in enumerate(obj.spec.ports):
            if port.nodePort and obj.spec.type == "ClusterIP":
                raise invalid(f"spec.ports[{index}].nodePort", "FieldValueForbidden")
            if port.nodePort in (OWN_PORT, FOREIGN_PORT):
                raise invalid(f"spec.ports[{index}].nodePort")
        if obj.spec.sessionAffinity == "Wrong":
            raise invalid("spec.sessionAffinity", "FieldValueNotSupported")
        raise errors.AlreadyExists("")


@pytest.mark.parametrize(
    ("document", "rejected_field", "expected"),
    [
        pytest.param(service(30003), "spec.clusterIPs[0]", True, id="free port"),
        pytest.param(service(OWN_PORT), "spec.clusterIPs[0]", True, id="own port"),
        pytest.param(service(OWN_PORT), "spec.ports[1].name", False, id="mutable field"),
        pytest.param(service(FOREIGN_PORT), "spec.clusterIPs[0]", False, id="foreign port"),
        pytest.param(service(OWN_PORT, FOREIGN_PORT), "spec.clusterIPs[0]", False, id="both"),
        pytest.param(service(OWN_PORT, type="ClusterIP"), "spec.clusterIPs[0]", False, id="type"),
        pytest.param(service(OWN_PORT, sessionAffinity="Wrong"), "spec.clusterIPs[0]", False, id="invalid"),
    ],
)
async def test_a_service_is_replaced_only_if_a_new_one_can_be_created(document, rejected_field, expected):
    objects = Objects(Kubernetes(), "p")
    live = from_json(service(OWN_PORT))
    assert await needs_replacement(objects, document, live, invalid(rejected_field)) is expected


@pytest.mark.parametrize("address", ["10.96.0.1", "10.96.0.0", "10.96.0.255", "10.97.0.5"])
async def test_a_service_is_not_replaced_for_an_unavailable_address(address):
    document = service(OWN_PORT, clusterIP=address)
    live = from_json(service(OWN_PORT))
    with pytest.raises(CtlError, match=f"cluster IP {address}"):
        await needs_replacement(Objects(Kubernetes(), "p"), document, live, invalid("spec.clusterIPs[0]"))


@pytest.mark.parametrize(
    "document", [service(OWN_PORT), service(FOREIGN_PORT), service(99), service(30003, clusterIP="10.96.0.1")]
)
async def test_a_service_keeps_its_port_if_it_could_not_be_created_again(document):
    objects = Objects(Kubernetes(), "p")
    live = objects.to_manifest(service(OWN_PORT), None).obj
    rival = service(OWN_PORT) | {"metadata": {"name": "rival"}}
    with pytest.raises((CtlError, errors.Invalid)):
        await free_allocations(objects, [live], [document, rival])


async def test_a_service_of_another_owner_keeps_its_port():
    rival = service(OWN_PORT) | {"metadata": {"name": "rival"}}
    assert not await free_allocations(Objects(Kubernetes(), "p"), [from_json(service(OWN_PORT))], [rival])


async def test_a_service_frees_its_port_and_may_keep_its_address():
    objects = Objects(cluster := RecordingCluster(), "p")
    objects.wait_until_gone = AsyncMock()
    live = cluster.add(objects.to_manifest(service(OWN_PORT, clusterIP="10.96.0.9"), None).obj)
    secret = objects.to_manifest({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}}, None).obj
    rival = service(OWN_PORT, futureField=1) | {"metadata": {"name": "rival"}}
    [key] = await free_allocations(objects, [live, secret], [service(30003, clusterIP="10.96.0.9"), rival])
    assert key.name == "web" and not cluster.names()
