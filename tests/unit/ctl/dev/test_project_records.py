"""The Docker engine warns about a second copy of a Compose project only if the project was deployed on pods."""

from unittest.mock import MagicMock, Mock

import pytest
from support.dev_plans import write
from support.memory_cluster import RecordingCluster

from knarr.containers.dev_projects import DIRECTORY
from knarr.cri_runtime.engine.second_copies import COMPOSE_PROJECT, second_copy_warnings
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release
from knarr.ctl.dev.plan.placement import PODS, Placement
from knarr.ctl.dev.plan.plan import Request, make_plan
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.targets.pods.deployer import Deployer
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.origin import Origin, project_id


def test_a_refused_project_is_recorded_only_once_it_is_deployed(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(f"{Deployer.__module__}.ComposeDeployment", MagicMock())  # it needs a container runtime
    write({"compose.yaml": "{name: shop, services: {web: {image: nginx}}}"})
    plan = make_plan(Request(Selection(), tmp_path, Placement(PODS), Release(NO_CLUSTER, "default"), "default"), set())
    state_dir = tmp_path / "state"
    (state_dir / DIRECTORY).mkdir(parents=True)
    namesake = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"}}
    cluster = RecordingCluster(namesake)
    origin = Origin(tmp_path, "default")
    objects = Objects(cluster, project_id(*origin), origin)
    context = Mock(layout=Mock(state_dir=state_dir))
    deployer = Deployer(context, objects, pods=Mock(), images=Mock(), versions=Mock(current=dict))
    labels = {COMPOSE_PROJECT: "shop", f"{COMPOSE_PROJECT}.working_dir": str(tmp_path)}

    deployer.prepare(plan, held=(), checks_all=True)
    with pytest.raises(CtlError, match="web"):
        deployer.apply()
    assert not second_copy_warnings(state_dir, labels)

    cluster.objects.clear()
    deployer.apply()
    (warning,) = second_copy_warnings(state_dir, labels)
    assert "has deployed the project shop on pods" in warning
