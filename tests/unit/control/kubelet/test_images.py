"""The kubelet's events about pulls."""

from typing import Any, cast

import grpc
import pytest

from knarr.control.kubelet.cri.images import Backoffs, ImagePullError, Images
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.cri.spans import Spans, pod_uid
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core


class Node:
    """A runtime whose pulls fail with ``refusal`` while it is set."""

    def __init__(self, refusal: str = "") -> None:
        self.refusal = refusal
        self.here = False
        self.now = 0.0
        self.size = 7
        self.spans = Spans()

    async def call(self, name: str, request: Any, timeout_s: float | None = 1) -> Any:
        """ImageStatus and PullImage."""
        if name == "ImageStatus":
            return cri.ImageStatusResponse(image=cri.Image(id="sha256:1", size=self.size) if self.here else None)
        with self.spans.measured(name, request):
            if self.refusal:
                raise RuntimeCallError(name, grpc.StatusCode.UNKNOWN, self.refusal)
        self.here, self.now = True, self.now + 2
        return cri.PullImageResponse(image_ref="sha256:1")


async def pull_events(images: Images, policy: str = "", backoffs: Backoffs | None = None) -> list[tuple[str, str, str]]:
    """The events of one container's start."""
    events: list[tuple[str, str, str]] = []
    spec = core.Container(image="web:v1", imagePullPolicy=policy)
    try:
        await images.ensure(spec, [], lambda *event: events.append(event), {} if backoffs is None else backoffs)
    except ImagePullError as problem:
        events.append(("", problem.reason, problem.message))
    return events


async def test_a_pull_is_reported_at_its_start_and_with_its_duration_at_its_end() -> None:
    node = Node()
    images = Images(cast(Runtime, node), lambda: node.now)
    assert await pull_events(images) == [
        ("Normal", "Pulling", 'Pulling image "web:v1"'),
        (
            "Normal",
            "Pulled",
            'Successfully pulled image "web:v1" in 2.000s (2.000s including waiting). Image size: 7 bytes.',
        ),
    ]
    assert await pull_events(images) == [("Normal", "Pulled", 'Container image "web:v1" already present on machine')]


@pytest.mark.parametrize("policy", ["", "Always"])
async def test_a_failed_pull_is_reported_once_and_retried_later(policy: str) -> None:
    node = Node("no such image")
    images = Images(cast(Runtime, node), lambda: node.now)
    failed: Backoffs = {}
    assert await pull_events(images, policy, failed) == [
        ("Normal", "Pulling", 'Pulling image "web:v1"'),
        ("Warning", "Failed", 'Failed to pull image "web:v1": no such image'),
        ("Warning", "Failed", "Error: ErrImagePull"),
        ("", "ErrImagePull", "no such image"),
    ]
    assert await pull_events(images, policy, failed) == [("", "ErrImagePull", "no such image")]  # still in backoff
    assert len(await pull_events(images, policy)) == 4, "another pod tries at once"
    node.now += 10
    assert len(await pull_events(images, policy, failed)) == 4


async def test_a_prefetched_image_is_not_reported_again_as_present() -> None:
    images = Images(cast(Runtime, Node()))
    spec = core.Container(image="web:v1")
    reasons: list[str] = []

    def record_event(type_: str, reason: str, message: str) -> None:
        reasons.append(reason)

    await images.prefetch(spec, [], record_event, {})
    await images.ensure(spec, [], record_event, {}, is_prefetched=lambda: True)
    assert reasons == ["Pulling", "Pulled"]


async def test_an_image_that_may_not_be_pulled_is_reported() -> None:
    [event, failed, problem] = await pull_events(Images(cast(Runtime, Node())), "Never")
    assert failed == ("Warning", "Failed", "Error: ErrImageNeverPull")
    assert event[:2] == ("Warning", "ErrImageNeverPull") and problem[1] == "ErrImageNeverPull"


@pytest.mark.parametrize("policy", ["IfNotPresent", "Never"])
async def test_an_image_that_another_node_has_is_copied_from_there(policy: str) -> None:
    node = Node("no such registry")
    fetched = []

    async def fetch(name: str) -> str:
        fetched.append(name)
        node.here = name == "web:v1"
        return "b" if node.here else ""

    images = Images(cast(Runtime, node), fetch=fetch)
    pulled, warning = await pull_events(images, policy)
    assert pulled == ("Normal", "Pulled", 'Container image "web:v1" copied from node b')
    assert warning[:2] == ("Warning", "NotPortable")
    assert (await pull_events(images, "Always"))[0][1] == "Pulling"  # the registry may have a newer one
    assert fetched == ["web:v1"]


async def test_the_trace_of_a_successful_pull_has_the_image_size() -> None:
    node = Node(refusal="denied")
    node.size = 42_140_000
    images = Images(cast(Runtime, node))
    token = pod_uid.set("web")
    await pull_events(images)
    node.refusal = ""
    await pull_events(images)
    pod_uid.reset(token)
    assert [span.detail for span in node.spans.of("web")] == ["web:v1", "web:v1, 42.1 MB"]
