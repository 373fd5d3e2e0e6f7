"""``ctl dev --down -f FILE`` deletes only the application that the file defines, and ``--down`` waits for its pods."""

import re
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.dev_plans import pod, write
from support.memory_cluster import MemoryCluster

from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets import down
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.markers import PART_OF
from knarr.ctl.projects.origin import Identity, Origin, format_annotation
from knarr.ctl.projects.ownership import Mark
from knarr.protos.k8s.apps_v1_pb2 import Deployment, StatefulSet
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, PersistentVolumeClaim, Pod
from knarr.rpc.blocking_client import run_blocking

FILES = {
    "compose.yaml": "{name: shop, services: {web: {image: web}}}",
    "compose.dev.yaml": "{name: shop, services: {db: {image: db}}}",
    "compose.test.yaml": "{name: tests, services: {web: {image: web}}}",
    "k8s/web.yaml": pod("web"),
    "k8s/db.yaml": "{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db},"
    " spec: {template: {spec: {containers: [{name: db, image: db}]}}}}",
    "inner/compose.yaml": "{name: shop, services: {web: {image: web}}}",
    "../copy/compose.yaml": "{name: shop, services: {web: {image: web}}}",
}
COMPOSED = [Deployment(metadata={"name": "web", "labels": {PART_OF: "shop"}})]
WEB = Pod(metadata={"name": "web"})
DATA = PersistentVolumeClaim(metadata={"name": "data-db-0"})
SETTINGS = ConfigMap(metadata={"name": "settings-5f2"})


@pytest.mark.parametrize(
    ("file", "on_pods", "on_engine", "problem"),
    [
        ("compose.yaml", COMPOSED, "", ""),
        ("compose.dev.yaml", COMPOSED, "", ""),
        ("compose.yaml", [], "shop", ""),
        ("k8s", [WEB, DATA, SETTINGS], "", ""),
        ("compose.yaml", [SETTINGS], "shop", ""),
        ("k8s", [ConfigMap(metadata={"name": "ctl-dev-shop"})], "", ""),
        ("k8s", [Pod(metadata={"name": "generated", "ownerReferences": [{}]})], "", ""),
        ("compose.yaml", [WEB, SETTINGS], "shop", "does not define pod/web"),
        ("../copy/compose.yaml", [], "blog", "is outside this directory"),
        ("compose.test.yaml", COMPOSED, "", "does not define deployment/web"),
        ("compose.test.yaml", [], "shop", "does not define the Compose project shop"),
        ("k8s", [], "shop", "does not define the Compose project shop"),
        ("k8s", COMPOSED, "", "does not define deployment/web"),
        ("k8s", [SETTINGS], "", "does not define configmap/settings"),
        ("k8s/web.yaml", [WEB, DATA], "", "does not define persistentvolumeclaim/data-db-0"),
        ("compose.yaml", [WEB], "shop", "does not define pod/web"),
        ("../copy/compose.yaml", COMPOSED, "", "is outside this directory"),
        ("inner/compose.yaml", COMPOSED, "", "belongs to the application in .*inner"),
        ("missing.yaml", COMPOSED, "", "missing.yaml"),
    ],
)
def test_the_file_must_define_what_is_deleted(tmp_path, monkeypatch, file, on_pods, on_engine, problem):
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    write(FILES)
    own, inner = (Mark(name, format_annotation(Path(name).resolve(), Identity())) for name in (".", "inner"))
    marked = [*((obj, own) for obj in on_pods), (Deployment(metadata={"name": "other"}), inner)]
    objects = SimpleNamespace(project=own.project, find_marked=AsyncMock(return_value=marked))
    engine = SimpleNamespace(find_marks=set, find_names=lambda _: {on_engine}) if on_engine else None
    monkeypatch.setattr(down, "find_engine", lambda *_: engine)
    monkeypatch.setattr(down, "KindDiscovery", nullcontext)
    context = SimpleNamespace(layout=SimpleNamespace(kubeconfig=tmp_path / "config"))
    arguments = context, objects, Origin(Path.cwd(), "default"), Selection(files=[file])
    if problem:
        with pytest.raises((CtlError, OSError), match=problem):
            down.require_same_project(*arguments)
    else:
        assert down.require_same_project(*arguments) is None


def replica(workload, namespace=""):
    owner = {"kind": "StatefulSet", "name": workload, "controller": True}
    return Pod(metadata={"name": f"{workload}-0", "namespace": namespace, "ownerReferences": [owner]})


def cluster_with(pods, remaining):
    objects = AsyncMock(project="shop")
    objects.client.list.return_value = SimpleNamespace(items=pods)
    objects.own_objects.return_value = remaining
    return objects


def test_down_waits_only_for_the_pods_and_claims_that_it_has_deleted(capsys):
    claim = PersistentVolumeClaim(metadata={"name": "old", "deletionTimestamp": {"seconds": 1}})
    db, kept = (StatefulSet(metadata={"name": name}) for name in ("db", "kept"))
    namesake = ConfigMap(metadata={"name": "unmanaged"})
    pods = [replica("db"), replica("db", "elsewhere"), replica("kept"), replica("unmanaged")]
    objects = cluster_with(pods, [claim, DATA, kept])
    run_blocking(down._wait_for_deletion(objects, [db, kept, namesake, claim, DATA]))
    assert [call.args[0] for call in objects.wait_until_gone.call_args_list] == [pods[0], claim]
    assert "for pod/db-0, persistentvolumeclaim/old." in capsys.readouterr().err


def test_down_has_one_deadline_and_names_all_that_is_left(monkeypatch, capsys):
    waits = []

    async def time_out(obj, timeout_s):
        waits.append(max(timeout_s, 0))
        raise CtlError(f"{obj.metadata.name} is still being deleted")

    monkeypatch.setattr(down, "time", SimpleNamespace(monotonic=lambda: sum(waits)))
    objects = cluster_with([replica("slow"), replica("stuck")], [])
    objects.wait_until_gone = time_out
    run_blocking(down._wait_for_deletion(objects, [StatefulSet(metadata={"name": name}) for name in ("slow", "stuck")]))
    assert waits == [down.WAIT_S, 0]
    assert re.findall(r"Warning: (\S+) is still", capsys.readouterr().err) == ["slow-0", "stuck-0"]


@pytest.mark.parametrize(
    ("file", "problem"),
    [
        ("../a.yaml", "is outside this directory"),
        ("inner/a.yaml", "belongs to the application in /shop/inner"),
        ("https://a.test/../../../a.yaml", ""),
    ],
)
def test_one_file_of_another_directory_is_enough_for_a_refusal(file, problem):
    assert down.find_other_directory(["own.yaml", file], Path("/shop"), [Path("/shop/inner")]) == problem


@pytest.mark.parametrize(
    ("deployed", "is_defined"),
    [
        ([ConfigMap(metadata={"name": "plain"}), SETTINGS], True),
        ([Pod(metadata={"name": "hook", "annotations": {"meta.helm.sh/release-name": "shop"}})], True),
        ([PersistentVolumeClaim(metadata={"name": "data-plain-0"})], False),
        ([Pod(metadata={"name": "data-db-0"})], False),
    ],
)
def test_which_objects_count_as_defined_without_being_in_the_files(deployed, is_defined):
    documents = [
        {"kind": "ConfigMap", "metadata": {"name": "plain"}},
        {"kind": "StatefulSet", "metadata": {"name": "db"}},
    ]
    application = SimpleNamespace(is_compose=False, documents=documents, releases=[SimpleNamespace(name="shop")])
    assert (down.find_undefined(application, deployed) == "") is is_defined


async def test_down_waits_for_terminating_pods_and_workloads_of_this_project_only(capsys):
    objects = cluster_with([], [])
    await down._wait_for_deletion(objects, [])
    assert not capsys.readouterr().err
    db = StatefulSet(metadata={"name": "db", "deletionTimestamp": {"seconds": 1}})
    objects = cluster_with([], [db])
    objects.client = MemoryCluster()
    objects.client.add(replica("db")).metadata.labels[PROJECT] = "shop"
    for name in ("shop", "blog"):
        objects.client.add(Pod(metadata={"name": name, "labels": {PROJECT: name}, "deletionTimestamp": {"seconds": 1}}))
    await down._wait_for_deletion(objects, [db])
    assert "for pod/db-0, pod/shop, statefulset/db." in capsys.readouterr().err


def test_a_file_of_a_nested_project_on_the_engine_is_refused(monkeypatch):
    engine = SimpleNamespace(find_marks=lambda: {Mark("inner", "1:/shop/inner")}, find_names=set)
    monkeypatch.setattr(down, "find_engine", lambda *_: engine)
    objects = SimpleNamespace(find_marked=AsyncMock(return_value=[]))
    with pytest.raises(CtlError, match="belongs to the application in /shop/inner"):
        down.require_same_project(None, objects, Origin(Path("/shop"), "default"), Selection(files=["inner/a.yaml"]))
