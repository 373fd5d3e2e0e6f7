"""The gRPC health service of every component."""

from collections.abc import Callable
from typing import Any

from grpc_health.v1 import health, health_pb2

from knarr.concurrency import progress

HEALTH_PROBLEM = "knarr-problem"
HEALTH_REFUSAL = "knarr-refusal-bin"
REFUSAL_BYTES_MAX = 2000


class HealthService(health.aio.HealthServicer):  # type: ignore[misc]
    """Reports the status that the component has set, unless one of its main loops has stalled."""

    refusal: Callable[[], str] = str
    """A callback that returns the error with which the API server is rejecting this component's requests, or ""."""

    async def Check(self, request: health_pb2.HealthCheckRequest, context: Any) -> Any:
        """Respond with the component's health status, and describe any problem in the trailing metadata.

        If one of the main loops has stalled, the metadata names that loop. Otherwise, if the API server is rejecting
        the component's requests, the metadata contains the API server's error message.
        """
        if problem := progress.problem():
            context.set_trailing_metadata([(HEALTH_PROBLEM, problem)])
            return health_pb2.HealthCheckResponse(status=health_pb2.HealthCheckResponse.NOT_SERVING)
        if refusal := self.refusal():
            context.set_trailing_metadata([(HEALTH_REFUSAL, refusal.encode()[:REFUSAL_BYTES_MAX])])
        return await super().Check(request, context)
