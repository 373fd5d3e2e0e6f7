"""CRI's events in docker's form: one story of a container, whatever pods it has been in."""

import json
from typing import Any

import pytest

from ctl.container.events import Story, matches, parse_filters, shown
from ctl.container.spec import SPEC_ANNOTATION, Spec, encode
from ctl.errors import CtlError
from protos.cri import runtime_pb2 as pb

WEB = Spec(id="c" * 64, name="web", image="busybox:1", labels={"tier": "a"})
CREATED, STARTED, STOPPED, DELETED = (
    pb.CONTAINER_CREATED_EVENT,
    pb.CONTAINER_STARTED_EVENT,
    pb.CONTAINER_STOPPED_EVENT,
    pb.CONTAINER_DELETED_EVENT,
)


def event(kind: Any, container: str, sandbox: str = "", attempt: int = 0, code: int = 0) -> pb.ContainerEventResponse:
    answer = pb.ContainerEventResponse(container_id=container, container_event_type=kind, created_at=1_000_000_005)
    if sandbox:
        answer.pod_sandbox_status.id = sandbox
        answer.pod_sandbox_status.metadata.attempt = attempt
        answer.pod_sandbox_status.annotations[SPEC_ANNOTATION] = encode(WEB)
        answer.containers_statuses.add(id=container, exit_code=code)
    return answer


def test_a_restarted_container_is_created_and_destroyed_once() -> None:
    story = Story([], lambda spec: spec)
    documents = [
        story.translate(each)
        for each in (
            event(CREATED, "s0", "s0"),
            event(CREATED, "c0", "s0"),
            event(STARTED, "c0", "s0"),
            event(STOPPED, "c0", "s0", code=3),
            event(STOPPED, "s0", "s0"),
            event(CREATED, "s1", "s1", attempt=1),
            event(CREATED, "c1", "s1", attempt=1),
            event(DELETED, "c0"),
            event(DELETED, "s0"),
            event(STARTED, "c1", "s1", attempt=1),
            event(DELETED, "c1"),
            event(DELETED, "s1"),
        )
    ]
    reported = [each for each in documents if each]
    assert [each["Action"] for each in reported] == ["create", "start", "die", "start", "destroy"]
    assert reported[2]["Actor"]["Attributes"] == {"exitCode": "3", "image": "busybox:1", "name": "web", "tier": "a"}


def test_pods_of_a_cluster_have_no_events_here() -> None:
    foreign = event(STARTED, "c0", "s0")
    del foreign.pod_sandbox_status.annotations[SPEC_ANNOTATION]
    assert Story([], lambda spec: spec).translate(foreign) is None


def test_filters_and_formats() -> None:
    document = Story([], lambda spec: spec).translate(event(STARTED, "c0", "s0"))
    assert document
    for text in ("container=web", "container=cccc", "event=start", "image=busybox", "label=tier", "label=tier=a"):
        assert matches(document, parse_filters([text])), text
    for text in ("container=we", "event=die", "image=busy", "label=tier=b", "type=image"):
        assert not matches(document, parse_filters([text])), text
    with pytest.raises(CtlError, match="KEY one of container, event"):
        parse_filters(["name=web"])
    assert shown(document, "{{.Status}} {{.Actor.Attributes.name}} {{.TimeNano}}") == "start web 1000000005"
    assert json.loads(shown(document, "json"))["id"] == WEB.id
    line = shown(document, "")
    assert ".000000005" in line and line.endswith(f"container start {WEB.id} (image=busybox:1, name=web, tier=a)")
