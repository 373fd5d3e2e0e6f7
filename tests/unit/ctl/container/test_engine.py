"""The client parses each kind of response, regardless of chunk boundaries."""

import socket

import pytest

from knarr.ctl.client.engine.api import Client, Response
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.lib.errors import CtlError

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def response_of(data: bytes) -> Response:
    client, server = socket.socketpair()
    with server:
        server.sendall(data)
    response = Response(client)
    response.exchange(b"GET / HTTP/1.1\r\n\r\n", ())
    return response


def in_chunks(body: bytes, size: int) -> bytes:
    pieces = [body[offset : offset + size] for offset in range(0, len(body), size)]
    return CHUNKED + b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in [*pieces, b""])


@pytest.mark.parametrize("size", [1, 5, 9, 100])
def test_frames_and_lines_do_not_depend_on_chunks(size: int) -> None:
    frames = b"\1\0\0\0\0\0\0\3out\2\0\0\0\0\0\0\0\2\0\0\0\0\0\0\1e"
    assert list(response_of(in_chunks(frames, size)).frames()) == [(1, b"out"), (2, b""), (2, b"e")]
    assert list(response_of(in_chunks(b'{"a": 1}\r\n\n{"b": 2}\n', size)).lines()) == [{"a": 1}, {"b": 2}]


def test_an_error_within_a_stream_is_raised() -> None:
    with (
        response_of(in_chunks(b'{"errorDetail": {"message": "no"}}\n', 9)) as lines,
        pytest.raises(DaemonError, match="no"),
    ):
        list(lines.lines())
    with response_of(in_chunks(b"\3\0\0\0\0\0\0\2no", 9)) as frames, pytest.raises(DaemonError, match="no"):
        list(frames.frames())


@pytest.mark.parametrize("data", [CHUNKED + b"2\r\nab\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab"])
def test_a_truncated_body_is_an_error(data: bytes) -> None:
    with pytest.raises(CtlError, match="engine closed the connection"):
        response_of(data).read()


def test_a_missing_socket_has_a_remedy() -> None:
    with pytest.raises(CtlError, match="ctl up"):
        Client("/no/such.sock").get("/info")
