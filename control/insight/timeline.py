"""``ctl trace``: a timeline of what all services did for a pod.

Each API write records its time, and the durations of the request and of its commit. The time between two writes is
attributed to the component that reacted to the first one.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from operator import attrgetter

from knarr.control.api.formats.times import format_micros
from knarr.protos.knarr import insight_pb2 as pb

COMPONENTS = {"kube-scheduler": "scheduler", "kube-controller-manager": "controllers", "node": "kubelet"}
STARTED = "status.conditions[Ready]: False → True"


def timeline(
    causes: Iterable[pb.Version],
    versions: Sequence[pb.Version],
    calls: Iterable[pb.Span],
    served: Iterable[pb.Version],
    others: Iterable[pb.Span] = (),
) -> list[pb.Span]:
    """The spans in chronological order.

    Args:
        causes: the writes to the pod's owners that led to its creation, oldest first.
        versions: the writes to the pod, oldest first.
        calls: the kubelet's calls to the runtime.
        served: for each service the write after which it sends requests to the pod.
        others: spans of other components.
    """
    spans = [span for version in (*causes, *versions) for span in _write_spans(version)]
    known = sorted(calls, key=attrgetter("begin"))
    spans += known
    spans += _component_spans(versions, known)
    spans += others
    for version in served:
        name = f"service {version.object.name} sends requests to it"
        spans.append(pb.Span(service="controllers", name=name, begin=version.time))
    spans = sorted((span for span in spans if span.begin), key=lambda span: seconds(span.begin))
    for span in spans:
        span.offset_seconds = seconds(span.begin) - seconds(spans[0].begin)
    return spans


def _write_spans(version: pb.Version) -> Iterator[pb.Span]:
    """Yield the trace spans for one API write, covering the request and the storage commit."""
    if not version.time:
        return
    end = seconds(version.time)
    named = f"{version.object.kind.lower()} {version.object.name}"
    author = version.user.removeprefix("system:").partition(":")[0]
    component = COMPONENTS.get(author, author)
    name = version.changes[0] if version.verb.startswith("update") and version.changes else f"{version.verb} {named}"
    suffix = f" (+{len(version.changes) - 1})" if len(version.changes) > 1 and name == version.changes[0] else ""
    begin = text(end - version.request_seconds)
    yield pb.Span(
        service="apiserver", name=name + suffix, begin=begin, seconds=version.request_seconds, detail=f"by {component}"
    )
    if version.commit_seconds:
        begin = text(end - version.commit_seconds)
        yield pb.Span(service="store", name="commit", begin=begin, seconds=version.commit_seconds)


def _component_spans(versions: Sequence[pb.Version], calls: Sequence[pb.Span]) -> Iterator[pb.Span]:
    """Yield trace spans for the scheduler's and kubelet's work, inferred from the gaps between writes to the pod."""
    created = next((v for v in versions if v.verb == "create"), None)
    bound = next((v for v in versions if any(text.startswith("spec.nodeName: ") for text in v.changes)), None)
    ready = next((v for v in versions if STARTED in v.changes), None)
    if created is not None and bound is not None:
        node = next(text.partition(": ")[2] for text in bound.changes if text.startswith("spec.nodeName: "))
        yield _span("scheduler", f"chooses node {node}", created.time, seconds(bound.time) - bound.request_seconds)
    if bound is not None and calls:
        yield _span("kubelet", "receives the pod and prepares its volumes", bound.time, seconds(calls[0].begin))
    starts = [call for call in calls if call.name == "StartContainer"]
    if ready is not None and starts:
        last = starts[-1] if seconds(starts[-1].begin) < seconds(ready.time) else starts[0]
        started_at = text(seconds(last.begin) + last.seconds)
        yield _span("kubelet", "probes until it is ready", started_at, seconds(ready.time) - ready.request_seconds)


def _span(service: str, name: str, begin: str, end_s: float) -> pb.Span:
    return pb.Span(service=service, name=name, begin=begin, seconds=max(end_s - seconds(begin), 0.0))


def seconds(time: str) -> float:
    """An RFC 3339 time as seconds since 1970."""
    return datetime.fromisoformat(time.replace("Z", "+00:00")).timestamp()


def text(time_s: float) -> str:
    """Format seconds since 1970 as an RFC 3339 time."""
    return format_micros(int(time_s), int(time_s % 1 * 1e9))
