"""The Jobs, pods and images that ``ctl dev`` removes by itself."""

import os
import stat
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.memory_client import MemoryClient
from support.memory_cluster import MemoryCluster

from knarr.ctl.dev.targets.pods.report import REVISION, Reporter
from knarr.ctl.dev.targets.pods.templates import prepare
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.watch import images
from knarr.ctl.projects.watch.index import Change, Stamp
from knarr.ctl.projects.watch.overlay import Overlay
from knarr.ctl.projects.watch.rules import Rule
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.blocking_client import CallFailed


def test_only_a_failed_pod_of_an_old_revision_of_the_stateful_set_is_deleted():
    def add_pod(name, phase="Failed", revision="old", owner="db", namespace="a"):
        metadata = {"name": name, "namespace": namespace, "annotations": {REVISION: revision}}
        metadata["ownerReferences"] = [{"kind": "StatefulSet", "name": owner, "controller": True}]
        return cluster.add(Pod(metadata=metadata, status={"phase": phase}))

    document = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db", "namespace": "a"}}
    document["spec"] = {"template": {"spec": {"containers": [{"name": "db", "image": "db"}]}}}
    [workload] = prepare([document], "shop", lambda *_: None, {})
    cluster = MemoryCluster()
    pods = [
        add_pod("stuck"),
        add_pod("running", phase="Running"),
        add_pod("current", revision=workload.revision),
        add_pod("foreign", owner="cache"),
        add_pod("namesake", namespace="b"),
    ]
    reporter = Reporter(None, cluster, SimpleNamespace(of_revision=lambda _: [], all=lambda: pods, terminating=list))
    reporter.expect([workload], [])
    reporter.poll()
    assert cluster.names() == {"running", "current", "foreign", "namesake"}


def test_only_unused_images_of_this_loop_and_of_exited_loops_are_removed(monkeypatch):
    def tag(owner, name="web"):
        return f"docker.io/library/{name}:dev-{owner}-0123456789ab"

    own, running, exited = (os.urandom(4).hex() for _ in range(3))
    names = [tag(own, "by-id"), tag(own, "by-name"), tag(own), tag(running), tag(exited), "web:latest", "web:dev-1"]
    stored = [SimpleNamespace(id=f"sha256:{number}", repo_tags=[name]) for number, name in enumerate(names)]
    removed = []
    store = SimpleNamespace(List=lambda _: SimpleNamespace(images=stored), Remove=removed.append)
    monkeypatch.setattr(images, "_call", lambda endpoint, method, request: method(store)(request))
    context = SimpleNamespace(ensure_runtime=str, neighbors=list)
    loop = images.Images(context)
    with loop.protected(own), images.Images(context).protected(running):
        loop.remove_pinned({"sha256:0", tag(own, "by-name").removeprefix("docker.io/library/")})
    assert [(request.image, request.force) for request in removed] == [(tag(own), False), (tag(exited), False)]


def test_the_successor_of_a_stuck_pod_is_not_deleted():
    client = MemoryClient(Pod(metadata={"name": "db-0", "uid": "new"}))
    reporter = Reporter(None, client, MagicMock())
    reporter._old_pods = lambda _: [Pod(metadata={"name": "db-0", "uid": "old"}, status={"phase": "Failed"})]
    reporter._delete_stuck_pods(None)
    assert not client.deleted


@pytest.fixture
def store(monkeypatch):
    """The runtime's image service. ``ids`` maps names to image IDs, and ``images`` is a client of the service."""

    def inspect(request):
        if request.image not in store.ids:
            raise CallFailed("NOT_FOUND", request.image)
        return pb.InspectResponse(image={"id": store.ids[request.image]}, config=store.config)

    store = AsyncMock(ids={}, config=b"{}")
    store.Inspect.side_effect = inspect
    store.images = images.Images(SimpleNamespace(ensure_runtime=lambda: "unix:///a", neighbors=list))
    monkeypatch.setattr(images, "images_at", {"unix:///a": nullcontext(store)}.get)
    return store


def test_only_a_build_that_this_process_has_replaced_is_pruned(store):
    store.ids = {"web": "first", "db": "other"}
    for name in ("web", "db", "missing"):
        store.images.record_build(name)
    store.images.prune()  # an empty request would prune every dangling image
    store.ids["web"] = "second"
    store.images.record_build("web")
    store.images.prune()
    assert [list(call.args[0].images) for call in store.Prune.mock_calls] == [["first"]]


@pytest.mark.parametrize(("config", "user"), [(b"{}", ""), (b'{"config": {"User": "app"}}', "app")])
def test_an_image_is_found_with_its_user(store, config, user):
    store.configure_mock(ids={"web": "first"}, config=config)
    assert store.images.find("web") == images.Image("first", user, "web", True)


@pytest.mark.parametrize("error", [CallFailed("INTERNAL", "broken"), CtlError("broken")])
def test_a_failing_runtime_does_not_mean_that_an_image_is_gone(store, error):
    store.Inspect.side_effect = error
    with pytest.raises(CtlError, match="broken"):
        store.images.find("web")


def test_only_the_images_of_a_deleted_project_are_removed_by_force(store):
    owners = [os.urandom(4).hex() for _ in range(2)]
    store.List.return_value = pb.ListResponse(
        images=[{"repo_tags": [f"web:dev-{owner}-0123456789ab"]} for owner in owners]
    )
    store.images.remove_pinned(set(), deleted_owner=owners[0])
    assert [call.args[0].force for call in store.Remove.mock_calls] == [True, False]


@pytest.mark.parametrize(
    ("context", "initial_sync", "needs_build"),
    [(Path("/"), True, True), (Path("/"), False, False), (None, True, False)],
)
def test_a_deleted_file_needs_a_build_only_if_the_image_may_have_it(context, initial_sync, needs_build):
    rule = Rule("web", "sync", Path("/src"), "/app", context=context, initial_sync=initial_sync)
    overlay = Overlay()
    overlay.add(Change(rule, Path("/src/a"), None, Stamp(stat.S_IFREG)))
    overlay.add(Change(rule, Path("/src/a"), Stamp(stat.S_IFREG), None))
    assert overlay.entries["/app/a"].needs_build is needs_build
    assert not overlay.missing_from(overlay.entries)


@pytest.mark.parametrize(("source", "target", "root"), [("/src", "/app", "/app"), ("/src/a/b", "/app/a/b", "/app/a")])
def test_a_file_that_became_a_directory_is_synced_as_one(source, target, root):
    overlay = Overlay()
    overlay.add(
        Change(Rule("web", "sync", Path(source), target), Path("/src/a/b"), Stamp(stat.S_IFREG), Stamp(stat.S_IFDIR))
    )
    entry = overlay.entries["/app/a/b"]
    assert entry.is_directory and entry.root == root
