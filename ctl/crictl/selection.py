"""Finds the pods and containers that match a command's filters.

The runtime filters by ID, state and label, and this module applies the remaining filters.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from knarr.ctl.crictl.client import Cri
from knarr.ctl.crictl.config import labels_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.formats import patterns
lazy from knarr.protos.cri import runtime_pb2 as pb

if TYPE_CHECKING:
    from knarr.protos.cri.runtime_pb2 import Container, PodSandbox

POD_NAME = "io.kubernetes.pod.name"
POD_NAMESPACE = "io.kubernetes.pod.namespace"


async def find_pods(
    cri: Cri,
    *,
    by_id: str = "",
    name: str = "",
    namespace: str = "",
    state: str | None = None,
    labels: tuple[str, ...] = (),
    latest: bool = False,
    last: int = 0,
) -> list[PodSandbox]:
    """The pods that match all filters, newest first. Raises CtlError."""
    pod_filter = pb.PodSandboxFilter(id=by_id, label_selector=labels_of(labels))
    if state:
        pod_filter.state.MergeFrom(pb.PodSandboxStateValue(state=f"SANDBOX_{state.upper()}"))
    response = await cri.call(cri.runtime.ListPodSandbox(pb.ListPodSandboxRequest(filter=pod_filter)), "listing pods")
    has_name, has_namespace = _matcher(name), _matcher(namespace)
    pods = [p for p in response.items if has_name(p.metadata.name) and has_namespace(p.metadata.namespace)]
    return _newest(pods, latest, last)


async def find_containers(
    cri: Cri,
    *,
    by_id: str = "",
    name: str = "",
    namespace: str = "",
    pod: str = "",
    image: str = "",
    state: str | None = None,
    labels: tuple[str, ...] = (),
    latest: bool = False,
    last: int = 0,
    every: bool = False,
) -> list[Container]:
    """Return the containers that match all filters, newest first. Raises CtlError.

    Only running containers are included, unless ``every``, ``state``, ``latest`` or ``last`` is set.
    """
    warn_ignored("with --latest or --last", {"--state": state and (latest or last)})
    container_filter = pb.ContainerFilter(id=by_id, pod_sandbox_id=pod, label_selector=labels_of(labels))
    if not (latest or last or (every and not state)):
        container_filter.state.MergeFrom(pb.ContainerStateValue(state=f"CONTAINER_{(state or 'running').upper()}"))
    response = await cri.call(
        cri.runtime.ListContainers(pb.ListContainersRequest(filter=container_filter)), "listing containers"
    )
    has_name, has_namespace = _matcher(name), _matcher(namespace)
    containers = [c for c in response.containers if has_name(c.metadata.name) and has_namespace(namespace_of(c))]
    if image:
        image_id = await id_of_image(cri, image)
        containers = [c for c in containers if image_id in (c.image_id, await id_of_image(cri, c.image.image))]
    return _newest(containers, latest, last)


async def id_of_image(cri: Cri, reference: str) -> str:
    """Return the ID of the referenced image, or an empty string if the image does not exist."""
    request = pb.ImageStatusRequest(image=pb.ImageSpec(image=reference))
    response: pb.ImageStatusResponse = await cri.call(
        cri.images.ImageStatus(request), f'image status for "{reference}"'
    )
    return response.image.id


def namespace_of(container: Container) -> str:
    """The pod's namespace, from the label that Kubernetes sets."""
    return container.labels.get(POD_NAMESPACE, "unknown")


def pod_name_of(container: Container) -> str:
    """The pod's name, from the label that Kubernetes sets."""
    return container.labels.get(POD_NAME, "unknown")


def _matcher(pattern: str) -> Callable[[str], bool]:
    try:
        patterns.search(pattern, "")  # reports a mistake even if there is nothing to list
    except patterns.PatternError as err:
        raise CtlError(f'invalid regular expression "{pattern}": {err}') from err
    return partial(patterns.search, pattern)


def _newest[T: Any](items: Iterable[T], latest: bool, last: int) -> list[T]:
    ordered = sorted(items, key=lambda item: -item.created_at)
    return ordered[: 1 if latest else (last or None)]
