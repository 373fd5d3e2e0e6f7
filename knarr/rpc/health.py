"""The gRPC health service of every component."""

from typing import Any

from grpc_health.v1 import health, health_pb2

from knarr.concurrency import progress

HEALTH_PROBLEM = "knarr-problem"


class HealthService(health.aio.HealthServicer):  # type: ignore[misc]
    """Reports the status that the component has set, unless one of its main loops has stalled."""

    async def Check(self, request: health_pb2.HealthCheckRequest, context: Any) -> Any:
        """Respond with the status. If a loop has stalled, the trailing metadata says which one."""
        if problem := progress.problem():
            context.set_trailing_metadata([(HEALTH_PROBLEM, problem)])
            return health_pb2.HealthCheckResponse(status=health_pb2.HealthCheckResponse.NOT_SERVING)
        return await super().Check(request, context)
