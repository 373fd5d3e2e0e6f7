"""Sends HTTP requests to the demo's service, one by one or continuously in the background."""

import http.client
import socket
import threading
import time
from collections import Counter
from types import TracebackType
from typing import Self

from knarr.network.kernel_addresses import Addresses

TIMEOUT_S = 5.0
PAUSE_S = 0.02


def http_get(addresses: Addresses, host: str, port: int) -> str:
    """Send one GET request on a new connection, and return the body. Raises OSError, HTTPException."""
    connection = http.client.HTTPConnection(host, port)
    try:
        connection.sock = socket.socket()
        connection.sock.settimeout(TIMEOUT_S)
        connection.sock.connect(addresses.route(connection.sock, host, port))
        connection.request("GET", "/")
        response = connection.getresponse()
        body = response.read().decode().strip()
        if response.status != 200:
            raise http.client.HTTPException(f"status {response.status}")
        return body
    finally:
        connection.close()


class Traffic:
    """Sends requests continuously during the block. ``responses`` counts bodies, ``failures`` lists errors."""

    def __init__(self, addresses: Addresses, host: str, port: int) -> None:
        self._addresses = addresses
        self._host, self._port = host, port
        self.responses: Counter[str] = Counter()
        self.failures: list[str] = []
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._send_requests, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, err: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stopped.set()
        self._thread.join()

    def _send_requests(self) -> None:
        while not self._stopped.is_set():
            started = time.strftime("%H:%M:%S")
            try:
                self.responses[http_get(self._addresses, self._host, self._port)] += 1
            except (OSError, http.client.HTTPException) as err:
                self.failures.append(f"{started} {type(err).__name__}: {err}")
            self._stopped.wait(PAUSE_S)

    def settle(self, requests: int, deadline_s: float = 60.0) -> bool:
        """Wait until ``requests`` more requests have completed. Returns False on timeout."""
        target = self.total + requests
        deadline = time.monotonic() + deadline_s
        while self.total < target and time.monotonic() < deadline:
            time.sleep(PAUSE_S)
        return self.total >= target

    @property
    def total(self) -> int:
        """The number of requests so far."""
        return sum(self.responses.values()) + len(self.failures)
