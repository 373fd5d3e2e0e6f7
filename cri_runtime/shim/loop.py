"""A small event loop on epoll, and a message channel that never blocks it."""

import os
import select
import socket
from collections.abc import Callable, Iterable

from knarr.cri_runtime.shim import messages

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message

READ = select.EPOLLIN | select.EPOLLHUP | select.EPOLLERR
WRITE = select.EPOLLOUT
BACKLOG_BYTES_MAX = 4 << 20
"""The maximum amount of unsent data for the daemon.

If it is exceeded, the connection is closed, and the daemon requests the full state when it reconnects.
"""


class Loop:
    """A single-threaded event loop that runs callbacks when file descriptors are ready."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._callbacks: dict[int, tuple[Callable[[], object], int]] = {}
        self._interval_s: float | None = None
        self._tick: Callable[[], None] = lambda: None
        self.stopping = False

    def repeat(self, interval_s: float, tick: Callable[[], None]) -> None:
        """From now on, call ``tick()`` after all events, and at least every ``interval_s``."""
        self._interval_s = interval_s
        self._tick = tick

    def stop_repeating(self, tick: Callable[[], None]) -> None:
        """Stop calling ``tick`` periodically, if it is the currently registered function."""
        if self._tick == tick:
            self._interval_s = None
            self._tick = lambda: None

    def watch(self, fd: int, callback: Callable[..., object], events: int = READ) -> None:
        """Call ``callback`` whenever ``fd`` is ready, replacing any earlier registration for that descriptor."""
        known = self._callbacks.get(fd)
        if known is None:
            self._epoll.register(fd, events)
        elif known[1] != events:
            self._epoll.modify(fd, events)
        self._callbacks[fd] = callback, events

    def forget(self, fd: int) -> None:
        """Stop watching. Idempotent. Call it before ``fd`` is closed."""
        if self._callbacks.pop(fd, None) is not None:
            self._epoll.unregister(fd)

    def run(self) -> None:
        """Run until :attr:`stopping` is set."""
        while not self.stopping:
            for fd, _ in self._epoll.poll(self._interval_s):
                known = self._callbacks.get(fd)
                if known is not None:
                    known[0]()
            self._tick()


class Channel:
    """A non-blocking, two-way message connection.

    It calls ``on_message`` for each message, and ``on_end`` on disconnection.
    """

    def __init__(
        self,
        loop: Loop,
        sock: socket.socket,
        on_message: Callable[[Message, list[int]], None],
        on_end: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._sock = sock
        self._on_message = on_message
        self._on_end = on_end
        self._reader = messages.Reader(sock)
        self._queue: list[tuple[memoryview, tuple[int, ...]]] = []
        self._queued_bytes = 0
        sock.setblocking(False)
        loop.watch(sock.fileno(), self._readable)

    def send(self, message: Message, fds: tuple[int, ...] = ()) -> None:
        """Send a message, queuing it if the socket is full. The file descriptors are closed after they are sent."""
        data = messages.encode({**message, "fds": len(fds)} if fds else message)
        self._queue.append((memoryview(data), fds))
        self._queued_bytes += len(data)
        self._flush()

    def close(self) -> None:
        """Close the connection without calling ``on_end``. Idempotent."""
        if self._sock.fileno() < 0:
            return
        self._loop.forget(self._sock.fileno())
        self._sock.close()
        self._reader.close()
        for _, fds in self._queue:
            close_all(fds)
        self._queue = []

    def _readable(self) -> None:
        try:
            received = self._reader.receive()
        except BlockingIOError:
            self._flush()
            return
        except EOFError, OSError, ValueError, messages.ProtocolError:
            self._end()
            return
        for message, fds in received:
            self._on_message(message, fds)

    def _flush(self) -> None:
        try:
            while self._queue:
                data, fds = self._queue[0]
                sent = socket.send_fds(self._sock, [data], list(fds)) if fds else self._sock.send(data)
                close_all(fds)
                self._queued_bytes -= sent
                self._queue[0] = (data[sent:], ())
                if sent == len(data):
                    self._queue.pop(0)
        except BlockingIOError:
            if self._queued_bytes > BACKLOG_BYTES_MAX:
                self._end()
                return
        except OSError:
            self._end()
            return
        if self._sock.fileno() >= 0:
            self._loop.watch(self._sock.fileno(), self._readable, READ | (WRITE if self._queue else 0))

    def _end(self) -> None:
        if self._sock.fileno() >= 0:
            self.close()
            self._on_end()


def close_all(fds: Iterable[int]) -> None:
    """Close all descriptors in ``fds``."""
    for fd in fds:
        os.close(fd)
