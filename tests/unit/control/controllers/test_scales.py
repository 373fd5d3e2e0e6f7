"""Disruption budgets read the replicas of built-in and custom workloads."""

import pytest
from support.memory_client import environment
from support.watch_caches import make

from knarr.control.api import errors
from knarr.control.api.kinds import define
from knarr.control.controllers.scales import ScalableKinds
from knarr.control.controllers.workloads.disruption import DisruptionController
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale

SCALE = Scale(metadata={"uid": "uid-db"}, spec={"replicas": 2})


@pytest.fixture
def definition():
    names = "{plural: herds, kind: Herd}"
    version = "{name: v1, served: true, storage: true, subresources: {scale: {specReplicasPath: .spec.size}}}"
    spec = f"group: example.com, scope: Namespaced, names: {names}, versions: [{version}]"
    status = f"acceptedNames: {names}, conditions: [{{type: Established, status: 'True'}}]"
    yield make("customresourcedefinitions", "herds.example.com", f"spec: {{{spec}}}, status: {{{status}}}")
    define("herds.example.com", ())


async def budget_status(owner, scale, *objects, limit="maxUnavailable: 1"):
    """Sync a budget over two ready pods of ``owner``, whose scale subresource returns or raises ``scale``."""
    api_version, kind = owner.split()
    reference = {"apiVersion": api_version, "kind": kind, "name": "db", "uid": "uid-db", "controller": True}
    ready = "status: {conditions: [{type: Ready, status: 'True'}]}"
    pods = [make("pods", f"a/{name}", ready, ownerReferences=[reference]) for name in "xy"]
    budget = make("poddisruptionbudgets", "a/db", f"spec: {{selector: {{}}, {limit}}}")
    budget.status.disruptionsAllowed = 5
    env = environment(budget, *pods, *objects)

    async def get_scale(*_):
        if isinstance(scale, Exception):
            raise scale
        return scale

    env.client.get_scale = get_scale
    await DisruptionController(env).sync("a/db")
    return env.client.all(type(budget))[0].status


async def test_a_budget_reads_the_scale_of_a_custom_resource(definition):
    status = await budget_status("example.com/v1 Herd", SCALE, definition)
    assert (status.expectedPods, status.disruptionsAllowed) == (2, 1)


@pytest.mark.parametrize(
    ("owner", "scale", "message"),
    [
        ("example.com/v1 Herd", Scale(metadata={"uid": "namesake"}), "found no controllers"),
        ("example.com/v1 Herd", errors.NotFound("gone"), "found no controllers"),
        ("example.com/v1 Herd", errors.Unavailable("try later"), "try later"),
        ("example.com/v1 StatefulSet", SCALE, "no matches for kind"),
        ("batch/v1 Job", SCALE, "jobs.batch does not implement the scale subresource"),
    ],
)
async def test_a_budget_allows_nothing_if_the_replicas_are_unknown(definition, owner, scale, message):
    namesake = make("statefulsets", "a/db", "spec: {replicas: 2}", uid="namesake")
    status = await budget_status(owner, scale, definition, namesake)
    assert (status.disruptionsAllowed, status.conditions[0].reason) == (0, "SyncFailed")
    assert message in status.conditions[0].message


async def test_a_budget_without_a_limit_allows_nothing():
    workload = make("statefulsets", "a/db", "spec: {replicas: 2}")
    status = await budget_status("apps/v1 StatefulSet", SCALE, workload, limit="")
    assert (status.expectedPods, status.currentHealthy, status.disruptionsAllowed) == (0, 2, 0)


async def test_a_reference_may_have_a_version_that_is_no_longer_served():
    assert ScalableKinds(environment()).find("apps/v1beta2", "Deployment").api_version == "apps/v1"
