"""A cheap liveness probe, which checks that a component's event loop is still running.

The probe opens a connection and sends a few bytes, and any reaction counts as success. A TLS server is sent a
close_notify alert, so that no handshake is needed.
"""

import _socket  # socket adds enumerations to this, which would take memory
from contextlib import suppress

from knarr.processes import liveness

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.ctl.supervisor.spec import ComponentSpec

HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
"""The HTTP/2 connection preface, followed by an empty SETTINGS frame."""
TLS_CLOSE = bytes((21, 3, 1, 0, 2, 1, 0))
"""A TLS record with the alert close_notify."""


class LivenessProbe:
    """A probe of a running component that has not responded yet."""

    def __init__(self, part: ComponentSpec, pid: int) -> None:
        self._part = part
        self._connection: _socket.socket | None = None
        self._unsent = b""
        self.silence = liveness.Silence(pid)
        self.has_response()

    def has_response(self) -> bool:
        """Return whether the component has replied or closed the connection. Reconnects first if necessary."""
        try:
            if self._connection is None:
                self._connection, self._unsent = _connect(self._part.address), _payload(self._part)
            if self._unsent:
                self._connection.send(self._unsent)
                self._unsent = b""
            self._connection.recv(1)
        except BlockingIOError:
            return False
        except ConnectionResetError, BrokenPipeError:
            pass
        except OSError:
            self.close()
            return False
        self.close()
        return True

    def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _connect(address: str) -> _socket.socket:
    """Begin to connect to ``unix:///path`` or ``host:port``. Raises OSError."""
    host, _, port = address.rpartition(":")
    if host == "unix":
        family = _socket.AF_UNIX
    elif ":" in host:
        family = _socket.AF_INET6
    else:
        family = _socket.AF_INET
    connection = _socket.socket(family, _socket.SOCK_STREAM)
    connection.setblocking(False)
    try:
        with suppress(BlockingIOError):
            connection.connect(address.removeprefix("unix://") if host == "unix" else (host.strip("[]"), int(port)))
    except OSError:
        connection.close()
        raise
    return connection


def _payload(part: ComponentSpec) -> bytes:
    """Return the liveness probe's bytes for the component's protocol: HTTP/1.1, TLS or HTTP/2."""
    if part.probe == "http":
        return f"GET /v2/ HTTP/1.1\r\nHost: {part.address}\r\nConnection: close\r\n\r\n".encode()
    return TLS_CLOSE if part.tls else HTTP2
