"""Explains objects that a program of the host serves, after ``ctl intercept`` or ``ctl dev --local``. Pure."""

from collections.abc import Iterable, Sequence

from knarr.containers import interception
from knarr.control.api.meta import ApiObject
from knarr.control.insight.formatting import because, build_response, kind_name
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

NOTE = (
    "The container's own program is stopped, and starts again when that command ends. "
    "Until then it is not probed, and the output goes to that command's terminal."
)


def intercepted_pods(pods: Iterable[core.Pod]) -> list[core.Pod]:
    """Those in which a program of the host has a container's place."""
    return [pod for pod in pods if pod.status.reason == interception.REASON]


def describe_programs(pods: Iterable[core.Pod]) -> str:
    """The kubelet's sentences about who serves these intercepted pods."""
    return " ".join(dict.fromkeys(pod.status.message for pod in pods))


def why_intercepted(obj: ApiObject, pods: Sequence[core.Pod], reasons: Iterable[pb.Reason]) -> pb.WhyResponse:
    """Explain a pod or a workload by its intercepted ``pods``. Their logs and probes say nothing about the program."""
    summary = f"{kind_name(obj)} {obj.metadata.name} is intercepted. {describe_programs(pods)}"
    return build_response(obj, summary, [because(NOTE), *reasons], is_problem=False)


def why_container_intercepted(name: str, program: str) -> pb.WhyResponse:
    """Explain a container of the engine."""
    summary = f"Container {name} is intercepted. It is served by {program}."
    return pb.WhyResponse(object=pb.ObjectRef(kind="Container", name=name), summary=summary, reasons=[because(NOTE)])
