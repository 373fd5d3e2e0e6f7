"""Validates requests before they are added to the Raft log. This module is pure (it does no I/O)."""

from bisect import bisect_left
from collections.abc import Sequence

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.errors import (
    DuplicateKey,
    EmptyKey,
    InvalidSortOption,
    KeyNotFound,
    LeaseProvided,
    TooManyOps,
    ValueProvided,
)
from knarr.raftstore.limits import TXN_OPS_MAX

_SORT_ORDERS = set(pb.RangeRequest.SortOrder.values())
_SORT_TARGETS = set(pb.RangeRequest.SortTarget.values())


def check_range(request: pb.RangeRequest) -> None:
    """Validate a range request. Raises EmptyKey or InvalidSortOption."""
    if not request.key:
        raise EmptyKey("a range needs a key")
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise InvalidSortOption("unknown sort order or target")


def check_put(request: pb.PutRequest) -> None:
    """Validate a put request. Raises EmptyKey, ValueProvided or LeaseProvided."""
    if not request.key:
        raise EmptyKey("a put needs a key")
    if request.ignore_value and request.value:
        raise ValueProvided("ignore_value cannot be combined with a value")
    if request.ignore_lease and request.lease:
        raise LeaseProvided("ignore_lease cannot be combined with a lease")


def check_delete(request: pb.DeleteRangeRequest) -> None:
    """Validate a delete request. Raises EmptyKey."""
    if not request.key:
        raise EmptyKey("a deletion needs a key")


def check_txn(request: pb.TxnRequest, ops_max: int = TXN_OPS_MAX) -> None:
    """Validate a transaction. Raises TooManyOps, DuplicateKey, or the error for an invalid operation."""
    _check_operations(request, ops_max)
    _check_claims(request.success)
    _check_claims(request.failure)


def is_read_only(request: pb.TxnRequest) -> bool:
    """Return whether a transaction only reads, in both branches and in all nested transactions."""
    return all(
        op.HasField("request_range") or (op.HasField("request_txn") and is_read_only(op.request_txn))
        for ops in (request.success, request.failure)
        for op in ops
    )


def is_serializable(request: pb.TxnRequest) -> bool:
    """Whether every read of a read-only transaction accepts stale data."""
    return all(
        op.request_range.serializable if op.HasField("request_range") else is_serializable(op.request_txn)
        for ops in (request.success, request.failure)
        for op in ops
    )


def _check_operations(txn: pb.TxnRequest, budget: int) -> None:
    used = max(len(txn.compare), len(txn.success), len(txn.failure))
    if used > budget:
        raise TooManyOps("a transaction has more operations than allowed")
    for compare in txn.compare:
        if not compare.key:
            raise EmptyKey("a compare needs a key")
    for ops in (txn.success, txn.failure):
        for op in ops:
            _check_operation(op, budget - used)


def _check_operation(op: pb.RequestOp, budget: int) -> None:
    match op.WhichOneof("request"):
        case "request_range":
            check_range(op.request_range)
        case "request_put":
            check_put(op.request_put)
        case "request_delete_range":
            check_delete(op.request_delete_range)
        case "request_txn":
            _check_operations(op.request_txn, budget)
        case None:
            raise KeyNotFound("an operation of the transaction is empty")


def _check_claims(ops: Sequence[pb.RequestOp]) -> None:
    """Raise DuplicateKey if executing ``ops`` could write a key twice."""
    keys: set[bytes] = set()
    _collect_puts(ops, keys)
    if keys:
        _claims(ops, sorted(keys))


def _collect_puts(ops: Sequence[pb.RequestOp], keys: set[bytes]) -> None:
    for op in ops:
        if op.HasField("request_put"):
            keys.add(op.request_put.key)
        elif op.HasField("request_txn"):
            _collect_puts(op.request_txn.success, keys)
            _collect_puts(op.request_txn.failure, keys)


def _claims(ops: Sequence[pb.RequestOp], keys: Sequence[bytes]) -> tuple[int, int]:
    """Return two bit masks over the sorted ``keys``, for the keys that ``ops`` put and those that they delete.

    Raises DuplicateKey on a conflict. Both branches of a nested transaction may put the same key, since only one runs.
    As in etcd, a deletion conflicts with puts in its own branch and in later nested transactions, but not in earlier
    ones.
    """
    puts = deletes = 0
    for op in ops:
        if op.HasField("request_delete_range"):
            deletes |= _deleted_keys(op.request_delete_range, keys)
    for op in ops:
        if op.HasField("request_txn"):
            then_puts, then_deletes = _claims(op.request_txn.success, keys)
            else_puts, else_deletes = _claims(op.request_txn.failure, keys)
            _check_unclaimed(then_puts | else_puts, puts | deletes, keys)
            puts |= then_puts | else_puts
            deletes |= then_deletes | else_deletes
    for op in ops:
        if op.HasField("request_put"):
            put = 1 << bisect_left(keys, op.request_put.key)
            _check_unclaimed(put, puts | deletes, keys)
            puts |= put
    return puts, deletes


def _deleted_keys(delete: pb.DeleteRangeRequest, keys: Sequence[bytes]) -> int:
    """Return a bit mask of the ``keys`` that a deletion covers. As in etcd, an unbounded range covers none here."""
    start = bisect_left(keys, delete.key)
    end = bisect_left(keys, delete.range_end or delete.key + b"\0")
    return (1 << end) - (1 << start) if start < end else 0


def _check_unclaimed(requested: int, claimed: int, keys: Sequence[bytes]) -> None:
    twice = requested & claimed
    if twice:
        raise DuplicateKey(f"the transaction writes the key {keys[twice.bit_length() - 1]!r} twice")
