"""A program that tries files and sockets as its user, and prints what lets it in.

It reads a JSON list of ``[KIND, PLACE]`` pairs, and prints one line for each opening.
"""

import json
import os
import socket
import ssl
import sys
from collections.abc import Iterator
from contextlib import suppress

PATHS = ("/", "/metrics", "/v2/_catalog", "/version", "/api/v1/secrets", "/pods", "/ui/", "/containers/json")
REFUSALS = (b"400", b"401", b"403", b"404")
HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])
SETTINGS_FRAME = b"\4"
TIMEOUT_S = 30


def ask(place: str, request: bytes, name: str = "") -> bytes:
    """Return the start of the response, or nothing if the server hangs up. With a ``name``, the request uses TLS."""
    host, _, port = place.rpartition(":")
    host = {"0.0.0.0": "127.0.0.1", "*": "127.0.0.1", "[::]": "::1"}.get(host, host.strip("[]"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["http/1.1", "\r\n\r\n"])  # the blank line keeps a plain HTTP server from waiting
    with (
        suppress(ConnectionError, ssl.SSLError),
        socket.create_connection((host, int(port)), TIMEOUT_S) as plain,
        context.wrap_socket(plain, server_hostname=name) if name else plain as connection,
    ):
        connection.sendall(request)
        return connection.recv(4096)
    return b""


def serves(place: str, path: str, name: str = "") -> bool:
    request = f"GET {path} HTTP/1.1\r\nHost: {name or 'localhost'}\r\nConnection: close\r\n\r\n"
    response = ask(place, request.encode(), name)
    if not response.startswith(b"HTTP/"):
        return response[:1].isalnum()  # anything else is a TLS alert or an HTTP/2 frame
    is_redirect_to_tls = not name and b"location: https://" in response.lower()
    return response.split()[1] not in REFUSALS and not is_redirect_to_tls


def openings(kind: str, place: str) -> Iterator[str]:
    if kind == "tcp":
        yield from (f"http {path}" for path in PATHS if serves(place, path))
        yield from (f"https {path}" for path in PATHS if serves(place, path, "localhost"))
        if ask(place, HTTP2)[3:4] == SETTINGS_FRAME:
            yield "grpc"
    elif kind == "name":
        name, _, port = place.partition(":")
        if serves(f"127.0.0.1:{port}", "/", name):
            yield "name"
    elif kind == "unix":
        with socket.socket(socket.AF_UNIX) as client, suppress(PermissionError, FileNotFoundError):
            client.connect("\0" + place[1:] if place.startswith("@") else place)
            yield "unix"
    elif kind == "udp":
        yield "udp"  # it cannot tell its clients apart
    else:
        yield from (word for word, mode in (("read", os.R_OK), ("write", os.W_OK)) if os.access(place, mode))


if __name__ == "__main__":
    for kind, place in json.load(sys.stdin):
        for opening in openings(kind, place):
            print(opening, place)
