"""``ctl dev`` deletes no Service that it cannot create again, on Kubernetes' API server and on knarr's."""

import shutil
from ipaddress import ip_address
from pathlib import Path

import pytest
from e2e import test_dev_convergence
from e2e.test_dev_convergence import manifest

from knarr.control.client import errors
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit.cluster import TemporaryCluster
from knarr.protos.k8s.core_v1_pb2 import Service

pytestmark = [pytest.mark.timeout(600), pytest.mark.needs("kube-apiserver")]
project = test_dev_convergence.project


@pytest.fixture(scope="module", params=["kubernetes", pytest.param("knarr", marks=pytest.mark.long)])
def cluster(request):
    programs = Path(shutil.which("kube-apiserver")).parent if request.param == "kubernetes" else None
    with TemporaryCluster(containers=False, kubernetes=programs) as instance:
        yield instance


def service(name, node_port, **spec):
    return manifest("Service", name, spec={"type": "NodePort", "ports": [{"port": 80, "nodePort": node_port}], **spec})


async def test_only_a_possible_edit_replaces_a_service(project):
    taken = (await project.client.get(Service, "kubernetes", "default")).spec.clusterIP
    free = str(ip_address(taken) + 5)
    headless = manifest("Service", "c", spec={"clusterIP": "None"})
    original = {"a": service("a", 30011), "b": service("b", 30012), "c": headless}

    async def edit(*documents):
        edited = original | {document["metadata"]["name"]: document for document in documents}
        await project.deploy(*edited.values())

    async def uids():
        return {name: live.metadata.uid for name, live in (await project.all(Service)).items()}

    await edit()
    before = await uids()
    for documents in (
        [service("a", 30011, clusterIP=taken)],
        [service("a", 30011, clusterIP="192.0.2.1")],
        [service("a", 30012)],
        [service("a", 30012), service("b", 30011, sessionAffinity="Wrong")],
        [service("a", 30012), service("b", 30011, clusterIP=taken)],
        [service("a", 30012), service("b", 99)],
        [service("c", 30013, clusterIP=taken)],
        [manifest("Service", "c", spec={})],
    ):
        with pytest.raises((CtlError, errors.Invalid)):
            await edit(*documents)
        assert await uids() == before, documents

    await edit(service("a", 30011, clusterIP=free))
    with pytest.raises(errors.Invalid):
        invalid = manifest("ConfigMap", "bad", data={"?": ""})
        await project.deploy(invalid, service("a", 30012), service("b", 30011, clusterIP=free))
    services = await project.all(Service)
    assert services["a"].spec.ports[0].nodePort == 30012
    assert services["b"].spec.clusterIP == free
