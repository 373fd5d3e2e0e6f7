"""Which objects ``ctl delete``, ``apply`` and ``replace`` delete from a real API server, and which they leave."""

import asyncio
import io
import json
import sys

import pytest
from support.waiting import until_async

from knarr.control.client import Client, errors
from knarr.ctl.client.config import render_config
from knarr.ctl.kubectl.fastpath.delete import grace_s
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.main import run
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim, Pod, Secret

OBJECTS = {"web": ("default", "web"), "db": ("default", "db"), "far": ("kube-public", "web")}
CLIENT_SIDE = "--request-timeout=60s"
"""A flag that makes ctl run the command itself, instead of the API server."""


def manifest(name, app="web", **fields):
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "labels": {"app": app}}, **fields}


class Cluster:
    def __init__(self, client, directory):
        self.client = client
        self.directory = directory

    async def secrets(self):
        return {obj.metadata.name: obj for obj in (await self.client.list(Secret)).items}

    async def deleted_by(self, line, *manifests):
        """Run a command line with the missing ``OBJECTS`` restored. Return whether it failed, and what it deleted."""
        for name in OBJECTS.keys() - await self.secrets():
            namespace, app = OBJECTS[name]
            annotations = {"kubectl.kubernetes.io/last-applied-configuration": json.dumps(manifest(name, app))}
            metadata = {"name": name, "namespace": namespace, "labels": {"app": app}, "annotations": annotations}
            await self.client.create(Secret(metadata=metadata))
        before = await self.secrets()
        file = self.directory / "objects.yaml"
        file.write_text("\n---\n".join(map(json.dumps, manifests)))
        words = [f"--state-dir={self.directory}", *line.split(), *(["-f", str(file)] if manifests else [])]
        try:
            await asyncio.to_thread(run, words)
            outcome = []
        except CtlError, Failure, errors.ApiError:
            outcome = ["failed:"]
        remaining = {obj.metadata.uid for obj in (await self.secrets()).values()}
        return " ".join(outcome + sorted(name for name, obj in before.items() if obj.metadata.uid not in remaining))


@pytest.fixture
def store_kind():
    return "raftstore"


@pytest.fixture
async def cluster(store, make_server, authority, tmp_path):
    server = make_server(store.url, authority.issue("kube-apiserver"))
    admin = authority.issue("admin", "system:masters")
    await server.start()
    (tmp_path / "config").write_text(json.dumps(render_config(server.address, admin.ca, admin.cert, admin.key)))
    async with Client(server.address, admin) as client:
        yield Cluster(client, tmp_path)
    await server.stop()


@pytest.mark.parametrize("flag", ["", CLIENT_SIDE], ids=["server-side", "client-side"])
async def test_delete_removes_only_what_it_selects(cluster, flag, monkeypatch):
    expected = {
        "secret web": "web",
        "secret far": "failed:",
        "secret far -A": "failed:",
        "secrets": "failed:",
        "secrets -l app=web": "web",
        "secrets -l app=web -A": "far web",
        "secrets -l app=web -n kube-public": "far",
        "secrets -l app=none": "",
        "secrets --field-selector metadata.name=db": "db",
        "secrets --all": "db web",
        "secrets --all -l app=web": "failed:",
        "secret web --all": "failed:",
        "secret web -l app=db": "failed:",
        "secrets --all --dry-run=client": "",
        "secrets --all --dry-run=server": "",
        "secrets --all --interactive": "",
    }
    monkeypatch.setattr(sys, "stdin", io.StringIO("\n"))
    assert {words: await cluster.deleted_by(f"{flag} delete {words}") for words in expected} == expected
    assert await cluster.deleted_by(f"{flag} delete -l app=db", manifest("web"), manifest("db", "db")) == "db"
    elsewhere = manifest("far", metadata={"name": "far", "namespace": "kube-public"})
    assert await cluster.deleted_by(f"{flag} delete -n default", elsewhere) == "failed:"
    assert await cluster.deleted_by(f"{flag} delete --cascade=orphan --wait=false secret db") == ""
    assert (await cluster.secrets())["db"].metadata.finalizers == ["orphan"]


def test_a_pod_is_removed_without_its_nodes_confirmation_only_with_force():
    assert [grace_s(period, False, False) for period in (-1, 0, 7)] == [None, 1, 7]
    assert [grace_s(period, False, True) for period in (-1, 0, 7)] == [0, 0, 7]
    assert grace_s(-1, True, False) == 1


async def test_apply_prunes_only_on_request_and_after_every_object_was_applied(cluster):
    prune = "--prune --prune-allowlist core/v1/Secret"
    expected = {
        "--all": "",
        prune: "failed:",
        f"{prune} -l app=web": "",
        f"{prune} --all --dry-run=client": "",
        f"{prune} --all --dry-run=server": "",
        f"{prune} --all": "db",
    }
    assert {words: await cluster.deleted_by(f"apply {words}", manifest("web")) for words in expected} == expected
    assert await cluster.deleted_by(f"apply {prune} --all", manifest("web"), manifest("db", "in valid")) == "failed:"


async def test_an_object_is_recreated_only_with_force_and_never_in_a_dry_run(cluster):
    changed = manifest("web", type="example.com/immutable")
    for line in ("apply", "replace", "apply --force --dry-run=server", "replace --force --dry-run=client"):
        assert await cluster.deleted_by(line, changed) == "failed:"
    assert await cluster.deleted_by("apply --force", changed) == "web"
    assert (await cluster.secrets())["web"].type == "example.com/immutable"


async def test_a_forced_apply_of_an_invalid_manifest_restores_the_object(cluster):
    await cluster.deleted_by("apply", manifest("web", stringData={"password": "sesame"}))
    assert (await cluster.deleted_by("apply --force", manifest("web", "in valid"))).startswith("failed:")
    assert (await cluster.secrets())["web"].data == {"password": b"sesame"}


@pytest.mark.parametrize("line", ["replace --force", "apply --prune --wait -l app=batch"])
async def test_a_claim_is_awaited_only_after_its_pod_was_deleted_too(cluster, line):
    size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    claim = manifest("data", "batch", kind="PersistentVolumeClaim", spec=size)
    claim["metadata"]["finalizers"] = ["kubernetes.io/pvc-protection"]
    pod = manifest("writer", "batch", kind="Pod", spec={"containers": [{"name": "main", "image": "box"}]})
    assert await cluster.deleted_by("apply", claim, pod) == ""

    async def has_no_pods():
        return not (await cluster.client.list(Pod)).items

    async def protect_claim():
        await until_async(has_no_pods)
        patch = {"metadata": {"finalizers": None}}
        await cluster.client.patch(PersistentVolumeClaim, "data", patch, "default", patch_type="merge")

    desired = [claim, pod] if line.startswith("replace") else [manifest("new", "batch")]
    outcome, _ = await asyncio.gather(cluster.deleted_by(f"{line} --timeout=20s", *desired), protect_claim())
    assert outcome == ""
    claims = (await cluster.client.list(PersistentVolumeClaim)).items
    assert [obj.metadata.HasField("deletionTimestamp") for obj in claims] == [False] * desired.count(claim)
