"""The kubelet records its runtime calls per pod, and propagates the pod's UID as the trace ID."""

import pytest

from knarr.control.kubelet.cri.spans import CALLS_MAX, Spans, pod_uid
from knarr.protos.cri import runtime_pb2 as cri

UID = "feea23af-dfd2-4f92-be2c-29e10d17692d"


def test_calls_for_a_pod_are_recorded() -> None:
    spans = Spans()
    token = pod_uid.set(UID)
    with spans.measured("PullImage", cri.PullImageRequest(image=cri.ImageSpec(image="a:1"))) as metadata:
        assert metadata == (("traceparent", f"00-{UID.replace('-', '')}-{1:016x}-01"),)
    with pytest.raises(OSError, match="x"), spans.measured("StopContainer", cri.StopContainerRequest()):
        raise OSError("x")
    with spans.measured("ListContainers", cri.ListContainersRequest()) as metadata:
        assert not metadata
    assert [(s.name, s.detail, s.is_error) for s in spans.of(UID)] == [
        ("PullImage", "a:1", False),
        ("StopContainer", "", True),
    ]
    pod_uid.reset(token)
    with spans.measured("RunPodSandbox", cri.RunPodSandboxRequest()) as metadata:
        assert not metadata
    assert len(spans.of(UID)) == 2


def test_the_oldest_calls_are_dropped() -> None:
    spans, token = Spans(), pod_uid.set("static")  # no trace id
    for _ in range(CALLS_MAX + 1):
        with spans.measured("RemoveContainer", cri.RemoveContainerRequest()) as metadata:
            assert not metadata
    assert len(spans.of("static")) == CALLS_MAX
    pod_uid.reset(token)
