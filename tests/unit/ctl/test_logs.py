"""``ctl logs``: copying a log from the server to standard output."""

import os
from collections.abc import AsyncIterator
from typing import Any

import pytest

from knarr.ctl.kubectl.containers import logs
from knarr.protos.knarr import stream_pb2 as stream

REQUEST = stream.LogRequest(target=stream.ContainerRef(pod="web", container="c"))


@pytest.mark.parametrize(("prefix", "lead"), [(False, b""), (True, b"[pod/web/c] ")])
async def test_a_slow_reader_does_not_block_the_server(
    monkeypatch: pytest.MonkeyPatch, prefix: bool, lead: bytes
) -> None:
    read_fd, write_fd = os.pipe()
    os.set_blocking(read_fd, False)
    monkeypatch.setattr(logs, "STDOUT", write_fd)

    class Client:
        async def log(self, request: stream.LogRequest) -> AsyncIterator[stream.LogChunk]:
            for part in (b"one\ntw", b"o\n", b"three\n"):
                yield stream.LogChunk(data=part)
            with pytest.raises(BlockingIOError):  # no write that could have blocked has happened yet
                os.read(read_fd, 1)

    client: Any = Client()
    await logs.print_all(client, REQUEST, prefix)
    assert os.read(read_fd, 1000) == b"%sone\n%stwo\n%sthree\n" % (lead, lead, lead)
    os.close(read_fd)
    os.close(write_fd)
