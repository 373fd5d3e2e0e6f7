"""The runtime's own Prometheus metrics, named as in containerd. Container metrics are in ``pod/metrics.py``."""

import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import grpc

from knarr.processes.metrics import Histogram, Text
from knarr.protos.cri import runtime_pb2 as cri
from knarr.rpc import http2
from knarr.rpc.metrics_server import add_call_metrics, methods_of

if TYPE_CHECKING:
    from google.protobuf.message import Message

TIMED = {
    "RunPodSandbox": ("sandbox_runtime_create", "Time to create a sandbox in the runtime."),
    "StopPodSandbox": ("sandbox_runtime_stop", "Time to stop a sandbox."),
    "RemovePodSandbox": ("sandbox_remove", "Time to remove a sandbox."),
    "ListPodSandbox": ("sandbox_list", "Time to list sandboxes."),
    "CreateContainer": ("container_create", "Time to create a container."),
    "StartContainer": ("container_start", "Time to start a container."),
    "StopContainer": ("container_stop", "Time to stop a container."),
    "RemoveContainer": ("container_remove", "Time to remove a container."),
    "ListContainers": ("container_list", "Time to list containers."),
}
"""The calls that are timed, and the names and help texts of their metrics."""
LISTS = ("ListPodSandbox", "ListContainers")
"""The CRI calls whose duration metrics have no ``runtime`` label."""
BUCKETS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
PULL = "/runtime.v1.ImageService/PullImage"

Call = Callable[[Any, Any], Awaitable[Any]]


class RuntimeMetrics:
    """Records the durations of successful CRI calls."""

    def __init__(self) -> None:
        self._durations = {name: Histogram(BUCKETS_S) for name in TIMED}
        self._methods = methods_of(cri)

    def instrument(self, service: Any) -> Any:
        """Wrap a gRPC service's methods to record their durations, and return the service."""
        for name, durations in self._durations.items():
            setattr(service, name, _with_timing(getattr(service, name), durations))
        return service

    async def describe(self, text: Text, server: http2.Server) -> None:
        """Append the runtime's metrics to a Prometheus text response."""
        for call, (name, help_text) in TIMED.items():
            label = "" if call in LISTS else 'runtime="knarr"'
            text.histogram(f"containerd_cri_{name}_seconds", help_text, self._durations[call], label)
        pulls = server.handled[PULL]
        succeeded = pulls[grpc.StatusCode.OK.value[0]]
        help_text = "Image pulls by their outcome."
        text.counter("containerd_cri_image_pulls_total", help_text, succeeded, status="success")
        text.counter("containerd_cri_image_pulls_total", help_text, sum(pulls) - succeeded, status="failure")
        in_flight = server.in_flight()[PULL]
        text.gauge("containerd_cri_in_progress_image_pulls_total", "Image pulls in progress.", in_flight)
        add_call_metrics(text, server, self._methods)


def _with_timing(call: Call, durations: Histogram) -> Call:
    async def timed(request: Message, context: grpc.aio.ServicerContext) -> object:
        start = time.perf_counter()
        response = await call(request, context)
        durations.observe(time.perf_counter() - start)
        return response

    return timed
