"""Detects failed hosts on the link within seconds: every second, each host broadcasts a list of its live peers.

A peer is live while its heartbeats arrive. A host is *lost* when no peer lists it any more. So one broken path between
two hosts does not matter, and a host that is missing from the lists of its peers knows that it is the lost one. A host
that lists no peer is *isolated*, and counts as lost for the hosts that receive its heartbeats. The heartbeats are
Ethernet frames of a type for private use (IEEE 802, local experimental EtherType 1): no firewall blocks them, and no
router forwards them.
"""

import asyncio
import logging
import socket
import struct
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from knarr.linux.constants import AF_PACKET
from knarr.proxy.hosts.arp import BROADCAST

log = logging.getLogger(__name__)

INTERVAL_S = 1.0
SILENCE_S = 3.0
"""How long a host must be unreachable for all peers to count as lost, in seconds."""

LEFT = float("-inf")
"""The last-seen time of a host that has announced that it is leaving."""

ETHERTYPE = 0x88B5
HEAD = struct.Struct("!5sBI4sH")
"""Magic, version, cluster, sender, and how many addresses follow: the sender's live peers."""
MAGIC = b"knarr"
VERSION = 1
LEAVING = 0xFFFF
"""In place of the number of addresses: the sender is leaving."""
REPORTED_PEERS_MAX = 350
FRAME_BYTES = 1500


class View(NamedTuple):
    """The state of the hosts on the link, this one included, as this host sees it."""

    lost: frozenset[str] = frozenset()
    """The hosts that must not own service addresses."""
    silent: frozenset[str] = frozenset()
    """The hosts whose pods are unreachable from here. One that was never seen, or has left, may be reachable."""
    isolated: frozenset[str] = frozenset()
    """The hosts that receive no heartbeats, and so may assume that they are the last."""
    is_cut_off: bool = False
    """Several hosts went silent at once, and none is left: a partition of this host is the more likely cause."""


class FailureDetector:
    """Tracks this host's live peers, and the peers that they list. Pure: the caller passes the time."""

    def __init__(self) -> None:
        self._received: dict[str, tuple[float, frozenset[str]]] = {}
        self._isolated_beats: Counter[str] = Counter()  # host -> how many of its heartbeats in a row listed no peer
        self._listens_since = float("inf")

    def on_heartbeat(self, sender: str, reachable: Collection[str], now: float) -> None:
        """Record the heartbeat of another host."""
        self._received[sender] = now, frozenset(reachable)
        self._isolated_beats[sender] = 0 if reachable else self._isolated_beats[sender] + 1

    def leave(self, sender: str) -> None:
        """Record that another host is leaving."""
        self._received[sender] = LEFT, frozenset()
        del self._isolated_beats[sender]

    def start_listening(self, now: float) -> None:
        """Disregard the silence until now, because this host was not listening yet."""
        self._listens_since = now

    def fresh(self, now: float) -> set[str]:
        """The hosts whose heartbeats currently arrive."""
        return {host for host, (at, _) in self._received.items() if now - at <= SILENCE_S}

    def view(self, local_host: str, now: float, others: Collection[str] = ()) -> View:
        """Evaluate the state of all hosts that were ever seen, of ``others``, and of this host."""
        fresh = self.fresh(now)
        isolated = {host for host in fresh if not self._received[host][1]}
        known = {host for peer in fresh for host in self._received[peer][1]}
        expected = others if now - self._listens_since > SILENCE_S else ()
        lost = ((self._received.keys() | set(expected)) - fresh - known | isolated) - {local_host}
        last_seen = {host: at for host, (at, _) in self._received.items() if at > LEFT and host not in fresh}
        latest = max(last_seen.values(), default=LEFT)
        # Every host is isolated for a moment after it starts.
        long_isolated = {host for host in isolated if self._isolated_beats[host] * INTERVAL_S >= SILENCE_S}
        return View(
            lost=frozenset(lost | {local_host} if fresh - isolated and local_host not in known else lost),
            silent=frozenset((last_seen.keys() | long_isolated) - {local_host}),
            isolated=frozenset(isolated),
            is_cut_off=not fresh and sum(latest - at < SILENCE_S for at in last_seen.values()) > 1,
        )


class Heartbeats:
    """Exchanges heartbeats with the other hosts of one cluster on the link."""

    def __init__(self, cluster: str, devices: Callable[[], Iterable[str]], changed: Callable[[], None]) -> None:
        """``cluster`` distinguishes the clusters on a link. ``changed`` is called when ``view`` has changed."""
        self._cluster = zlib.crc32(cluster.encode())
        self._find_devices = devices
        self._changed = changed
        self._devices: set[str] = set()
        self._detector = FailureDetector()
        self._socket: socket.socket | None = None
        self.local_host = ""
        """The address of this host; empty while it is unknown."""
        self._others: frozenset[str] = frozenset()
        self.view = View()
        self._due_at = float("inf")  # of this host's next heartbeat, by the clock of ``_now``
        self._paused_s = 0.0

    def expect(self, machines: Iterable[str]) -> None:
        """Also count as lost those ``machines`` that were never seen: they are on another link, or have no proxy.

        Heartbeats cannot carry IPv6 addresses, so hosts with one are not evaluated.
        """
        self._others = frozenset(machine for machine in machines if ":" not in machine)
        self._update_view()

    async def run(self) -> None:
        """Send and receive heartbeats until canceled, then announce that this host is leaving."""
        loop = asyncio.get_running_loop()
        self._detector.start_listening(self._now())
        with socket.socket(AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETHERTYPE)) as self._socket:
            self._socket.setblocking(False)
            loop.add_reader(self._socket, self._listen)
            try:
                while True:
                    started_at = self._now()
                    self._due_at = started_at + INTERVAL_S
                    self._devices = set(self._find_devices())
                    self._update_view()
                    self._broadcast(sorted(self._detector.fresh(started_at)))
                    await asyncio.sleep(INTERVAL_S)
            finally:
                loop.remove_reader(self._socket)
                self._broadcast(None)

    def _now(self) -> float:
        """The time in seconds, by a clock that stops while this host's own heartbeat is overdue.

        So a host that was paused or starved of CPU time does not mistake its own delay for silence of its peers.
        """
        now = asyncio.get_running_loop().time()
        self._paused_s = max(self._paused_s, now - self._due_at)
        return now - self._paused_s

    def _listen(self) -> None:
        assert self._socket is not None
        while True:
            try:
                frame, (device, *_) = self._socket.recvfrom(FRAME_BYTES)
            except OSError:
                break
            if device in self._devices and (message := decode(frame, self._cluster)) and message[0] != self.local_host:
                sender, reachable = message
                if reachable is None:
                    self._detector.leave(sender)
                else:
                    self._detector.on_heartbeat(sender, reachable, self._now())
        self._update_view()

    def _update_view(self) -> None:
        view = self._detector.view(self.local_host, self._now(), self._others)
        if view != self.view:
            log.info("peers on the link changed", extra={"lost": sorted(view.lost), "silent": sorted(view.silent)})
            self.view = view
            self._changed()

    def _broadcast(self, reachable: Collection[str] | None) -> None:
        assert self._socket is not None
        if not self.local_host:
            return
        for device in self._devices:
            try:
                self._socket.sendto(
                    encode(self._cluster, self.local_host, reachable), (device, ETHERTYPE, 0, 0, BROADCAST)
                )
            except OSError as err:
                log.debug("cannot send a heartbeat", extra={"device": device, "cause": str(err)})


def encode(cluster: int, sender: str, reachable: Collection[str] | None) -> bytes:
    """Encode a heartbeat: the live peers of ``sender``, or None if it leaves. Raises OSError for IPv6. Pure."""
    packed = [socket.inet_aton(address) for address in list(reachable or ())[:REPORTED_PEERS_MAX]]
    count = LEAVING if reachable is None else len(packed)
    return HEAD.pack(MAGIC, VERSION, cluster, socket.inet_aton(sender), count) + b"".join(packed)


def decode(frame: bytes, cluster: int) -> tuple[str, list[str] | None] | None:
    """The sender of a heartbeat, and its live peers. None for any other frame. Pure."""
    if len(frame) < HEAD.size:
        return None
    magic, version, frame_cluster, sender, count = HEAD.unpack_from(frame)
    if (magic, version, frame_cluster) != (MAGIC, VERSION, cluster):
        return None
    if count == LEAVING:
        return socket.inet_ntoa(sender), None
    packed = frame[HEAD.size : HEAD.size + 4 * count]  # short frames are padded
    offsets = range(0, len(packed) - len(packed) % 4, 4)
    return socket.inet_ntoa(sender), [socket.inet_ntoa(packed[at : at + 4]) for at in offsets]
