"""Gets an explanation from the API server or, if that has none, computes it in this process."""

from knarr.control.client import Client
from knarr.protos.knarr import insight_pb2 as pb


async def explain_object(client: Client, request: pb.WhyRequest) -> pb.WhyResponse:
    """``Client.why`` for any cluster. ``client`` blocks. Raises ApiError."""
    if client.is_http and not request.verb:
        from knarr.ctl.client.objects import client_insight

        return await client_insight.why(client, request)
    return await client.why(request)
