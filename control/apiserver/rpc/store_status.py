"""Serves the status of this server's store member as etcd's RPC Maintenance.Status, for ``ctl status``.

Each API server has its own member, which only its host can reach. Through this RPC, every host can find out from the
API servers which member leads, and how far the others have replicated.

If the store is an external etcd cluster, the response has no member ID.
"""

import grpc

from knarr.control.api import errors
from knarr.control.apiserver.auth.revocation import require_not_revoked
from knarr.control.apiserver.identity import user_of
from knarr.control.apiserver.objects.reader import Reader
from knarr.control.apiserver.rpc.grpc_errors import abort
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd.rpc_pb2_grpc import MaintenanceServicer
from knarr.rpc.serving import unimplemented


@unimplemented
class StoreStatus(MaintenanceServicer):
    """Serves Status, and no other RPC, to every client with a certificate of the cluster."""

    def __init__(self, registry: Reader, is_external: bool = False) -> None:
        self._registry = registry
        self._is_external = is_external

    async def Status(self, request: pb.StatusRequest, context: grpc.aio.ServicerContext) -> pb.StatusResponse:
        """The member's status, even while the store has no leader."""
        try:
            require_not_revoked(user_of(context.auth_context()), self._registry.feed)
            status = await self._registry.store_status()
            if self._is_external:
                status.header.member_id = 0
            return status
        except errors.ApiError as err:
            await abort(context, err)
            raise AssertionError("abort raises") from err
