"""The Jobs, pods and images that ``ctl dev`` removes by itself."""

import os
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from support.memory_cluster import MemoryCluster

from knarr.ctl.dev.project.documents import PROJECT, key_of
from knarr.ctl.dev.targets.pods.compose import deployment
from knarr.ctl.dev.targets.pods.report import REVISION, Reporter
from knarr.ctl.dev.targets.pods.templates import prepare
from knarr.ctl.projects.watch import images
from knarr.protos.k8s.core_v1_pb2 import Pod


@pytest.mark.parametrize(
    ("labels", "status", "stays"),
    [
        ({PROJECT: "shop"}, {"failed": 1}, False),
        ({PROJECT: "shop"}, {"failed": 1, "active": 1}, True),
        ({PROJECT: "shop"}, {"succeeded": 1}, True),
        ({PROJECT: "other"}, {"failed": 1}, True),
        ({}, {"failed": 1}, True),
    ],
)
async def test_only_a_failed_job_of_the_project_is_deleted(labels, status, stays, monkeypatch):
    metadata = {"name": "migrate", "namespace": "a", "labels": labels}
    job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "status": status}
    cluster = MemoryCluster(job)
    monkeypatch.setattr(deployment, "read_settings", MagicMock())
    await deployment.ComposeDeployment(MagicMock(), cluster, None, "shop")._check_job(key_of(job))
    assert bool(cluster.names()) is stays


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
