"""Finds the pod and the container that a user names (``x``, ``pod/x``, ``rc/kubia``, ``svc/web``)."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from knarr.control.api.formats.selectors import selector_of
from knarr.control.api.kinds import KINDS, by_name
from knarr.control.client import Client, errors
from knarr.control.commands.listing import list_all
from knarr.ctl.client.objects.resources import full_name, one_object
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

DEFAULT_CONTAINER = "kubectl.kubernetes.io/default-container"
WORKLOADS = ("deployments", "statefulsets", "daemonsets", "replicationcontrollers", "jobs")


async def resolve_object(
    client: Client, word: str, namespace: str, others: Sequence[str] = WORKLOADS, quiet: bool = False
) -> Any:
    """Fetch the object for a ``TYPE/NAME`` or ``NAME`` argument. Raises NotFound.

    A bare name refers to a pod. If no such pod exists, the kinds in ``others`` are tried in order, and the match is
    reported on stderr unless ``quiet`` is set.
    """
    kind, name = one_object([word], default="pods")
    try:
        return await client.get(kind.message, name, namespace=namespace)
    except errors.NotFound:
        for other in map(by_name, others if "/" not in word else ()):
            with suppress(errors.NotFound, errors.Forbidden):
                obj = await client.get(other.message, name, namespace=namespace if other.namespaced else "")
                if not quiet:
                    cli.echo(f"No pod is named {name}: using {other.singular}/{name}", err=True)
                return obj
        raise


async def resolve_pod(
    client: Client, word: str, namespace: str, announce: bool = False, quiet: bool = False
) -> core.Pod:
    """Return the named pod, or choose a pod of the named workload or Service.

    ``announce`` reports the chosen pod on stderr. ``quiet`` suppresses the note that a bare name matched a workload.
    Raises NotFound, or CtlError if the object has no pods.
    """
    obj = await resolve_object(client, word, namespace, quiet=quiet)
    if isinstance(obj, core.Pod):
        return obj
    pods = await pods_of(client, obj)
    if not pods:
        raise CtlError(f"{full_name(obj)} has no pods")
    best = min(pods, key=_pod_rank)
    if announce and len(pods) > 1:
        cli.echo(f"Found {len(pods)} pods, using pod/{best.metadata.name}", err=True)
    return best


async def pods_of(client: Client, obj: ApiObject) -> list[core.Pod]:
    """The pods that ``obj`` selects. Raises CtlError if it has no selector."""
    pods = next(kind for kind in KINDS if kind.kind == "Pod")
    return await list_all(client, pods, obj.metadata.namespace, selector_text(obj))


def selector_text(obj: ApiObject) -> str:
    """The label selector of a controller or service, as text. Raises CtlError."""
    text = selector_of(obj)
    if text is None:
        raise CtlError(f"{obj.metadata.name} does not select pods: specify a pod, a controller or a service")
    return text


PHASES = {"Running": 0, "Unknown": 1, "Pending": 2}


def _pod_rank(pod: core.Pod) -> tuple[bool, int, bool, bool, int, int, int]:
    """Sort key that puts the best pod first: scheduled, running, ready, not terminating, ready for longest, most
    restarts, oldest."""
    ready = next(
        (condition for condition in pod.status.conditions if condition.type == "Ready" and condition.status == "True"),
        None,
    )
    restarts = max((status.restartCount for status in pod.status.containerStatuses), default=0)
    return (
        not pod.spec.nodeName,
        PHASES.get(pod.status.phase, 3),
        ready is None,
        pod.metadata.HasField("deletionTimestamp"),  # after a rollout, the old pods are still ready for a moment
        ready.lastTransitionTime.seconds if ready else 0,
        -restarts,
        pod.metadata.creationTimestamp.seconds,
    )


def container_of(pod: core.Pod, name: str) -> str:
    """Validate a container name, or return the pod's default container if ``name`` is empty. Raises CtlError."""
    names = container_names(pod)
    if name:
        if name not in names:
            raise CtlError(f"container {name} not found in pod {pod.metadata.name}; it has: {', '.join(names)}")
        return name
    default = pod.metadata.annotations.get(DEFAULT_CONTAINER, "")
    return default if default in names else names[0]


def container_names(pod: core.Pod) -> Sequence[str]:
    """Return the names of a pod's regular, init and ephemeral containers, in that order."""
    spec = pod.spec
    main = [container.name for container in (*spec.containers, *spec.initContainers)]
    return main + [container.ephemeralContainerCommon.name for container in spec.ephemeralContainers]
