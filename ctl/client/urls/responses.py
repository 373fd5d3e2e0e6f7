"""Checks whether an application's URLs work, with as few requests as possible.

Each request appears in the application's log, and a failed one often adds a traceback. A working URL is therefore not
requested again until the application changes, and a failing URL is retried at growing intervals.
"""

import http.client
import math
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from enum import Enum, auto
from urllib.parse import urlsplit

from knarr.ctl.client.urls.model import DEFAULT_PORTS
from knarr.network.forwarded_ports import LOCALHOST

GREETING_S = 0.2
"""How long to wait for the server to speak first, which would show that its protocol is not HTTP."""
RESPONSE_S = 60.0
"""How long to wait for a response. A development server may compile the page at the first request."""
RETRY_S = (1.0, 3.0, 9.0, 27.0, 60.0)
"""The delays before a retry after one, two or more consecutive failures. The last delay is repeated."""
RELOAD_S = 1.0
"""How long an application gets to reload itself after an edit, before its URL is requested again."""
HEADERS = {"User-Agent": "ctl-dev", "Accept": "text/html,*/*", "Connection": "close"}


class NoStatus(Enum):
    """The reasons why a request got no HTTP status."""

    REFUSED = auto()
    """The connection failed, or was closed for a reason unrelated to the request."""
    CLOSED = auto()
    """The server closed the connection after the request."""
    NOT_HTTP = auto()
    TIMEOUT = auto()


def request_status(url: str) -> int | NoStatus:
    """Send a GET request, and return the HTTP status of the response, or the reason why there is no status.

    Redirects are not followed, and proxy settings are ignored.
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    address = LOCALHOST if host.rpartition(".")[2] == "localhost" else host
    started = time.monotonic()
    with ExitStack() as stack:
        try:
            port = parts.port or DEFAULT_PORTS[parts.scheme]
            peer = stack.enter_context(socket.create_connection((address, port), RESPONSE_S))
            if select.select([peer], [], [], GREETING_S)[0]:
                return NoStatus.NOT_HTTP if peer.recv(1) else NoStatus.REFUSED
        except OSError:
            return NoStatus.REFUSED
        try:
            if parts.scheme == "https":
                peer = stack.enter_context(_unverified_tls().wrap_socket(peer, server_hostname=host))
            connection = stack.enter_context(closing(http.client.HTTPConnection(host, port)))
            connection.sock = peer
            target = f"{parts.path or '/'}?{parts.query}" if parts.query else parts.path or "/"
            connection.request("GET", target, headers={"Host": parts.netloc, **HEADERS})
            with connection.getresponse() as response:
                response.read(1 << 20)  # many servers log an error if the client leaves before the body is sent
                return response.status
        except TimeoutError:
            return NoStatus.TIMEOUT
        except ConnectionError:
            # On a busy host, a port forwarder may need longer than GREETING_S to find that its backend is down.
            wait_s = min(3 * (time.monotonic() - started), RESPONSE_S)
            return NoStatus.REFUSED if _closes_unasked(address, port, wait_s) else NoStatus.CLOSED
        except OSError, http.client.HTTPException:
            return NoStatus.NOT_HTTP


def _closes_unasked(address: str, port: int, wait_s: float) -> bool:
    """Open a connection without sending anything. Return whether it fails or is closed within ``wait_s`` seconds."""
    try:
        with socket.create_connection((address, port), wait_s) as peer:
            return not peer.recv(1)
    except OSError as err:
        return not isinstance(err, TimeoutError)


def _unverified_tls() -> ssl.SSLContext:
    """Return TLS settings that accept any certificate.

    This is safe because the request contains no secret, and only the status of the response is used.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


class UrlCheck:
    """Tracks whether one URL works, by sending requests to it from a background thread.

    Call ``poll`` regularly to start requests and collect their results. The background thread calls ``on_done`` after
    each request.
    """

    def __init__(self, url: str, on_done: Callable[[], object]) -> None:
        self.url = url
        self._on_done = on_done
        self._outcomes: list[int | NoStatus] | None = None
        """The list to which the running request appends its outcome, or None if no request is running."""
        self._due = 0.0
        self._is_http: bool | None = None
        """Whether the server speaks HTTP, or None until that is known."""
        self.status = 0
        """The status of the last response, or 0 if there was none."""
        self.failures = 0
        """How many requests in a row have failed."""
        self.has_result = False

    @property
    def works(self) -> bool:
        """Whether the URL has been checked, and the latest check found no problem."""
        return self.has_result and not self.failures

    @property
    def problem(self) -> str:
        """The last failure as a phrase to print after the URL, such as "does not respond"."""
        if not self.status:
            return "does not respond"
        return f"responds with {self.status} {http.client.responses.get(self.status, '')}".rstrip()

    def repeat(self) -> None:
        """Schedule another request soon, because the application has changed."""
        if self._is_http is not False:
            self._outcomes = None
            self._due = time.monotonic() + RELOAD_S

    def reset(self) -> None:
        """Forget the result, because the application is restarting."""
        if self._is_http is not False:
            self._outcomes = None
            self._due = 0.0
            self.failures = 0
            self.has_result = False

    def poll(self, retries_400: bool = True) -> None:
        """Record the outcome of a finished request, or start the next request if it is due.

        If ``retries_400`` is false, a response with the status 400 does not schedule a retry.
        """
        if self._outcomes:
            self._record(self._outcomes[0], retries_400)
            self._outcomes = None
        elif self._outcomes is None and time.monotonic() >= self._due:
            self._outcomes = []
            threading.Thread(target=self._request, args=(self._outcomes,), daemon=True).start()

    def _request(self, outcomes: list[int | NoStatus]) -> None:
        outcomes.append(request_status(self.url))
        self._on_done()

    def _record(self, outcome: int | NoStatus, retries_400: bool) -> None:
        self.has_result = True
        self.status = outcome if isinstance(outcome, int) else 0
        if self.status:
            self._is_http = True
        elif self._is_http is None and outcome is not NoStatus.REFUSED:
            self._is_http = False  # no further requests are sent to a server that does not speak HTTP
        is_down = outcome is NoStatus.REFUSED or (outcome is NoStatus.CLOSED and self._is_http)
        self._due = math.inf
        if not (is_down or self.status == 400 or self.status >= 500):
            self.failures = 0
            return
        if self.status != 400 or retries_400:
            self._due = time.monotonic() + RETRY_S[min(self.failures, len(RETRY_S) - 1)]
        self.failures += 1
