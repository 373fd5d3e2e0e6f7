"""Runs the store's handlers on grpcio, for comparison with knarr's own gRPC server.

``python -m support.grpcio_server`` takes the store's flags. It serves neither the JSON gateway nor the metrics.
"""

from types import SimpleNamespace

import grpc
import pytest

from knarr.raftstore.server import serve
from knarr.rpc.tls import TLS, Reloading


def new_server(receive_bytes_max: int, keepalive_interval_s: float, keepalive_timeout_s: float) -> grpc.aio.Server:
    """Create a server with the same limits as ``knarr.rpc.http2.Server``."""
    return grpc.aio.server(
        options=[
            ("grpc.max_receive_message_length", receive_bytes_max),
            ("grpc.max_send_message_length", -1),
            ("grpc.keepalive_time_ms", int(keepalive_interval_s * 1000)),
            ("grpc.keepalive_timeout_ms", int(keepalive_timeout_s * 1000)),
            # Allow clients to ping as often as members do. By default gRPC responds with GOAWAY too_many_pings.
            ("grpc.http2.min_ping_interval_without_data_ms", 500),
            ("grpc.keepalive_permit_without_calls", 1),
            # Report a second process on the same port as an error instead of sharing the port.
            ("grpc.so_reuseport", 0),
        ]
    )


def server_credentials(tls: TLS) -> grpc.ServerCredentials:
    """Return grpcio server credentials that reload the certificate files when they change."""

    def read() -> grpc.ServerCertificateConfiguration:
        pair = (tls.key.read_bytes(), tls.cert.read_bytes())
        return grpc.ssl_server_certificate_configuration([pair], tls.ca.read_bytes())

    files = Reloading(tls, read)
    return grpc.dynamic_ssl_server_credentials(files.current(), files.current, tls.mutual)


def use_grpcio(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the stores in this process serve their clients and peers with grpcio."""
    monkeypatch.setattr(serve, "http2", SimpleNamespace(Server=new_server))
    monkeypatch.setattr(serve, "SharedServer", lambda load_gateway, *limits: new_server(*limits))
    monkeypatch.setattr(TLS, "server_credentials", server_credentials)


if __name__ == "__main__":
    from knarr.raftstore.__main__ import main

    use_grpcio(pytest.MonkeyPatch())
    main()
