"""Runs the store's handlers on grpcio (``--front-end grpcio``), for comparison with knarr's own gRPC server."""

import grpc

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


class ReferenceTLS(TLS):
    """The TLS files in the form that grpcio's server needs."""

    def server_credentials(self) -> grpc.ServerCredentials:
        """Return grpcio server credentials that reload the certificate files when they change."""

        def read() -> grpc.ServerCertificateConfiguration:
            pair = (self.key.read_bytes(), self.cert.read_bytes())
            return grpc.ssl_server_certificate_configuration([pair], self.ca.read_bytes())

        files = Reloading(self, read)
        return grpc.dynamic_ssl_server_credentials(files.current(), files.current, self.mutual)
