"""Confines a client to the keys under a prefix, and hides that prefix from it.

Source: etcd's package clientv3/namespace. This module is pure (it does no I/O).
"""

from collections.abc import Iterable
from typing import Any

from google.protobuf.message import Message

from knarr.protos.etcd import rpc_pb2 as pb

NO_END = b"\0"
"""The special ``range_end`` value that means "no upper bound" in etcd's API."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the ``range_end`` that selects all keys that start with ``prefix``."""
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else NO_END


class Namespace:
    """Adds the prefix to the keys in a client's requests, and strips it from the responses."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix

    def outward[M: Message](self, request: M) -> M:
        """Return a copy of the request with the prefix added to its keys. A request without keys is returned as is."""
        if not isinstance(request, _WITH_KEYS):
            return request
        prefixed: M = type(request)()
        prefixed.CopyFrom(request)
        if isinstance(prefixed, pb.TxnRequest):
            self._add_prefix_to_txn(prefixed)
        else:
            self._add_prefix(prefixed)
        return prefixed

    def inward(self, response: Any) -> Any:
        """Strip the prefix from a response, in place, and return it."""
        if isinstance(response, pb.TxnResponse):
            for op in response.responses:
                self.inward(getattr(op, op.WhichOneof("response")))
        elif isinstance(response, pb.WatchResponse):
            for event in response.events:
                self._strip([event.kv])
                self._strip([event.prev_kv] if event.HasField("prev_kv") else [])
        elif isinstance(response, pb.PutResponse):
            self._strip([response.prev_kv] if response.HasField("prev_kv") else [])
        elif isinstance(response, pb.RangeResponse):
            self._strip(response.kvs)
        elif isinstance(response, pb.DeleteRangeResponse):
            self._strip(response.prev_kvs)
        return response

    def _add_prefix(self, request: Any) -> None:
        """Prepend the prefix to the key and range end of a request or comparison."""
        request.key = self._prefix + request.key
        end = b"" if isinstance(request, pb.PutRequest) else request.range_end
        if end:
            request.range_end = prefix_end(self._prefix) if end == NO_END else self._prefix + end

    def _add_prefix_to_txn(self, txn: pb.TxnRequest) -> None:
        for compare in txn.compare:
            self._add_prefix(compare)
        for op in (*txn.success, *txn.failure):
            inner = getattr(op, op.WhichOneof("request"))
            if isinstance(inner, pb.TxnRequest):
                self._add_prefix_to_txn(inner)
            else:
                self._add_prefix(inner)

    def _strip(self, pairs: Iterable[Any]) -> None:
        for pair in pairs:
            pair.key = pair.key[len(self._prefix) :]


_WITH_KEYS = (pb.RangeRequest, pb.PutRequest, pb.DeleteRangeRequest, pb.TxnRequest, pb.WatchCreateRequest)
