"""Explains containers that a host process has replaced, through ``ctl intercept`` or ``ctl dev --local``.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Sequence

from knarr.containers import interception
from knarr.control.api.meta import ApiObject
from knarr.control.insight.formatting import because, build_response, kind_name, namespace_flag
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

NOTE = (
    "The container's own program is stopped, and starts again when that command ends. "
    "Until then it is not probed, and the output goes to that command's terminal."
)
PLACEHOLDER_TEXT = "runs an idle placeholder, because 'ctl dev --local' has not built its image."
PLACEHOLDER_STEP = ("ctl dev", "build and start it; run this in the project's directory")


def is_placeholder(image: str) -> bool:
    """Return whether an image is the idle placeholder that ``ctl dev --local`` uses to skip a build."""
    return image.removeprefix("docker.io/").startswith(f"{interception.PLACEHOLDER}/")


def has_placeholder(pod: core.Pod) -> bool:
    """Return whether a pod runs an idle placeholder image, with no host process serving in its place."""
    is_idle = pod.status.phase == "Running" and pod.status.reason != interception.REASON
    return is_idle and any(is_placeholder(container.image) for container in pod.spec.containers)


def why_placeholder(obj: ApiObject) -> pb.WhyResponse:
    """Explain that a pod or workload runs an idle placeholder instead of its real image."""
    command, purpose = PLACEHOLDER_STEP
    step = command + namespace_flag(obj), purpose
    return build_response(obj, f"{kind_name(obj)} {obj.metadata.name} {PLACEHOLDER_TEXT}", steps=[step])


def why_container_placeholder(name: str) -> pb.WhyResponse:
    """Explain that a Docker container runs an idle placeholder instead of its real image."""
    command, purpose = PLACEHOLDER_STEP
    subject = pb.ObjectRef(kind="Container", name=name)
    response = pb.WhyResponse(object=subject, summary=f"Container {name} {PLACEHOLDER_TEXT}", is_problem=True)
    response.next.add(command=command, purpose=purpose)
    return response


def intercepted_pods(pods: Iterable[core.Pod]) -> list[core.Pod]:
    """Return the pods in which a host process has replaced a container."""
    return [pod for pod in pods if pod.status.reason == interception.REASON]


def describe_programs(pods: Iterable[core.Pod]) -> str:
    """Join the pods' status messages, which say which host processes have replaced their containers."""
    return " ".join(dict.fromkeys(pod.status.message for pod in pods))


def why_intercepted(obj: ApiObject, pods: Sequence[core.Pod], reasons: Iterable[pb.Reason]) -> pb.WhyResponse:
    """Explain that host processes are serving in place of a pod's or workload's containers."""
    summary = f"{kind_name(obj)} {obj.metadata.name} is intercepted. {describe_programs(pods)}"
    return build_response(obj, summary, [because(NOTE), *reasons], is_problem=False)


def why_container_intercepted(name: str, program: str) -> pb.WhyResponse:
    """Explain that a host process is serving in place of a Docker container."""
    summary = f"Container {name} is intercepted. It is served by {program}."
    return pb.WhyResponse(object=pb.ObjectRef(kind="Container", name=name), summary=summary, reasons=[because(NOTE)])
