"""A Watch stream's responses other than events are the same from our store and from etcd."""

import queue
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import grpc
import pytest

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc


class Stream:
    """A Watch stream's requests and responses."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._requests: queue.SimpleQueue[pb.WatchRequest | None] = queue.SimpleQueue()
        self._responses = rpc.WatchStub(channel).Watch(iter(self._requests.get, None), timeout=60)

    def ask(self, **request: Any) -> None:
        self._requests.put(pb.WatchRequest(**request))

    def create(self, **request: Any) -> None:
        self.ask(create_request=pb.WatchCreateRequest(**request))

    def hear(self) -> pb.WatchResponse:
        return next(self._responses)

    def close(self) -> None:
        self._requests.put(None)
        self._responses.cancel()


@pytest.fixture
def channel(any_server: Any) -> Iterator[grpc.Channel]:
    with grpc.insecure_channel(any_server.address, [("grpc.max_receive_message_length", -1)]) as channel:
        yield channel


@contextmanager
def stream(channel: grpc.Channel) -> Iterator[Stream]:
    opened = Stream(channel)
    try:
        yield opened
    finally:
        opened.close()


def test_watchers_are_numbered_rejected_and_cancelled(channel: grpc.Channel) -> None:
    with stream(channel) as watch:

        def next_response() -> tuple[int, bool, bool, str]:
            response = watch.hear()
            return response.watch_id, response.created, response.canceled, response.cancel_reason

        for create_request, expected in (
            ({}, (0, True, False, "")),
            ({"watch_id": 1}, (1, True, False, "")),
            ({}, (2, True, False, "")),
            ({"watch_id": 1}, (-1, True, True, "mvcc: duplicate watch ID provided on the WatchStream")),
            ({"range_end": b"a"}, (-1, True, True, "mvcc: watcher range is empty")),
        ):
            watch.create(key=b"k", **create_request)
            assert next_response() == expected, create_request
        watch.ask(cancel_request=pb.WatchCancelRequest(watch_id=99))  # an unknown watch ID gets no response
        watch.ask(cancel_request=pb.WatchCancelRequest(watch_id=1))
        assert next_response() == (1, False, True, "")


def test_progress_is_reported_on_request(channel: grpc.Channel) -> None:
    revision = rpc.KVStub(channel).Put(pb.PutRequest(key=b"other")).header.revision
    with stream(channel) as watch:
        watch.create(key=b"quiet")
        assert watch.hear().created
        watch.ask(progress_request=pb.WatchProgressRequest())
        response = watch.hear()
        assert (response.watch_id, response.header.revision, list(response.events)) == (-1, revision, [])


@pytest.mark.parametrize("fragment", [True, False])
def test_a_large_response_is_fragmented_on_request(fragment: bool, channel: grpc.Channel) -> None:
    kv = rpc.KVStub(channel)
    first = kv.Put(pb.PutRequest(key=b"large/0", value=bytes(900_000))).header.revision
    for number in range(1, 5):
        kv.Put(pb.PutRequest(key=b"large/%d" % number, value=bytes(900_000)))
    with stream(channel) as watch:
        watch.create(key=b"large/", range_end=b"large0", start_revision=first, fragment=fragment)
        assert watch.hear().created
        pieces = [watch.hear()]
        while pieces[-1].fragment:
            pieces.append(watch.hear())
    assert [event.kv.key for piece in pieces for event in piece.events] == [b"large/%d" % at for at in range(5)]
    assert (len(pieces) > 1) is fragment
    assert not fragment or all(piece.ByteSize() <= 2 << 20 for piece in pieces)


def test_a_watch_from_before_the_beginning_is_refused(knarr_server: Any) -> None:
    """This matches newer etcd releases; Debian's treats it as a watch from the current revision."""
    with grpc.insecure_channel(knarr_server.address) as channel, stream(channel) as watch:
        watch.create(key=b"k", start_revision=-1)
        refused = watch.hear()
    assert (refused.watch_id, refused.created, refused.canceled) == (-1, True, True)
    assert refused.cancel_reason == "etcdserver: mvcc: required revision has been compacted"
