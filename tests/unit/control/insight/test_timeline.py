"""A timeline of API writes and kubelet calls, and its export to OpenTelemetry."""

from knarr.control.insight.otlp import request_of
from knarr.control.insight.timeline import timeline
from knarr.protos.knarr import insight_pb2 as pb

POD = pb.ObjectRef(kind="Pod", name="web-1")
WRITES = [
    ("00.100000", "create", "system:kube-controller-manager", ["created"]),
    ("00.200000", "update binding", "system:kube-scheduler", ["spec.nodeName: n1", "status.conditions[x]: True"]),
    ("01.000000", "update status", "system:node:n1", ["status.conditions[Ready]: False → True"]),
]


def version(second: str, verb: str, user: str, changes: list[str]) -> pb.Version:
    return pb.Version(
        time=f"2026-01-01T00:00:{second}Z",
        verb=verb,
        user=user,
        changes=changes,
        object=POD,
        request_seconds=0.02,
        commit_seconds=0.01,
    )


def test_a_write_without_visible_changes_is_named_by_its_verb() -> None:
    spans = timeline([], [version("00.100000", "update status", "system:node:n1", [])], [], [])
    assert spans[0].name == "update status pod web-1"


def test_the_time_between_two_writes_is_attributed_to_a_component() -> None:
    start = pb.Span(service="kubelet", name="StartContainer", begin="2026-01-01T00:00:00.500000Z", seconds=0.1)
    served = pb.Version(time="2026-01-01T00:00:01.100000Z", object=pb.ObjectRef(name="web"))
    spans = timeline([], [version(*write) for write in WRITES], [start], [served])
    assert [(s.service, s.name, round(s.offset_seconds, 3), round(s.seconds, 3)) for s in spans] == [
        ("apiserver", "create pod web-1", 0.0, 0.02),
        ("store", "commit", 0.01, 0.01),
        ("scheduler", "chooses node n1", 0.02, 0.08),
        ("apiserver", "spec.nodeName: n1 (+1)", 0.1, 0.02),
        ("store", "commit", 0.11, 0.01),
        ("kubelet", "receives the pod and prepares its volumes", 0.12, 0.3),
        ("kubelet", "StartContainer", 0.42, 0.1),
        ("kubelet", "probes until it is ready", 0.52, 0.38),
        ("apiserver", "status.conditions[Ready]: False → True", 0.9, 0.02),
        ("store", "commit", 0.91, 0.01),
        ("controllers", "service web sends requests to it", 1.02, 0.0),
    ]


def test_spans_are_exported_in_otlp_format() -> None:
    span = pb.Span(service="kubelet", name="PullImage", begin="2026-01-01T00:00:00.500000Z", seconds=0.25, detail="a")
    [resource] = request_of(pb.TraceResponse(spans=[span], trace_id="0" * 31 + "1"))["resourceSpans"]
    assert resource["resource"]["attributes"] == [{"key": "service.name", "value": {"stringValue": "knarr-kubelet"}}]
    [exported] = resource["scopeSpans"][0]["spans"]
    assert int(exported["endTimeUnixNano"]) - int(exported["startTimeUnixNano"]) == 250_000_000
    assert (len(exported["traceId"]), len(exported["spanId"])) == (32, 16)
