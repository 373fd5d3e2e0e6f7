"""A DaemonSet that was created again reuses the template generations of the pods that it adopts."""

from unittest.mock import AsyncMock, Mock

import pytest
from support.memory_client import environment
from support.watch_caches import make

from knarr.containers.leniencies import Leniency
from knarr.control.controllers.workloads.daemonset import DaemonSetController
from knarr.control.controllers.workloads.daemonset_plan import GENERATION_ANNOTATION, pod_for
from knarr.control.controllers.workloads.revisions import HASH_LABEL, build_history


def daemonset(image, generation):
    template = {"metadata": {"labels": {"app": "log"}}, "spec": {"containers": [{"name": "log", "image": image}]}}
    spec = {"selector": {"matchLabels": {"app": "log"}}, "template": template}
    annotations = {GENERATION_ANNOTATION: str(generation)}
    return make("daemonsets", "a/log", f"spec: {spec}", annotations=annotations, generation=generation)


@pytest.mark.parametrize("is_adopted", [False, True])
@pytest.mark.parametrize(
    ("image", "generation", "is_replaced", "is_reported"),
    [("v2", 2, True, True), ("v2", 1, True, False), ("v1", 2, False, False), ("v1", 1, False, False)],
)
async def test_only_the_template_decides_whether_a_pod_is_outdated(
    image, generation, is_replaced, is_reported, is_adopted
):
    predecessor = daemonset("v1", 2)
    pod = pod_for(predecessor, build_history(predecessor, ()).present.metadata.labels[HASH_LABEL], "node")
    pod.metadata.name = "log-1"
    owner = daemonset(image, generation)
    if not is_adopted:
        del pod.metadata.ownerReferences[:]
        owner.status.observedGeneration = generation
    env = environment(owner, pod, make("nodes", "node", ""))
    env.client.patch = AsyncMock()
    controller = DaemonSetController(env)
    controller.recorder = Mock()

    await controller.sync("a/log")

    assert ("log-1" in env.client.deleted) == is_replaced
    reported = [call.args[1] for call in controller.recorder.not_portable.call_args_list]
    assert reported == ([Leniency.ADOPTED_DAEMON_POD] if is_reported else [])
