"""gRPC target addresses, and the error for a target that cannot be reached."""

NOT_CONNECTED = "failed to connect to all addresses"
"""The prefix of grpcio's error when there was no connection on which to send the request."""
SOCKET_PATH_MAX = 107
"""The maximum length of a Unix socket's path in bytes, excluding the terminating NUL."""


def target_of(address: str) -> str:
    """Convert an address to a gRPC target by removing any ``http://`` or ``https://`` prefix."""
    for scheme in ("http://", "https://"):
        if address.startswith(scheme):
            return address.removeprefix(scheme).rstrip("/")
    return address
