"""The kubelet's probe for ``ctl why`` recognizes the protocol of a server on the loopback address."""

import asyncio
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
from support.gateway_api import certificate

from knarr.control.kubelet.api import connectivity
from knarr.protos.knarr.node_pb2 import ProbeRequest, ProbeResponse

NOT_FOUND = b"HTTP/1.1 404 Not Found\r\n\r\n"


@pytest.mark.parametrize(
    ("response", "has_tls", "requested", "expected"),
    [
        (NOT_FOUND, False, "http", ProbeResponse(protocol="http", status=404)),
        (NOT_FOUND, False, "https", ProbeResponse(protocol="http", status=404)),
        (NOT_FOUND, True, "http", ProbeResponse(protocol="https", status=404)),
        (bytes.fromhex("000000040000000000"), False, "http", ProbeResponse(protocol="h2c")),
        (b"-ERR unknown command\r\n", False, "http", ProbeResponse()),
        (NOT_FOUND, False, "", ProbeResponse()),
        (b"HTTP/1.1 400 Bad Request\r\n\r\nInvalid host", False, "http", ProbeResponse(protocol="http", status=400)),
    ],
)
async def test_the_protocol_of_a_server_is_detected(
    response: bytes,
    has_tls: bool,
    requested: str,
    expected: ProbeResponse,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("CONNECT_S", "RESPONSE_S", "DETECT_S"):
        monkeypatch.setattr(connectivity, name, 60)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    received = list[bytes]()
    (tmp_path / "pem").write_text(certificate("shop.test"))
    context.load_cert_chain(tmp_path / "pem")

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            received.append(await reader.read(1 << 16))
            writer.write(response)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context if has_tls else None) as server:
        request = ProbeRequest(
            port=server.sockets[0].getsockname()[1], protocol=requested, path="/a b\r\n", host="shop.test"
        )
        assert await connectivity.probe("127.0.0.1", request) == expected
    assert any(data.startswith(b"GET /a%20b%0D%0A HTTP/1.1\r\nHost: shop.test\r\n") for data in received) == bool(
        requested
    )
    assert requested != "http" or all(data.startswith(b"GET ") for data in received)


async def test_a_closed_port_is_reported() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        response = await connectivity.probe("127.0.0.1", ProbeRequest(port=closed.getsockname()[1], protocol="http"))
    assert response.error and not response.protocol
