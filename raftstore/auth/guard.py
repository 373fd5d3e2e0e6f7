"""Checks that a caller has the permissions that a request needs, and raises an etcd error if not.

Everything is allowed while authentication is off, and the cluster's own requests are always allowed.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.auth.store import AuthStore
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError
from knarr.raftstore.identity import CLUSTER, Identity
from knarr.raftstore.lease import Lease, Lessor

if TYPE_CHECKING:
    from google.protobuf.message import Message


class Guard:
    """The permission checks for each kind of request."""

    def __init__(self, auth: AuthStore, lessor: Lessor) -> None:
        self._auth = auth
        self._lessor = lessor
        self._by_kind: dict[Kind, Callable[[Identity, Any], None]] = {
            Kind.PUT: self.check_put,
            Kind.DELETE_RANGE: self.check_delete,
            Kind.TXN: self.check_txn,
            Kind.COMPACT: self._check_admin,
            Kind.LEASE_GRANT: self._check_known,
            Kind.LEASE_REVOKE: lambda caller, request: self.check_lease_write(caller, request.ID),
            Kind.ALARM: self._check_admin,
            Kind.AUTHENTICATE: lambda caller, request: None,
        }

    def check_command(self, caller: Identity, kind: Kind, request: Message) -> None:
        """Check that the caller may run a command. Changing users and roles requires the root role."""
        if self._auth.enabled and caller != CLUSTER:
            self._by_kind.get(kind, self._check_admin)(caller, request)

    def check_range(self, caller: Identity, request: pb.RangeRequest) -> None:
        """Check that the caller may read the requested keys."""
        if self._auth.enabled:
            self._auth.check_read(caller, request.key, request.range_end)

    def check_put(self, caller: Identity, request: pb.PutRequest) -> None:
        """Check that the caller may write the key, and also every other key on the request's lease."""
        self._auth.check_write(caller, request.key)
        self.check_lease_write(caller, request.lease)
        if request.prev_kv:
            self._auth.check_read(caller, request.key)

    def check_delete(self, caller: Identity, request: pb.DeleteRangeRequest) -> None:
        """Check that the caller may delete the requested keys."""
        self._auth.check_write(caller, request.key, request.range_end)
        if request.prev_kv:
            self._auth.check_read(caller, request.key, request.range_end)

    def check_txn(self, caller: Identity, request: pb.TxnRequest) -> None:
        """Check the caller's permissions for a transaction's comparisons and for both of its branches."""
        for compare in request.compare:
            self._auth.check_read(caller, compare.key, compare.range_end)
        for ops in (request.success, request.failure):
            for op in ops:
                self._check_op(caller, op)

    def _check_op(self, caller: Identity, op: pb.RequestOp) -> None:
        match op.WhichOneof("request"):
            case "request_range":
                self.check_range(caller, op.request_range)
            case "request_put":
                self.check_put(caller, op.request_put)
            case "request_delete_range":
                self.check_delete(caller, op.request_delete_range)
            case "request_txn":
                self.check_txn(caller, op.request_txn)

    def check_lease_write(self, caller: Identity, id: int) -> None:
        """Check that the caller may write all of a lease's keys, as required to renew, revoke or use the lease."""
        self._check_lease_keys(caller, self._lessor.leases.get(id), self._auth.check_write)

    def check_lease_read(self, caller: Identity, id: int) -> None:
        """Check that the caller may read all of a lease's keys, as required to list them."""
        self._check_lease_keys(caller, self._lessor.leases.get(id), self._auth.check_read)

    def check_leases_read(self, caller: Identity) -> None:
        """Check that the caller may read the keys of every lease, as required to list the leases."""
        self._auth.check_known(caller)
        if self._auth.enabled and not self._is_admin(caller):
            for lease in self._lessor.leases.values():
                self._check_lease_keys(caller, lease, self._auth.check_read)

    def _check_lease_keys(
        self, caller: Identity, lease: Lease | None, check: Callable[[Identity, bytes], None]
    ) -> None:
        if self._auth.enabled and lease is not None and not self._is_admin(caller):
            for key in lease.keys:
                check(caller, key)

    def _is_admin(self, caller: Identity) -> bool:
        try:
            self._auth.check_admin(caller)
        except EtcdError:
            return False
        return True

    def _check_admin(self, caller: Identity, request: Message) -> None:
        self._auth.check_admin(caller)

    def _check_known(self, caller: Identity, request: Message) -> None:
        self._auth.check_known(caller)
