"""gRPC target addresses, and the error for a target that cannot be reached."""

NOT_CONNECTED = "failed to connect to all addresses"
"""The prefix of grpcio's error when there was no connection on which to send the request."""


def target_of(address: str) -> str:
    """Convert ``host:port``, ``http(s)://host:port`` or ``unix:///path`` to gRPC's form: only ``unix:`` stays."""
    for scheme in ("http://", "https://"):
        if address.startswith(scheme):
            return address.removeprefix(scheme).rstrip("/")
    return address
