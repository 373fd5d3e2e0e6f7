"""A client with a namespace has the same view of its part as another client has of a whole store."""

from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.client import compare_mod, op_delete, op_put, op_range
from knarr.raftstore.namespace import NO_END, Namespace, prefix_end

SPACE = Namespace(b"/a")


def covers(key: bytes, end: bytes, candidate: bytes) -> bool:
    """Whether a request for ``[key, end)`` includes a key, by etcd's rules."""
    return candidate == key if not end else key <= candidate and (end == NO_END or candidate < end)


KEYS = st.binary(max_size=3)


@given(KEYS, KEYS, KEYS, st.binary(min_size=1, max_size=2))
def test_a_range_covers_the_same_keys_inside_and_none_outside(
    key: bytes, end: bytes, asked: bytes, space: bytes
) -> None:
    sent = Namespace(space).outward(pb.RangeRequest(key=key, range_end=end))
    assert covers(sent.key, sent.range_end, space + asked) == covers(key, end, asked)
    if not asked.startswith(space):
        assert not covers(sent.key, sent.range_end, asked)


def test_all_parts_of_a_transaction_are_prefixed_and_the_request_is_unchanged() -> None:
    inner = pb.RequestOp(request_txn=pb.TxnRequest(success=[op_delete(b"k", prefix_end(b"k"))]))
    txn = pb.TxnRequest(
        compare=[compare_mod(b"k", "=", 1)], success=[op_put(b"k", b"v"), inner], failure=[op_range(b"k")]
    )
    before = txn.SerializeToString()
    sent = SPACE.outward(txn)
    assert txn.SerializeToString() == before
    assert sent.compare[0].key == sent.success[0].request_put.key == sent.failure[0].request_range.key == b"/ak"
    deletion = sent.success[1].request_txn.success[0].request_delete_range
    assert (deletion.key, deletion.range_end) == (b"/ak", b"/al")


def pair(key: bytes = b"/ak") -> dict[str, Any]:
    return {"key": key, "value": b"/a", "mod_revision": 3}


RESPONSES: Sequence[tuple[Any, Any]] = [
    (pb.RangeResponse(kvs=[pair()], count=1), pb.RangeResponse(kvs=[pair(b"k")], count=1)),
    (pb.PutResponse(prev_kv=pair()), pb.PutResponse(prev_kv=pair(b"k"))),
    (pb.PutResponse(), pb.PutResponse()),
    (pb.DeleteRangeResponse(prev_kvs=[pair()]), pb.DeleteRangeResponse(prev_kvs=[pair(b"k")])),
    (pb.WatchResponse(events=[{"kv": pair()}]), pb.WatchResponse(events=[{"kv": pair(b"k")}])),
    (pb.StatusResponse(version="3.4.0"), pb.StatusResponse(version="3.4.0")),
]


@pytest.mark.parametrize(("stored", "seen"), RESPONSES)
def test_the_prefix_is_stripped_from_responses(stored: Any, seen: Any) -> None:
    assert SPACE.inward(stored) == seen


def test_the_prefix_is_stripped_from_transaction_responses() -> None:
    response = pb.TxnResponse(responses=[{"response_range": {"kvs": [pair()]}}, {"response_put": {"prev_kv": pair()}}])
    SPACE.inward(response)
    assert [response.responses[0].response_range.kvs[0].key, response.responses[1].response_put.prev_kv.key] == [
        b"k",
        b"k",
    ]
