"""The registry's Prometheus metrics, named as in the CNCF Distribution registry."""

import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable

from aiohttp import web

from knarr.processes.metrics import Histogram, Text

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

HANDLERS = {
    "base": "base",
    "catalog": "catalog",
    "list_tags": "tags",
    "list_referrers": "referrers",
    **dict.fromkeys(("get_blob", "delete_blob"), "blob"),
    **dict.fromkeys(("get_manifest", "put_manifest", "delete_manifest"), "manifest"),
    "begin_upload": "blob_upload",
    **dict.fromkeys(("upload_status", "upload_chunk", "finish_upload", "cancel_upload"), "blob_upload_chunk"),
}
"""The value of the metrics label ``handler`` for each request handler."""
BUCKETS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 25.0, 60.0)


class RegistryMetrics:
    """Counts and times the requests of an application."""

    def __init__(self) -> None:
        self._requests = Counter[tuple[str, str, int]]()
        self._durations: defaultdict[tuple[str, str], Histogram] = defaultdict(lambda: Histogram(BUCKETS_S))
        self._in_flight = Counter[str](dict.fromkeys(HANDLERS.values(), 0))

    @web.middleware
    async def measure(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Measure one request, if it is for an endpoint of the specification."""
        name = HANDLERS.get(getattr(request.match_info.handler, "__name__", ""))
        if name is None:
            return await handler(request)
        start = time.perf_counter()
        method = request.method.lower()
        status = 500
        self._in_flight[name] += 1
        try:
            response = await handler(request)
            status = response.status
            return response
        finally:
            self._in_flight[name] -= 1
            self._requests[name, method, status] += 1
            self._durations[name, method].observe(time.perf_counter() - start)

    async def page(self, request: web.Request) -> web.Response:
        """``/metrics`` in Prometheus' text format."""
        text = Text()
        for name, number in self._in_flight.items():
            text.gauge("registry_http_in_flight_requests", "Requests in flight.", number, handler=name)
        for (name, method, status), number in self._requests.items():
            labels = {"code": str(status), "handler": name, "method": method}
            text.counter("registry_http_requests_total", "Completed requests.", number, **labels)
        for (name, method), durations in self._durations.items():
            labeled = f'handler="{name}",method="{method}"'
            text.histogram("registry_http_request_duration_seconds", "Request latency.", durations, labeled)
        text.process()
        return web.Response(text=text.render(), headers={"Content-Type": "text/plain; version=0.0.4"})
