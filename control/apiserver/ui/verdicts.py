"""Handles ``POST /ui/verdicts``, which tells the web UI whether the objects that it shows are ready or failing.

The browser sends whole objects instead of their names, so the endpoint needs no authorization. Because it looks
nothing up, the endpoint can evaluate past states of objects, and the objects of a cluster that runs Kubernetes' own API
server. This module is pure (it does no I/O).

A request has a list of ``subjects``. A request about the past also has a ``time``. Each subject has an ``object``, and
the ``apiVersion`` and ``plural`` of the object's kind. The subjects of some kinds have more fields:

- For a pod, ``isNodeDown`` says whether its node is down, and ``backedOffAt`` is the time of its last BackOff event, if
  known.
- For a failed pod, ``related`` contains the pod's owners and their other pods. For a Service without pods, it contains
  the workloads whose pod template matches the Service's selector. The objects are grouped by plural resource name.
- For a workload or a Service, ``pods`` lists its pods, each with an ``object`` and the ``verdict`` from an earlier
  request.
- For a Service, ``readyEndpoints`` is the number of ready endpoints, and ``projectHealth`` is the health that
  ``ctl dev`` reports. If the user may not list EndpointSlices or pods, ``refusal`` is the API server's error message.
"""

from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api import errors, meta
from knarr.control.api.kinds import KNOWN
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.parsing import parse_json
from knarr.control.insight import progress
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.health.custom import NO_STATUS, judge_custom
from knarr.control.insight.health.other_kinds import judge_object
from knarr.control.insight.health.pods import judge_pod
from knarr.control.insight.health.services import judge_service
from knarr.control.insight.health.states import Health, State
from knarr.control.insight.health.workloads import judge_job, judge_workload
from knarr.control.insight.object_health import REPLICATED_KINDS, health_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import PartialObjectMetadata


def answer(body: bytes, now: float) -> dict[str, Any]:
    """Return the response to ``POST /ui/verdicts``, with the health of each object in ``body``. Raises BadRequest."""
    try:
        request: Any = parse_json(body)
        moment = request.get("time") or now
        return {"verdicts": [to_verdict(_judge(subject, moment)) for subject in request["subjects"]]}
    except (AttributeError, KeyError, TypeError, ValueError) as err:
        raise errors.BadRequest(f"the request for verdicts is malformed: {err!r}") from err


def to_verdict(health: Health) -> dict[str, Any]:
    """Convert an object's health to JSON. The ``health`` field is empty if the object's status reports no health."""
    is_silent = health.state is State.UNKNOWN and health.reason in ("", NO_STATUS)
    return {
        "health": "" if is_silent else health.state.value,
        "isProblem": health.is_problem,
        "reason": health.reason,
        "message": health.message,
    }


def _judge(subject: dict[str, Any], now: float) -> Health:
    check_budget()
    group, _, version = subject["apiVersion"].rpartition("/")
    kind = KNOWN.by_path(group, version, subject["plural"])
    if kind is None or kind.custom:
        return _judge_without_schema(subject["object"], now)
    obj = from_json(subject["object"], kind.message, unknown=[])
    if "related" in subject and not subject.get("refusal"):
        health = health_of(obj, _view_of(subject["related"], now))
        if health.state is State.STOPPED:
            return health
    if kind.kind == "Pod":
        unready_node = core.Node(metadata={"name": obj.spec.nodeName})
        health = judge_pod(obj, now, unready_node if subject.get("isNodeDown") else None, subject.get("backedOffAt"))
        return health._replace(reason=health.reason or health.state.title())  # every pod must have a state
    if meta.is_deleting(obj):
        return judge_object(obj, now)

    pods = [_read_pod(item) for item in subject.get("pods", ())]
    empty_cluster = ClusterView(lambda *_: None, now)
    if kind.kind == "Service":
        is_held = bool(progress.announced_wait(obj)) or subject.get("projectHealth") == "starting"
        is_new = progress.is_new(obj, empty_cluster, progress.APPLY_S)
        health = judge_service(obj, subject["readyEndpoints"], pods, awaits_pods=is_held or is_new)
        if subject.get("refusal") and health.state is not State.READY:
            return Health(State.UNKNOWN, "Forbidden", subject["refusal"])
        return health
    if kind.kind == "Job":
        return judge_job(obj, pods, progress.announced_wait(obj))
    if kind.kind in REPLICATED_KINDS:
        failure = meta.find_condition(obj.status.conditions, "ReplicaFailure")
        rejection = failure.message if failure is not None else ""
        return judge_workload(obj, pods or None, progress.awaited_by(obj, empty_cluster), rejection)
    return judge_object(obj, now)


def _view_of(documents: dict[str, Any], now: float) -> ClusterView:
    return ClusterView(
        lambda kind, _: [from_json(item, kind.message, unknown=[]) for item in documents.get(kind.plural, ())], now
    )


def _judge_without_schema(document: dict[str, Any], now: float) -> Health:
    """Return a custom resource's health without using its CRD, which is unknown here if ``ctl ui`` serves the UI."""
    obj = from_json({"metadata": document["metadata"]}, PartialObjectMetadata, unknown=[])
    if meta.is_deleting(obj):
        return judge_object(obj, now)
    return judge_custom(document.get("status"), obj.metadata.generation)


def _read_pod(item: dict[str, Any]) -> tuple[core.Pod, Health]:
    verdict = item["verdict"]
    return from_json(item["object"], core.Pod), Health(State(verdict["health"]), verdict["reason"], verdict["message"])
