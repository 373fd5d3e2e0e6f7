"""The state of the store's member that this server uses, as etcd's rpc Maintenance.Status. For ``ctl status``.

Each API server of a cluster has a member of its own, which only its machine can reach. So every machine can ask all
API servers who leads, and how far the others are.

If the store is an etcd cluster of its own instead, the answer has no member id.
"""

import grpc

from control.api import errors
from control.apiserver.auth.revoked import admitted
from control.apiserver.objects.reading import Reader
from control.apiserver.rpc.wire import abort
from control.apiserver.store.identity import user_of
from knarr.rpc.serving import unimplemented
from protos.etcd import rpc_pb2 as pb
from protos.etcd.rpc_pb2_grpc import MaintenanceServicer


@unimplemented
class StoreStatus(MaintenanceServicer):
    """Answers Status to everybody with a certificate of the cluster, and nothing else."""

    def __init__(self, registry: Reader, is_apart: bool = False) -> None:
        self._registry, self._is_apart = registry, is_apart

    async def Status(self, request: pb.StatusRequest, context: grpc.aio.ServicerContext) -> pb.StatusResponse:
        """The member's status, also while the store has no leader."""
        try:
            admitted(user_of(context.auth_context()), self._registry.feed)
            status = await self._registry.store_status()
            if self._is_apart:
                status.header.member_id = 0
            return status
        except errors.ApiError as err:
            await abort(context, err)
            raise AssertionError("abort raises") from err
