"""Gets the result of ``ctl why`` from the API server, or computes it locally if the server cannot."""

from knarr.control.client import Client
from knarr.protos.knarr import insight_pb2 as pb
lazy from knarr.ctl.client.objects import client_insight


async def explain_object(client: Client, request: pb.WhyRequest) -> pb.WhyResponse:
    """Explain an object's state on any Kubernetes cluster. ``client`` must be a blocking client. Raises ApiError."""
    if client.is_http and not request.verb:
        return await client_insight.why(client, request)
    return await client.why(request)
