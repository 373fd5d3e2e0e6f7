"""Tells the proxy's worker processes which addresses to listen on, and tracks the results.

``replace`` sets the desired listeners of a Service, and only the differences are sent to the workers. If the main
worker dies, its replacement is sent all listeners. A listener that cannot be opened is retried with backoff.
"""

import asyncio
import itertools
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.tasks import TaskGroup, shielded
from knarr.linux.conntrack import End
from knarr.network import ranges
from knarr.proxy.kernel.rules import Counts
from knarr.proxy.planning.services import Listener
from knarr.proxy.policy.ruleset import PROTOCOLS
from knarr.proxy.userspace.conflicts import Report
from knarr.proxy.userspace.redirects import Redirects
from knarr.proxy.userspace.sockets import host_port
from knarr.proxy.userspace.worker_pool import Workers

log = logging.getLogger(__name__)

RETRIES = Backoff(1.0, 30.0)
"""The delays between attempts to listen on an address that is in use."""

NO_ENDPOINTS = "no ready endpoints: connections are refused"


@dataclass
class Entry:
    """A desired listener and its state. ``error`` is empty while it is open or being opened."""

    key: int
    listener: Listener
    error: str = ""
    cause: str = ""  # why it could not be opened, until it is open or no longer has backends
    sent: bool = False  # the last message to the processes about this listener was "open"
    retry_s: float = RETRIES.first_s
    retry: asyncio.TimerHandle | None = None


@dataclass(frozen=True)
class BackendStatus:
    """One backend's connection counts. ``ready`` is false if the backend is draining."""

    address: str
    port: int
    pod: str
    node: str
    ready: bool
    open: int
    total: int


@dataclass(frozen=True)
class ListenerStatus:
    """The current state of one listener."""

    listener: Listener
    error: str
    accepted: int = 0
    backends: list[BackendStatus] = field(default_factory=list)


class DataPlane:
    """Tracks each Service's listeners, and the worker processes that serve them. Create it with ``running``."""

    def __init__(
        self, on_address: Callable[[str, bool], None], processes: int = 0, redirects: Redirects | None = None
    ) -> None:
        """``on_address(address, in_use)`` is called when an address gets its first listener or loses its last.

        ``processes`` limits the number of workers, and 0 means one per CPU. If ``redirects`` is None, the workers bind
        the Service ports directly.
        """
        self._on_address = on_address
        self.redirects = redirects or Redirects()
        self._addresses: Counter[str] = Counter()
        self._held: dict[str, set[str]] = {}
        self._services: dict[str, dict[tuple[str, str, int], Entry]] = {}
        self._entries: dict[int, Entry] = {}
        self._failing: dict[int, Entry] = {}  # those whose address is taken
        self._keys = itertools.count(1)
        self.workers = Workers(self._on_started, self._on_message, processes)
        self.started = asyncio.Event()
        self.on_refusal: Callable[[Listener, str], None] | None = None
        """Called with a listener and the address of a client whose connection no backend accepted."""
        self.on_retry: Callable[[Listener], None] = lambda _: None
        """Called with the listener whenever a connection is retried on another backend."""
        self.on_first: Callable[[str], None] | None = None
        """Called with the address of a backend when a process makes its first TCP connection to it."""
        self.on_conflict: Report = lambda service, endpoint, cause: None
        self.other_failures: Callable[[], list[ListenerStatus]] = list
        """A callback that returns the ingress HTTP server's failed listeners, for the status report."""
        self.kernel_counts: Callable[[], Counts] = dict
        """A callback that returns the counts of the connections that the kernel forwarded directly."""

    def replace(self, service: str, listeners: Iterable[Listener]) -> None:
        """Set the listeners of a service, which has the key ``namespace/name``."""
        entries = self._services.setdefault(service, {})
        desired = {listener.endpoint: listener for listener in listeners}
        self.redirects.reserve(service, desired)
        for endpoint in entries.keys() - desired.keys():
            self._drop(entries.pop(endpoint))
        for endpoint, listener in desired.items():
            entry = entries.get(endpoint)
            if entry is None:
                self._add(entries, listener)
            elif entry.listener != listener:
                entry.listener = listener
                self._apply(entry)
        if not entries:
            del self._services[service]

    def hold(self, key: str, endpoints: Collection[tuple[str, str, int]]) -> None:
        """Reserve and route the addresses of a Service that the built-in HTTP or DNS server listens on itself."""
        self.redirects.reserve(("held", key), endpoints)
        before = self._held.pop(key, set())
        addresses = {address for _, address, _ in endpoints}
        if addresses:
            self._held[key] = addresses
        for address in before.symmetric_difference(addresses):
            self._count(address, 1 if address in addresses else -1)

    def services(self) -> set[str]:
        """The keys of the services that have listeners."""
        return set(self._services)

    async def status(self) -> list[ListenerStatus]:
        """Return the status of every listener, sorted by Service and address.

        Workers handle messages in order, so by the time this returns, each listener is either open or has an error.
        """
        entries = list(self._entries.values())
        report = await self.workers.report()
        counts = await asyncio.to_thread(self.kernel_counts)
        states = [_add_kernel_counts(counts, _status(entry, report.get(str(entry.key)))) for entry in entries]
        states += self.other_failures()
        return sorted(states, key=lambda s: (s.listener.namespace, s.listener.service, s.listener.endpoint))

    def _add(self, entries: dict[tuple[str, str, int], Entry], listener: Listener) -> None:
        entry = entries[listener.endpoint] = Entry(next(self._keys), listener)
        self._entries[entry.key] = entry
        self._count(listener.address, 1)
        self._apply(entry)

    def _count(self, address: str, change: int) -> None:
        """Update an address's reference count, and call ``on_address`` when it changes from or to zero."""
        before = self._addresses.pop(address, 0)
        if before + change:
            self._addresses[address] = before + change
        if not before or not before + change:
            self._on_address(address, not before)

    def _apply(self, entry: Entry) -> None:
        listener = entry.listener
        self._cancel_retry(entry)
        if listener.protocol not in ("TCP", "UDP"):
            entry.error = f"{listener.protocol} is not served"
        elif not listener.backends:
            entry.error = NO_ENDPOINTS
            entry.cause = ""
            self._close(entry)
        else:
            entry.error = ""
            self._open(entry)

    def _open(self, entry: Entry) -> None:
        listener = entry.listener
        try:
            port = self.redirects.claim(entry.key, listener.address, listener.port, [listener.protocol])
            self.redirects.describe(entry.key, listener)
        except OSError as err:
            return self._record_failure(entry, err.strerror or str(err))
        entry.sent = True
        message = {
            "op": "open",
            "id": entry.key,
            "protocol": listener.protocol,
            "address": self.redirects.to_bind(listener.address),
            "port": port,
            "backends": listener.backends,
            "policy": listener.policy.value,
            "affinity_s": listener.affinity_s,
            "sources": listener.sources,
            "by_kernel": listener.by_kernel,
            "guard": listener.guard,
        }
        return self.workers.open(message)

    def _close(self, entry: Entry) -> None:
        entry.sent = False  # always close it: a late response may have left its recorded state wrong
        self.workers.close(entry.key)
        self.redirects.release(entry.key)
        for other in list(self._failing.values()):  # its address is free again: others may need it
            if other.listener.port == entry.listener.port:
                self._apply(other)

    def _drop(self, entry: Entry) -> None:
        self._cancel_retry(entry)
        del self._entries[entry.key]
        self._close(entry)
        self._count(entry.listener.address, -1)

    def _cancel_retry(self, entry: Entry) -> None:
        self._failing.pop(entry.key, None)
        if entry.retry is not None:
            entry.retry.cancel()
            entry.retry = None

    def _record_failure(self, entry: Entry, cause: str) -> None:
        listener = entry.listener
        entry.error = f"cannot listen on {host_port(listener.address, listener.port)}: {cause}"
        fields = {"service": f"{listener.namespace}/{listener.service}", "cause": entry.error, "retry_s": entry.retry_s}
        log.warning("listener is not open", extra=fields)
        self._report(entry, cause)
        self._failing[entry.key] = entry
        entry.retry = asyncio.get_running_loop().call_later(entry.retry_s, self._retry, entry)
        entry.retry_s = RETRIES.after(entry.retry_s)

    def _report(self, entry: Entry, cause: str) -> None:
        listener = entry.listener
        if cause or entry.cause:
            self.on_conflict(f"{listener.namespace}/{listener.service}", listener.endpoint, cause)
        entry.cause = cause

    def _retry(self, entry: Entry) -> None:
        self._cancel_retry(entry)
        self._open(entry)

    def _on_message(self, message: dict[str, Any]) -> None:
        if "first" in message:
            return self.note_first(message["first"])
        if "retried" in message:
            if (retrying := self._entries.get(message["retried"])) is not None:
                self.on_retry(retrying.listener)
            return
        if "refused" in message:
            if (refusing := self._entries.get(message["refused"])) is not None and self.on_refusal is not None:
                self.on_refusal(refusing.listener, message["client"])
            return
        entry = self._entries.get(message["id"])
        if entry is None or not entry.sent:
            return
        if message["error"]:
            entry.sent = False
            self.workers.close(entry.key)
            self.redirects.release(entry.key)  # the next attempt chooses a free port
            self._record_failure(entry, message["error"])
        else:
            self._report(entry, "")
            entry.error = ""
            entry.retry_s = RETRIES.first_s

    def note_first(self, address: str) -> None:
        """Report that a backend has received its first TCP connection."""
        if self.on_first is not None:
            self.on_first(address)

    def note_retry(self, listener: End) -> bool:
        """Report that the kernel has retried a connection. Return False if no listener has this address."""
        entries = self._entries_at(listener)
        if entries:
            self.on_retry(entries[0].listener)
        return bool(entries)

    def note_refused(self, listener: End, client: str) -> None:
        """Report that a connection through the kernel was refused."""
        if (entries := self._entries_at(listener)) and self.on_refusal is not None:
            self.on_refusal(entries[0].listener, client)

    def avoid(self, listener: End, backend: End) -> None:
        """Make the processes avoid a backend for a while, because a connection through the kernel timed out."""
        for entry in self._entries_at(listener):
            self.workers.send_message({"op": "avoid", "id": entry.key, "address": str(backend[0]), "port": backend[1]})
            self.on_retry(entry.listener)

    def _entries_at(self, listener: End) -> list[Entry]:
        destination = (str(listener[0]), listener[1])
        if destination[0] not in self._addresses:
            return []
        return [entry for entry in self._entries.values() if entry.listener.endpoint[1:] == destination]

    def _on_started(self) -> None:
        for entry in self._entries.values():
            entry.sent = False
            self._apply(entry)
        self.started.set()


@asynccontextmanager
async def running(
    grace_s: float, on_address: Callable[[str, bool], None], processes: int = 0, redirects: Redirects | None = None
) -> AsyncIterator[DataPlane]:
    """Run a data plane for the duration of the block. Afterwards open connections have ``grace_s`` seconds to drain."""
    plane = DataPlane(on_address, processes, redirects)
    async with TaskGroup() as tasks:
        tasks.create_task(plane.workers.run(), name="data-plane")
        try:
            await plane.started.wait()
            yield plane
        finally:
            plane.workers.stop(grace_s)
            await shielded(plane.workers.wait_drained(grace_s))
            tasks.cancel()


def _add_kernel_counts(counts: Counts, status: ListenerStatus) -> ListenerStatus:
    """Return ``status`` with its counters increased by the connections that the kernel forwarded directly."""
    listener = status.listener
    if not listener.by_kernel:
        return status
    destination = (PROTOCOLS[listener.protocol], ranges.number(listener.address), listener.port)
    by_backend = counts.get(destination, {})

    def sum_up(backend: BackendStatus) -> BackendStatus:
        total, is_open = by_backend.get((ranges.number(backend.address), backend.port), (0, 0))
        return replace(backend, total=backend.total + total, open=backend.open + is_open)

    accepted = status.accepted + sum(total for total, _ in by_backend.values())
    return replace(status, accepted=accepted, backends=[sum_up(backend) for backend in status.backends])


def _status(entry: Entry, report: dict[str, Any] | None) -> ListenerStatus:
    if report is None:
        ready = [BackendStatus(b.address, b.port, b.pod, b.node, True, 0, 0) for b in entry.listener.backends]
        return ListenerStatus(entry.listener, entry.error, 0, ready)
    backends = [BackendStatus(*backend) for backend in report["backends"]]
    return ListenerStatus(entry.listener, entry.error, report["accepted"], backends)
