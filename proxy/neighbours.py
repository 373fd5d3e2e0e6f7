"""Know within seconds which machines on the link are alive: each tells all others, every second, whom it hears.

A machine is lost when nobody hears it any more. So one broken path between two machines does not matter, and a machine
that hears others but is not heard by them knows that it is the lost one. A machine that hears nobody is deaf, and lost
to those that hear it. The messages are Ethernet frames of a type for private use (IEEE 802, local experimental
EtherType 1): no firewall stops them, and no router forwards them.
"""

import asyncio
import logging
import socket
import struct
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from proxy.arp import EVERYBODY

log = logging.getLogger(__name__)

INTERVAL_S = 1.0
SILENCE_S = 3.0
"""How long nobody hears a machine until it counts as lost, seconds."""

GONE = float("-inf")
"""When a machine was heard that has said farewell since."""

ETHERTYPE = 0x88B5
HEAD = struct.Struct("!5sBI4sH")
"""Magic, version, cluster, sender, and how many addresses follow: those that the sender hears."""
MAGIC, VERSION = b"knarr", 1
LEAVING = 0xFFFF
"""In place of the number: the sender goes."""
HEARD_MAX = 350
FRAME_BYTES = 1500


class View(NamedTuple):
    """The state of the machines on the link, this one included, as this machine sees it."""

    lost: frozenset[str] = frozenset()
    """Those that must not answer for service addresses."""
    silent: frozenset[str] = frozenset()
    """Those whose pods cannot be reached from here. One that was never heard, or that said farewell, may be reached."""
    deaf: frozenset[str] = frozenset()
    """Those that hear nobody, and so may believe that they are the last."""
    is_cut_off: bool = False
    """Several machines fell silent at once, and none is left: more likely this one is cut off than they all failed."""


class Hearsay:
    """Tracks the machines that this one hears, and those that they hear. Pure: the caller passes the time."""

    def __init__(self) -> None:
        self._heard: dict[str, tuple[float, frozenset[str]]] = {}
        self._deaf_for: Counter[str] = Counter()  # machine -> how many messages in a row said that it hears nobody
        self._listens_since = float("inf")

    def hear(self, sender: str, heard: Collection[str], now: float) -> None:
        """Take the message of another machine."""
        self._heard[sender] = now, frozenset(heard)
        self._deaf_for[sender] = 0 if heard else self._deaf_for[sender] + 1

    def leave(self, sender: str) -> None:
        """Take the farewell of another machine."""
        self._heard[sender] = GONE, frozenset()
        del self._deaf_for[sender]

    def slept(self, now: float) -> None:
        """Forgive the silence until now: this machine itself stood still, or did not listen yet."""
        self._listens_since = now
        for each, (at, heard) in self._heard.items():
            self._heard[each] = (now if at > GONE else at, heard)

    def fresh(self, now: float) -> set[str]:
        """The machines that we hear."""
        return {each for each, (at, _) in self._heard.items() if now - at <= SILENCE_S}

    def view(self, mine: str, now: float, others: Collection[str] = ()) -> View:
        """Judge the machines that we have ever heard, ``others``, and ourselves."""
        fresh = self.fresh(now)
        deaf = {each for each in fresh if not self._heard[each][1]}
        known = {each for one in fresh for each in self._heard[one][1]}
        expected = others if now - self._listens_since > SILENCE_S else ()
        lost = ((self._heard.keys() | set(expected)) - fresh - known | deaf) - {mine}
        last_words = {each: at for each, (at, _) in self._heard.items() if at > GONE and each not in fresh}
        latest = max(last_words.values(), default=GONE)
        long_deaf = {each for each in deaf if self._deaf_for[each] * INTERVAL_S >= SILENCE_S}  # each begins deaf
        return View(
            lost=frozenset(lost | {mine} if fresh - deaf and mine not in known else lost),
            silent=frozenset((last_words.keys() | long_deaf) - {mine}),
            deaf=frozenset(deaf),
            is_cut_off=not fresh and sum(latest - at < SILENCE_S for at in last_words.values()) > 1,
        )


class Neighbours:
    """Speaks with the other machines of one cluster on the link."""

    def __init__(self, cluster: str, devices: Callable[[], Iterable[str]], changed: Callable[[], None]) -> None:
        """``cluster`` tells several clusters on a link apart. ``changed`` is called when ``view`` is another."""
        self._cluster = zlib.crc32(cluster.encode())
        self._find_devices, self._changed = devices, changed
        self._devices: set[str] = set()
        self._hearsay = Hearsay()
        self._socket: socket.socket | None = None
        self.mine = ""
        """The address of this machine; empty while it is unknown."""
        self._others: frozenset[str] = frozenset()
        self.view = View()

    def expect(self, machines: Iterable[str]) -> None:
        """Count those of ``machines`` as lost, too, that were never heard: they are on another link, or have no proxy.

        The messages have no room for IPv6 addresses, so machines with one are not judged.
        """
        self._others = frozenset(machine for machine in machines if ":" not in machine)
        self._settle()

    async def run(self) -> None:
        """Speak and listen until cancelled, then say farewell."""
        loop = asyncio.get_running_loop()
        self._hearsay.slept(loop.time())
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETHERTYPE)) as self._socket:
            self._socket.setblocking(False)
            loop.add_reader(self._socket, self._listen)
            try:
                while True:
                    began = loop.time()
                    self._devices = set(self._find_devices())
                    self._settle()
                    self._say(sorted(self._hearsay.fresh(began)))
                    await asyncio.sleep(INTERVAL_S)
                    if loop.time() - began > SILENCE_S:
                        self._hearsay.slept(loop.time())
            finally:
                loop.remove_reader(self._socket)
                self._say(None)

    def _listen(self) -> None:
        assert self._socket is not None
        while True:
            try:
                frame, (device, *_) = self._socket.recvfrom(FRAME_BYTES)
            except OSError:
                break
            if device in self._devices and (message := decode(frame, self._cluster)) and message[0] != self.mine:
                sender, heard = message
                if heard is None:
                    self._hearsay.leave(sender)
                else:
                    self._hearsay.hear(sender, heard, asyncio.get_running_loop().time())
        self._settle()

    def _settle(self) -> None:
        view = self._hearsay.view(self.mine, asyncio.get_running_loop().time(), self._others)
        if view != self.view:
            log.info("other machines on the link", extra={"lost": sorted(view.lost), "silent": sorted(view.silent)})
            self.view = view
            self._changed()

    def _say(self, heard: Collection[str] | None) -> None:
        assert self._socket is not None
        if not self.mine:
            return
        for device in self._devices:
            try:
                self._socket.sendto(encode(self._cluster, self.mine, heard), (device, ETHERTYPE, 0, 0, EVERYBODY))
            except OSError as err:
                log.debug("cannot speak on the link", extra={"device": device, "cause": str(err)})


def encode(cluster: int, sender: str, heard: Collection[str] | None) -> bytes:
    """A message: ``sender`` hears these machines, or leaves (None). Raises OSError for an IPv6 address. Pure."""
    packed = [socket.inet_aton(each) for each in list(heard or ())[:HEARD_MAX]]
    count = LEAVING if heard is None else len(packed)
    return HEAD.pack(MAGIC, VERSION, cluster, socket.inet_aton(sender), count) + b"".join(packed)


def decode(frame: bytes, cluster: int) -> tuple[str, list[str] | None] | None:
    """The sender of a message, and whom it hears. None for a message of others. Pure."""
    if len(frame) < HEAD.size:
        return None
    magic, version, its, sender, count = HEAD.unpack_from(frame)
    if (magic, version, its) != (MAGIC, VERSION, cluster):
        return None
    if count == LEAVING:
        return socket.inet_ntoa(sender), None
    packed = frame[HEAD.size : HEAD.size + 4 * count]  # short frames are padded
    whole = range(0, len(packed) - len(packed) % 4, 4)
    return socket.inet_ntoa(sender), [socket.inet_ntoa(packed[at : at + 4]) for at in whole]
