"""``ctl dev --reset`` deletes only the project's volumes that no other service uses, and only with consent."""

import io
import json
import sys
from types import SimpleNamespace

import pytest
from support.memory_client import MemoryClient

from knarr.control.api.codec import from_yaml_documents
from knarr.ctl.dev import prompts
from knarr.ctl.dev.reset.command import reset
from knarr.ctl.dev.reset.decisions import plan_reset
from knarr.ctl.dev.reset.engine import EngineService
from knarr.ctl.dev.reset.pods import PodService
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.engine.containers import Container
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim


class Client(MemoryClient):
    async def list(self, cls, namespace):
        return SimpleNamespace(items=self.all(cls))


class ImmediateObjects(Objects):
    async def wait_until_gone(self, obj):
        pass


def document(kind, name, spec, owner=""):
    metadata = {"name": name, "uid": name} | ({} if kind == "PersistentVolume" else {"namespace": "default"})
    if owner:
        metadata["ownerReferences"] = [{"uid": owner, "controller": True}]
    version = "apps/v1" if kind in ("Deployment", "ReplicaSet") else "v1"
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})


def mounting(*claims):
    return {"volumes": [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]}


@pytest.fixture
def cluster():
    """The service db mounts four claims, of which only one may be deleted."""
    spec = mounting("data", "foreign", "shared", "retained")
    documents = [
        document("Deployment", "db", {"template": {"spec": spec}}),
        document("ReplicaSet", "db-1", {"template": {"spec": spec}}, "db"),
        document("Pod", "db-1-a", spec, "db-1"),
        document("Pod", "web-a", mounting("other")),
        document("Deployment", "stopped", {"template": {"spec": mounting("shared")}}),
        document("PersistentVolume", "pv-retained", {"persistentVolumeReclaimPolicy": "Retain"}),
        document("PersistentVolume", "pv-data", {"persistentVolumeReclaimPolicy": "Delete"}),
    ]
    for name in ("data", "foreign", "shared", "retained", "other"):
        documents.append(document("PersistentVolumeClaim", name, {"volumeName": f"pv-{name}"}))
    objects = from_yaml_documents("\n---\n".join(documents))
    client = Client(*objects)
    own = [obj for obj in objects if obj.metadata.name != "foreign"]
    return client, PodService(ImmediateObjects(client, "shop"), objects[0], own)


def test_only_the_services_own_claim_is_replaced(cluster, capsys):
    client, service = cluster
    reset(service, "db", is_confirmed=True)
    assert [*client.deleted] == ["data", "db-1-a"]
    assert not client.objects[PersistentVolumeClaim, "default/data"].spec.volumeName
    assert "shared: it is also used by deployment/stopped" in capsys.readouterr().err


@pytest.mark.parametrize(("typed", "is_deleted"), [("y\n", True), ("\n", False), ("", False), (None, False)])
def test_nothing_is_deleted_without_consent(cluster, monkeypatch, typed, is_deleted):
    client, service = cluster
    monkeypatch.setattr(prompts, "has_terminal", lambda: typed is not None)
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n" if typed is None else typed))
    try:
        reset(service, "db", is_confirmed=False)
    except CtlError:
        assert not is_deleted
    assert bool(client.deleted) == is_deleted


def test_on_the_engine_only_the_services_own_volume_is_deleted():
    def container(name, *volumes):
        mounts = [{"Type": "volume", "Name": volume} for volume in volumes]
        mounts.append({"Type": "bind", "Source": "/home/ann/db", "RW": True})
        return {"Id": name, "Names": [f"/{name}"], "Labels": {}, "State": "exited", "Mounts": mounts}

    containers = [container("db", "data", "foreign", "shared", "device"), container("web", "shared", "other")]
    volumes = [{"Name": name, "Labels": {"own": name != "foreign"}} for name in ("data", "foreign", "shared", "other")]
    volumes.append({"Name": "device", "Labels": {"own": True}, "Options": {"device": "/home/ann"}})
    client = SimpleNamespace(list_containers=lambda all: containers, list_volumes=lambda: volumes)
    resources = SimpleNamespace(client=client, owns=lambda labels: labels["own"])
    plan = plan_reset(EngineService(resources, [Container(containers[0])], None).find_volumes())
    assert plan.deleted == ["volume data"] and len(plan.kept) == 4
