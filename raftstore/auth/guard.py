"""Check whether an identity has the permissions that a request needs. Raises the errors of AuthStore's checks.

Everything is allowed while authentication is off, and the cluster's own requests are always allowed.
"""

from __future__ import annotations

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
        """Check a command that is about to be applied. Changes of users and roles need root."""
        if self._auth.enabled and caller != CLUSTER:
            self._by_kind.get(kind, self._check_admin)(caller, request)

    def check_range(self, caller: Identity, request: pb.RangeRequest) -> None:
        """Check reading a range."""
        if self._auth.enabled:
            self._auth.check_read(caller, request.key, request.range_end)

    def check_put(self, caller: Identity, request: pb.PutRequest) -> None:
        """Check writing a key. With a lease this includes the lease's other keys, which its end would delete too."""
        self._auth.check_write(caller, request.key)
        self.check_lease_write(caller, request.lease)
        if request.prev_kv:
            self._auth.check_read(caller, request.key)

    def check_delete(self, caller: Identity, request: pb.DeleteRangeRequest) -> None:
        """Check deleting a range."""
        self._auth.check_write(caller, request.key, request.range_end)
        if request.prev_kv:
            self._auth.check_read(caller, request.key, request.range_end)

    def check_txn(self, caller: Identity, request: pb.TxnRequest) -> None:
        """Check every compare and every operation of both branches, whichever will run."""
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
        """Check renewing, revoking or using a lease, which needs write permission for all its keys."""
        self._check_lease_keys(caller, self._lessor.leases.get(id), self._auth.check_write)

    def check_lease_read(self, caller: Identity, id: int) -> None:
        """Check listing a lease's keys, which needs read permission for all of them."""
        self._check_lease_keys(caller, self._lessor.leases.get(id), self._auth.check_read)

    def check_leases_read(self, caller: Identity) -> None:
        """Check listing all leases, which needs read permission for all their keys."""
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
