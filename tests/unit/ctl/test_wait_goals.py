"""When ``ctl wait`` reports that its condition is met, and what it reports otherwise."""

import pytest

from knarr.ctl.kubectl.read.wait import parse_goal
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.core_v1_pb2 import Namespace, Pod, Secret

CONDITIONS = [
    {"type": "Initialized", "status": "True"},
    {"type": "Ready", "status": "False", "reason": "Starting", "message": "soon"},
    {"type": "Stale", "status": "True", "observedGeneration": 1},
]
POD = Pod(metadata={"generation": 2}, status={"phase": "Running", "conditions": CONDITIONS})


@pytest.mark.parametrize(
    ("text", "obstacle"),
    [
        ("create", ""),
        ("delete", "it exists, and is not being deleted"),
        ("condition=Initialized", ""),
        ("condition=Initialized=false", "its condition Initialized is True"),
        ("condition=Ready", "its condition Ready is False (Starting: soon)"),
        ("condition=Ready=false", ""),
        ("condition=Stale", "its condition Stale was set before the last change to the object"),
        ("condition=Missing", "it has no condition Missing"),
        ("jsonpath={.status.phase}", ""),
        ("jsonpath={.status.phase}=Running", ""),
        ("jsonpath={.status.phase}=Run", '{.status.phase} is "Running"'),
        ("jsonpath={.status.podIP}", "{.status.podIP} is not set"),
        ("jsonpath={.status.podIP}=10.0.0.1", "{.status.podIP} is not set"),
        ("jsonpath={.status.conditions[3].type}", "{.status.conditions[3].type} is not set"),
    ],
)
def test_a_goal_is_met_only_by_a_current_matching_value(text, obstacle):
    goal = parse_goal(text)
    assert goal(POD) == obstacle
    assert goal(None) == ("" if text == "delete" else "it does not exist")


def test_the_value_of_a_secret_is_not_reported():
    assert parse_goal("jsonpath={.data.a}=b")(Secret(data={"a": b"c"})) == "{.data.a} has another value"


def test_a_deletion_reports_what_blocks_it():
    goal = parse_goal("delete")
    deleted = {"deletionTimestamp": {"seconds": 1}}
    conditions = [{"status": "False", "message": "all found"}, {"status": "True", "message": "a.test/x remains"}]
    assert goal(Pod(metadata=deleted | {"finalizers": ["a", "b"]})) == "it still has the finalizers a, b"
    assert goal(Pod(metadata=deleted, status={"conditions": conditions})) == "it is still terminating"
    assert goal(Namespace(metadata=deleted, status={"conditions": conditions})) == "a.test/x remains"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("condition=", "unrecognized condition"),
        ("phase=Running", "unrecognized condition"),
        ("jsonpath={.status.phase}=", "has to have a value"),
        ("jsonpath={.status.conditions[*].status}=True", "more than one value"),
        ("jsonpath={.status}=Running", "nested object"),
    ],
)
def test_an_ambiguous_goal_is_an_error(text, message):
    with pytest.raises(CtlError, match=message):
        parse_goal(text)(POD)
