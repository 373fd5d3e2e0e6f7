"""A one-shot service of ``ctl dev`` that has completed is not a crash loop."""

import pytest

from knarr.control.insight.why import why

OBJECTS = """
apiVersion: v1
kind: Pod
metadata: {name: seed, labels: {app: seed}, annotations: {knarr.dev/keep-completed: "%s"}}
spec: {nodeName: a, containers: [{name: seed, image: a}]}
status: {phase: Running, containerStatuses: [{name: seed, state: {terminated: {exitCode: %d}}}]}
---
apiVersion: v1
kind: Service
metadata: {name: seed}
spec: {clusterIP: None, selector: {app: seed}}
---
"""


@pytest.mark.parametrize(("is_kept", "code", "is_problem"), [("true", 0, False), ("true", 1, True), ("false", 0, True)])
def test_only_a_requested_completion_is_healthy(make_world, node, is_kept, code, is_problem):
    cluster = make_world(OBJECTS % (is_kept, code) + node("a"))
    for plural in ("pods", "services"):
        assert why(cluster.get(plural, "default/seed"), cluster).is_problem == is_problem


def test_a_finished_service_with_a_port_is_pointed_out_but_is_no_problem(make_world, node):
    objects = (OBJECTS % ("true", 0)).replace("image: a}", "image: a, ports: [{containerPort: 80}]}")
    cluster = make_world(objects.replace("clusterIP: None", "ports: [{port: 80}]") + node("a"))
    for plural in ("pods", "services"):
        response = why(cluster.get(plural, "default/seed"), cluster)
        assert not response.is_problem and response.observations and "has completed" in response.summary
