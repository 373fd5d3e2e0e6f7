"""Which objects ``ctl compose run`` and ``rm`` delete on pods."""

from contextlib import ExitStack
from unittest.mock import AsyncMock, MagicMock

import pytest
from knarr.ctl.docker.compose.pods import one_off
from knarr.ctl.docker.compose.pods.choice import Copy
from knarr.ctl.docker.compose.pods.project import PodProject
from support.memory_client import MemoryClient

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.control.api import errors
from knarr.control.client.messages import Page
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.origin import Origin, project_id
from knarr.ctl.projects.ownership import Mark
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Pod


class SelectingClient(MemoryClient):
    async def list(self, cls, namespace, label_selector):
        key, value = label_selector.split("=")
        page = await super().list(cls, namespace)
        return Page([obj for obj in page.items if obj.metadata.labels.get(key) == value], "")


@pytest.fixture
def pods(tmp_path):
    """A project with the services db, web and tool, beside the Deployments and a pod of other owners."""
    mark = Mark(project_id(tmp_path, "a"), Origin(tmp_path, "a").annotation())
    owners = dict.fromkeys(("db", "web", "tool"), mark.project) | {"cache": "other"}
    deployments = [
        Deployment(metadata={"name": name, "namespace": "a", "labels": {PROJECT_LABEL: owner}})
        for name, owner in owners.items()
    ]
    client = SelectingClient(*deployments, Pod(metadata={"name": "taken", "namespace": "a"}))
    client.patch = AsyncMock()
    result = PodProject(MagicMock(), client, Copy("shop", "a", mark, True))
    result.objects.wait_until_gone = AsyncMock()
    return result


def objects_for(name):
    return [{"apiVersion": "v1", "kind": kind, "metadata": {"name": name}} for kind in ("Pod", "ConfigMap")]


def test_run_deletes_only_the_objects_that_it_has_created(pods):
    before = set(pods.client.objects)
    with ExitStack() as cleanup:
        one_off._create(pods, objects_for("new"), cleanup)
        assert pods.client.objects.keys() - before == {(Pod, "a/new"), (ConfigMap, "a/new")}
    with pytest.raises(errors.AlreadyExists), ExitStack() as cleanup:
        one_off._create(pods, objects_for("taken"), cleanup)
    assert pods.client.objects.keys() == before


@pytest.mark.parametrize(
    ("has_file", "names", "stopped"), [(True, [], "db web"), (True, ["web"], "web"), (False, [], "db web tool")]
)
def test_only_the_selected_services_of_the_project_are_stopped(pods, project, has_file, names, stopped):
    loaded = project("services: {db: {image: a}, web: {image: a}, cache: {image: a}}")
    pods.remove_pods(pods.deployments(loaded if has_file else None, names))
    expected = [(Deployment, name, {"spec": {"replicas": 0}}, "a") for name in stopped.split()]
    assert [call.args for call in pods.client.patch.call_args_list] == expected


def test_the_deployment_of_another_project_cannot_be_selected(pods):
    with pytest.raises(CtlError, match="cache has no Deployment"):
        pods.deployments(None, ["web", "cache"])
