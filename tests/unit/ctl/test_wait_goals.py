"""When ``ctl wait`` reports that its condition is met."""

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.verbs.read.wait import parse_goal
from knarr.protos.k8s.core_v1_pb2 import Pod

CONDITIONS = [
    {"type": "Initialized", "status": "True"},
    {"type": "Ready", "status": "False"},
    {"type": "Stale", "status": "True", "observedGeneration": 1},
]
POD = Pod(metadata={"generation": 2}, status={"phase": "Running", "conditions": CONDITIONS})


@pytest.mark.parametrize(
    ("text", "is_met"),
    [
        ("create", True),
        ("delete", False),
        ("condition=Initialized", True),
        ("condition=Ready", False),
        ("condition=Ready=false", True),
        ("condition=Stale", False),
        ("condition=Missing", False),
        ("jsonpath={.status.phase}", True),
        ("jsonpath={.status.phase}=Running", True),
        ("jsonpath={.status.phase}=Run", False),
        ("jsonpath={.status.podIP}", False),
        ("jsonpath={.status.podIP}=10.0.0.1", False),
        ("jsonpath={.status.conditions[3].type}", False),
    ],
)
def test_a_goal_is_met_only_by_a_current_matching_value(text, is_met):
    goal = parse_goal(text)
    assert goal(POD) is is_met
    assert goal(None) is (text == "delete")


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
