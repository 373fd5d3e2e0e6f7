"""Detects failed hosts on the LAN within seconds, using heartbeats.

Every second, each host broadcasts the list of peers whose heartbeats it receives. A host is *lost* when no peer lists
it any more, so a broken path between just two hosts does not count as a failure. A host also learns from its peers'
lists when it is lost itself. A host whose list is empty is *isolated*, and its peers treat it as lost.

Heartbeats are raw Ethernet frames (IEEE 802 local experimental EtherType 1), so IP firewalls do not block them and
routers do not forward them.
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
"""The number of seconds without a heartbeat after which a peer counts as unreachable."""

LEFT = float("-inf")
"""A sentinel for the time of a host's last heartbeat, used after the host has announced its shutdown."""

ETHERTYPE = 0x88B5
HEAD = struct.Struct("!5sBI4sH")
"""The header of a heartbeat: magic bytes, version, cluster ID, sender IP, and the number of peers that follow."""
MAGIC = b"knarr"
VERSION = 1
LEAVING = 0xFFFF
"""A special value for a heartbeat's peer count, which announces that the sender is shutting down."""
REPORTED_PEERS_MAX = 350
FRAME_BYTES = 1500


class View(NamedTuple):
    """This host's view of the health of all hosts on the LAN, including itself."""

    lost: frozenset[str] = frozenset()
    """The hosts that are considered failed, and so must not own Service addresses."""
    silent: frozenset[str] = frozenset()
    """The hosts whose pods this host cannot reach, judging by their heartbeats.

    Hosts that never sent a heartbeat, or whose proxy stopped cleanly, are excluded because they may be reachable.
    """
    isolated: frozenset[str] = frozenset()
    """The hosts that send heartbeats but receive none, and so may wrongly assume that all others have failed."""
    is_cut_off: bool = False
    """Whether this host is probably disconnected, because it lost several peers at once and has none left."""


class FailureDetector:
    """Decides from received heartbeats which hosts have failed. It does no I/O, and the caller passes the time."""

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
        """Record when this host began to listen, so that peers get time to send their first heartbeat."""
        self._listens_since = now

    def fresh(self, now: float) -> set[str]:
        """Return the hosts that sent a heartbeat within the last ``SILENCE_S`` seconds."""
        return {host for host, (at, _) in self._received.items() if now - at <= SILENCE_S}

    def view(self, local_host: str, now: float, others: Collection[str] = ()) -> View:
        """Return the current health of all hosts. ``others`` lists the hosts that should be sending heartbeats."""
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
        """``cluster`` is an ID that separates clusters on the same LAN. ``changed`` is called when ``view`` changes."""
        self._cluster = zlib.crc32(cluster.encode())
        self._find_devices = devices
        self._changed = changed
        self._devices: set[str] = set()
        self._detector = FailureDetector()
        self._socket: socket.socket | None = None
        self.local_host = ""
        """This host's IP address, or an empty string until it is known."""
        self._others: frozenset[str] = frozenset()
        self.view = View()
        self._due_at = float("inf")  # when the next heartbeat is due, as measured by ``_now``
        self._paused_s = 0.0

    def expect(self, machines: Iterable[str]) -> None:
        """Set the hosts that should send heartbeats, so that a host that never sends any counts as lost.

        Such a host is on another LAN, or runs no proxy. IPv6 hosts are ignored, because heartbeats carry only IPv4
        addresses.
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
        """Return a monotonic time in seconds that excludes periods when this host's own heartbeat was overdue.

        This prevents a host that was paused or starved of CPU time from concluding that its peers have failed.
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
    """Encode a heartbeat that lists the ``reachable`` peers. Pass None to announce a shutdown.

    Raises OSError for an IPv6 address.
    """
    packed = [socket.inet_aton(address) for address in list(reachable or ())[:REPORTED_PEERS_MAX]]
    count = LEAVING if reachable is None else len(packed)
    return HEAD.pack(MAGIC, VERSION, cluster, socket.inet_aton(sender), count) + b"".join(packed)


def decode(frame: bytes, cluster: int) -> tuple[str, list[str] | None] | None:
    """Decode a heartbeat into (sender, peers), or return None if the frame is not a heartbeat of this cluster.

    ``peers`` is None if the sender is shutting down.
    """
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
