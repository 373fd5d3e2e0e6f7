"""Execute a transaction on a store: evaluate the compares, check the operations, then run all of them or none."""

import operator
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

from knarr.protos.etcd.kv_pb2 import KeyValue
from knarr.protos.etcd.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RequestOp,
    ResponseOp,
    TxnRequest,
    TxnResponse,
)
from knarr.raftstore.errors import Compacted, FutureRevision, KeyNotFound, LeaseNotFound
from knarr.raftstore.mvcc.range import read_range
from knarr.raftstore.mvcc.store import Store, Write


class Branch(NamedTuple):
    """The operations that a transaction will run, chosen before any of them runs."""

    succeeded: bool
    ops: Sequence[RequestOp]
    nested: dict[int, Branch]
    """The branches of nested transactions, by their position in ``ops``."""


class Leases(Protocol):
    """The part of the lease registry that writes need."""

    def exists(self, lease: int) -> bool:
        """Whether the lease is granted."""

    def attach(self, key: bytes, lease: int) -> None:
        """Move a key from its previous lease to ``lease``. If ``lease`` is 0, only detach the key."""


def execute_txn(store: Store, leases: Leases, write: Write, txn: TxnRequest) -> TxnResponse:
    """Execute a transaction atomically. If it raises an error such as LeaseNotFound, nothing is written."""
    branch = _choose(store, txn)
    _check(store, leases, branch)
    return _run(store, leases, write, branch)


# -- deciding ----------------------------------------------------------------------------------------------------


def _choose(store: Store, txn: TxnRequest) -> Branch:
    """Evaluate all compares, those of nested transactions included, against the state before the transaction."""
    succeeded = all(holds(store, compare) for compare in txn.compare)
    ops = txn.success if succeeded else txn.failure
    nested = {index: _choose(store, op.request_txn) for index, op in enumerate(ops) if op.HasField("request_txn")}
    return Branch(succeeded, ops, nested)


_FIELDS: dict[int, str] = {
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
    Compare.VALUE: "value",
    Compare.LEASE: "lease",
}

_OPERATORS: dict[int, Callable[[Any, Any], bool]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}

_MISSING = KeyValue()


def holds(store: Store, compare: Compare) -> bool:
    """Return whether every key in the comparison's range satisfies it.

    If no key exists, numeric fields count as 0, and a comparison of the value fails.
    """
    kvs = [store.load(rev) for rev in store.find(compare.key, compare.range_end)]
    if not kvs and compare.target == Compare.VALUE:
        return False
    field = _FIELDS.get(compare.target)
    operate = _OPERATORS.get(compare.result)
    if field is None or operate is None:
        return True
    expected = getattr(compare, field)
    return all(operate(getattr(kv, field), expected) for kv in kvs or [_MISSING])


# -- checking ----------------------------------------------------------------------------------------------------


def _check(store: Store, leases: Leases, branch: Branch) -> None:
    """Check all puts, then all ranges, so that the error is the one that etcd would report."""
    ops = list(_operations(branch))
    for op in ops:
        if op.HasField("request_put"):
            _check_key(store, op.request_put)
            _check_lease(leases, op.request_put)
    for op in ops:
        if op.HasField("request_range"):
            _check_revision(store, op.request_range.revision)


def _operations(branch: Branch) -> Iterator[RequestOp]:
    """All operations in order, with nested transactions flattened."""
    for index, op in enumerate(branch.ops):
        if index in branch.nested:
            yield from _operations(branch.nested[index])
        else:
            yield op


def _check_revision(store: Store, revision: int) -> None:
    if revision > store.revision:
        raise FutureRevision(f"revision {revision} is ahead of {store.revision}")
    if revision != 0 and revision < store.compact_revision:
        raise Compacted(compact_revision=store.compact_revision)


def check_put(store: Store, leases: Leases, put: PutRequest) -> None:
    """Validate a put outside a transaction. Raises LeaseNotFound or KeyNotFound, checked in that order."""
    if put.lease or put.ignore_value or put.ignore_lease:  # skip the checks for most puts
        _check_lease(leases, put)
        _check_key(store, put)


def _check_key(store: Store, put: PutRequest) -> None:
    if (put.ignore_value or put.ignore_lease) and store.index.get(put.key) is None:
        raise KeyNotFound("ignore_value and ignore_lease need an existing key")


def _check_lease(leases: Leases, put: PutRequest) -> None:
    if put.lease and not leases.exists(put.lease):
        raise LeaseNotFound(f"lease {put.lease:x} does not exist")


# -- running -----------------------------------------------------------------------------------------------------


def _run(store: Store, leases: Leases, write: Write, branch: Branch) -> TxnResponse:
    response = TxnResponse(succeeded=branch.succeeded)
    for index, op in enumerate(branch.ops):
        if index in branch.nested:
            result = ResponseOp(response_txn=_run(store, leases, write, branch.nested[index]))
        else:
            result = _run_op(store, leases, write, op)
        response.responses.append(result)
    response.header.SetInParent()  # a nested transaction has an empty header, as in etcd
    return response


def _run_op(store: Store, leases: Leases, write: Write, op: RequestOp) -> ResponseOp:
    response: Any
    if op.HasField("request_put"):
        name = "response_put"
        response = execute_put(store, leases, write, op.request_put)
    elif op.HasField("request_delete_range"):
        name = "response_delete_range"
        response = execute_delete(leases, write, op.request_delete_range)
    else:
        name = "response_range"
        response = read_range(store, op.request_range)
    response.header.revision = write.revision
    return ResponseOp(**{name: response})


def execute_put(store: Store, leases: Leases, write: Write, put: PutRequest) -> PutResponse:
    """Apply a put that has passed ``check_put``. The caller fills in the response's header."""
    key = put.key
    value = put.value
    lease = put.lease
    if put.ignore_value or put.ignore_lease:
        current = store.get(key) or _MISSING
        value = current.value if put.ignore_value else value
        lease = current.lease if put.ignore_lease else lease
    prev = write.put(key, value, lease)
    if lease or (prev is not None and prev.lease):
        leases.attach(key, lease)
    return PutResponse(prev_kv=prev) if prev is not None and put.prev_kv else PutResponse()


def execute_delete(leases: Leases, write: Write, delete: DeleteRangeRequest) -> DeleteRangeResponse:
    """Apply a deletion. The caller fills in the response's header."""
    deleted = write.delete_range(delete.key, delete.range_end)
    for prev in deleted:
        if prev.lease:
            leases.attach(prev.key, 0)
    return DeleteRangeResponse(deleted=len(deleted), prev_kvs=deleted if delete.prev_kv else ())
