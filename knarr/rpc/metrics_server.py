"""A gRPC server that also serves ``GET /metrics`` over HTTP/1 on the same port, in Prometheus' text format."""

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

import grpc
lazy from aiohttp import web

from knarr.processes.metrics import Text
from knarr.rpc.serving import shared_server

if TYPE_CHECKING:
    from types import ModuleType

    from google.protobuf.descriptor import MethodDescriptor

    from knarr.rpc import http2
    from knarr.rpc.shared_port import SharedServer

CODES = [
    {"OK": "OK", "CANCELLED": "Canceled"}.get(code.name, code.name.title().replace("_", "")) for code in grpc.StatusCode
]
"""Go's names for the gRPC status codes, by number."""

Describe = Callable[[Text], Awaitable[None]]
"""A callback that adds a service's own metrics to the /metrics page. Process metrics are added automatically."""


TEXT_FORMAT = {"Content-Type": "text/plain; version=0.0.4"}


async def render_page(describe: Describe) -> str:
    """Return the /metrics page, with the service's own metrics and the standard process metrics."""
    text = Text()
    await describe(text)
    text.process()
    return text.render()


def metrics_server(describe: Describe, deny_reason: Callable[[bytes], str] | None = None) -> SharedServer:
    """Create a gRPC server that also serves /metrics.

    ``deny_reason`` receives the client's DER certificate. It returns an error message to deny access to the metrics, or
    an empty string to allow it.
    """

    def load() -> Callable[[], web.Server]:
        async def respond(request: web.BaseRequest) -> web.Response:
            if request.path != "/metrics":
                return web.Response(status=404, text="404 page not found: only /metrics is served\n")
            tls = request.get_extra_info("ssl_object")
            if deny_reason and tls and (denial := deny_reason(tls.getpeercert(binary_form=True))):
                return web.Response(status=403, text=f"{denial}\n")
            return web.Response(text=await render_page(describe), headers=TEXT_FORMAT)

        return lambda: web.Server(respond, access_log=None)

    return shared_server(load)


def methods_of(*files: ModuleType) -> dict[str, str]:
    """Return the Prometheus labels of each RPC method in the generated modules, keyed by request path."""
    return {
        f"/{service.full_name}/{method.name}": _labels(method)
        for file in files
        for service in file.DESCRIPTOR.services_by_name.values()
        for method in service.methods
    }


def _labels(method: MethodDescriptor) -> str:
    kinds = {(False, False): "unary", (True, False): "client_stream", (False, True): "server_stream"}
    kind = kinds.get((method.client_streaming, method.server_streaming), "bidi_stream")
    return f'grpc_method="{method.name}",grpc_service="{method.containing_service.full_name}",grpc_type="{kind}"'


def add_call_metrics(text: Text, server: http2.Server, methods: Mapping[str, str]) -> None:
    """Add the gRPC call counters, including zero counts for methods that were never called.

    A series must begin at 0, because Prometheus would otherwise miss its first increase.
    """
    in_flight = server.in_flight()
    handled = server.handled
    started = [(labels, sum(handled[path]) + in_flight[path]) for path, labels in methods.items()]
    text.counters("grpc_server_started_total", "Number of RPCs started on the server.", started)
    ended = [
        (f'grpc_code="{code}",{labels}', count)
        for path, labels in methods.items()
        for code, count in zip(CODES, handled[path], strict=True)
    ]
    text.counters("grpc_server_handled_total", "Number of RPCs completed on the server.", ended)
