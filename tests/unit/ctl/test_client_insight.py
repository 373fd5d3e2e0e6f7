"""How ``ctl why`` lists custom resources when the API server cannot explain them."""

from types import SimpleNamespace

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.kinds import KNOWN, by_message
from knarr.control.client import errors
from knarr.ctl.client.objects import client_insight
from knarr.protos.knarr.cluster_pb2 import Resource
from knarr.protos.knarr.insight_pb2 import WhyRequest
from knarr.rpc.blocking_client import run_blocking

GROUP = "harbor.example.com"
ERRORS = {"Vault": errors.Forbidden("no role"), "Crane": errors.Unavailable("its webhook is down")}
KINDS = ("Boat", *ERRORS)


class Cluster:
    """A client of a cluster whose only object is a failed Boat."""

    def with_timeout(self, timeout_s):
        return self

    async def resources(self):
        types = [{"api_version": f"{GROUP}/v1", "kind": kind} for kind in KINDS]
        return [Resource(type=item, plural=f"{item['kind'].lower()}s", namespaced=True) for item in types]

    async def list(self, message, namespace, **_):
        kind = by_message(message()).kind
        if kind in ERRORS:
            raise ERRORS[kind]
        boat = {"metadata": {"name": "sunk", "namespace": "shop"}, "status": {"phase": "Failed"}}
        items = [from_json(boat, message)] if kind == "Boat" and namespace in ("", "shop") else []
        return SimpleNamespace(items=items, continue_token="")


@pytest.fixture(autouse=True)
def only_these_kinds():
    earlier = KNOWN.defined()
    for name in earlier:
        KNOWN.define(name, ())
    yield
    for name in KNOWN.defined() | earlier:
        KNOWN.define(name, earlier.get(name, ()))


def why(namespace, **fields):
    return run_blocking(client_insight.why(Cluster(), WhyRequest(object={"namespace": namespace}, **fields)))


def test_a_kind_that_cannot_be_listed_does_not_hide_the_others():
    response = why("shop")
    assert [problem.summary for problem in response.problems] == ["Boat sunk reports a problem (phase=Failed)."]
    assert f"vaults.{GROUP} and cranes.{GROUP} were not checked" in response.not_checked[0]


def test_a_failure_in_another_namespace_is_only_mentioned():
    response = why("default", with_other_namespaces=True)
    assert not response.problems
    assert response.reasons[-1].text == f"In namespace shop, boat.{GROUP}/sunk needs attention."


def test_the_kinds_that_are_left_at_the_deadline_are_reported(monkeypatch):
    monkeypatch.setattr(client_insight, "CUSTOM_TIMEOUT_S", 0)
    assert f"boats.{GROUP}" in why("shop").not_checked[0]
