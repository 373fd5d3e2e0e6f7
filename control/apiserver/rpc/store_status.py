"""Expose the local store member's status through etcd's Maintenance.Status RPC, for ``ctl status``.

A store member is reachable only from its own host. Other hosts use this RPC on the API server to find the leader and
the replication progress. For an external etcd cluster, the response has no member ID.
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
    """Serves only etcd's Status RPC, to any client that has a cluster certificate."""

    def __init__(self, registry: Reader, is_external: bool = False) -> None:
        self._registry = registry
        self._is_external = is_external

    async def Status(self, request: pb.StatusRequest, context: grpc.aio.ServicerContext) -> pb.StatusResponse:
        """Return the store member's status. This works even if the store has no leader."""
        try:
            require_not_revoked(user_of(context.auth_context()), self._registry.feed)
            status = await self._registry.store_status()
            if self._is_external:
                status.header.member_id = 0
            return status
        except errors.ApiError as err:
            await abort(context, err)
            raise AssertionError("abort raises") from err
