"""Read, change and watch the packet filter of this thread's network namespace."""

import asyncio
import errno
import fcntl
import logging
import shutil
import socket
import struct
import subprocess
from collections.abc import Awaitable, Callable, Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from knarr.concurrency.clock import until_tick
from knarr.concurrency.readers import watch_again
from knarr.linux import nft, procfs
from knarr.linux.constants import AF_NETLINK
from knarr.linux.firewall import legacy, ruleset
from knarr.linux.firewall.marks import accept
from knarr.linux.firewall.packets import Packet
from knarr.linux.firewall.plan import (
    COMMENT_PREFIX,
    FIREWALLD,
    TABLE_PREFIX,
    Delete,
    Distrust,
    Insert,
    Obstacle,
    Step,
    Trust,
    filters,
    obstacles,
    plan,
    withdraw,
)
from knarr.linux.firewall.retries import RetriedCall
from knarr.linux.firewall.ruleset import Table
from knarr.linux.netlink import (
    NETLINK_NETFILTER,
    RECEIVE_BYTES,
    Message,
    Netlink,
    NetlinkError,
    Request,
    parse_attrs,
    split,
    text,
)

log = logging.getLogger(__name__)

NFNLGRP_NFTABLES = 1 << 6
LEGACY_TABLES = Path("/proc/thread-self/net/ip_tables_names")
STRUCTURE = frozenset({nft.NEWTABLE, nft.DELTABLE, nft.NEWCHAIN, nft.DELCHAIN, nft.NEWRULE, nft.DELRULE})
"""The netlink message types for changes to tables, chains and rules. The frequent changes to sets are ignored."""
DEVICES = Path("/proc/sys/net/ipv4/conf")
COMMAND_TIMEOUT_S = 20.0
DEBOUNCE_S = 0.05
"""The delay between a change notification and rereading the rules, since a firewall reload makes many changes."""
RECHECK_S, RECHECK_LEGACY_S = 60.0, 5.0
"""How often to poll the firewall rules. iptables-legacy is polled more often because it sends no notifications."""
SIOCGIFMTU, DEFAULT_MTU = 0x8921, 1500
TUNNEL_BYTES = 80
"""The maximum overhead that a tunnel between nodes adds to a pod's packet: WireGuard over IPv6."""


class Firewall:
    """Adds rules to other programs' firewalls so that cluster traffic can pass. Its methods block.

    ``owner`` identifies these rules in their comments. ``kernel`` is a netfilter socket that the caller keeps open,
    because closing one takes the kernel about 10 ms.
    """

    def __init__(self, owner: str, kernel: Netlink) -> None:
        self._owner = owner
        self._kernel = kernel
        self._logged: list[Obstacle] = []
        self._trust_requests: dict[Trust, RetriedCall] = {}
        self.tables: list[Table] = []
        """The other programs' tables, as they were after the last call to :meth:`open`."""

    def open(self, packets: Sequence[Packet], known: list[Table] | None = None) -> list[Obstacle]:
        """Add the rules that let ``packets`` pass, and return the obstacles that remain. New obstacles are logged.

        To save a read, pass another instance's fresh :attr:`tables` as ``known``. They are reread before any change.
        Raises NetlinkError if the rules cannot be read.
        """
        tables = read(self._kernel) if known is None or plan(known, packets, self._owner) else known
        steps = plan(tables, packets, self._owner)
        apply(self._kernel, [step for step in steps if not isinstance(step, Trust)])
        self._request_trust({step for step in steps if isinstance(step, Trust)})
        if steps:
            tables = read(self._kernel)
        remaining = obstacles(tables, packets)
        for obstacle in remaining:
            if obstacle not in self._logged:
                log.warning("a firewall drops cluster traffic", extra={"cause": str(obstacle)})
        self._logged = remaining
        self.tables = tables
        return remaining

    def close(self, bridge: str = "") -> None:
        """Delete all firewall rules that were added for this owner. Raises NetlinkError.

        If ``bridge`` is given, also remove it from firewalld's trusted zone, even if another process added it there.
        """
        self._request_trust(set())
        tables = read(self._kernel)
        steps: list[Step] = [*withdraw(tables, self._owner)]
        if bridge and any(table.is_owned and table.name == FIREWALLD for table in tables):
            steps.append(Distrust(bridge))
        apply(self._kernel, steps)

    def _request_trust(self, needed: set[Trust]) -> None:
        """Start any new firewalld requests in ``needed``, and cancel the requests that are no longer needed."""
        for step in self._trust_requests.keys() - needed:
            self._trust_requests.pop(step).cancel()
        for step in needed - self._trust_requests.keys():
            self._trust_requests[step] = RetriedCall(partial(_ask_firewalld, step))
            self._trust_requests[step].start()


def find_obstacles(packets: Sequence[Packet]) -> list[Obstacle]:
    """Return the firewall chains that currently drop ``packets``. Raises NetlinkError if the rules cannot be read."""
    with Netlink(NETLINK_NETFILTER) as kernel:
        return obstacles(read(kernel), packets)


def uplink() -> str:
    """Return the device of the default route, or an empty string if there is none."""
    return next((route.device for route in procfs.routes() if route.destination == 0), "")


def uplink_mtu() -> int:
    """Return the MTU of the default route's device, or 1500 if there is no default route."""
    return mtu_of(uplink()) or DEFAULT_MTU


def mtu_of(device: str) -> int:
    """Return the MTU of a device, or 0 if it does not exist."""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        response = fcntl.ioctl(sock, SIOCGIFMTU, struct.pack("16s24x", device.encode()))
        return int(struct.unpack_from("i", response, 16)[0])
    return 0


def pod_bridges() -> list[str]:
    """Return the names of this node's pod bridges, or ``[""]`` if there are none.

    They are recognized by the sysctl ``route_localnet``, which knarr sets so that the node's localhost can reach pods.
    """
    bridges = []
    for path in DEVICES.glob("*/route_localnet"):
        with suppress(OSError):  # a pod's device may disappear at any time
            if path.read_text().strip() == "1" and path.parent.name not in ("all", "default"):
                bridges.append(path.parent.name)
    return bridges or [""]


# --- reading ---------------------------------------------------------------------------------------------------------


def read(kernel: Netlink) -> list[Table]:
    """Return other programs' tables that contain filter chains, with all their rules. Raises NetlinkError."""
    foreign = ruleset.tables(filter(_is_foreign, kernel.request(nft.dump(nft.GETTABLE))))
    # Each network adds a dozen chains. The kernel cannot list those of one table, only those of one family.
    dumps = (kernel.request(nft.dump(nft.GETCHAIN, family)) for family in {table.family for table in foreign})
    chains = ruleset.chains(message for dump in dumps for message in dump if _is_foreign(message))
    bare = [replace(table, chains=chains.get(table.key, {})) for table in foreign]
    return [*(_with_rules(kernel, table) for table in bare if any(filters([table]))), *_read_legacy()]


def _is_foreign(message: Message) -> bool:
    """Return whether a netlink message concerns a table that does not belong to knarr."""
    # The table name is the first attribute. It follows the 4-byte netfilter header and its own 4-byte header.
    return not message.payload.startswith(TABLE_PREFIX.encode(), 8)


def _with_rules(kernel: Netlink, table: Table) -> Table:
    rules = ruleset.rules(kernel.request(nft.dump(nft.GETRULE, table.family, table.name)))
    chains = {name: replace(chain, rules=tuple(rules.get(name, ()))) for name, chain in table.chains.items()}
    return replace(table, chains=chains)


def has_legacy() -> bool:
    """Whether iptables-legacy has a filter table here. Running the tool to find out would create the table."""
    with suppress(OSError):
        return "filter" in LEGACY_TABLES.read_text().split()
    return False


def _read_legacy() -> list[Table]:
    return [legacy.parse(_run([_legacy_command(""), "-w", "-S"]) or "")] if has_legacy() else []


def _legacy_command(suffix: str) -> str:
    """Return the path of iptables-legacy, or of an ``iptables`` that is not the nftables variant."""
    plain = shutil.which(f"iptables{suffix}") or ""
    return shutil.which(f"iptables-legacy{suffix}") or ("" if "nft" in Path(plain).resolve().name else plain)


def _run(argv: Sequence[str], stdin: str = "") -> str | None:
    """Run a tool and return its output. If the tool fails or does not exist, log a warning and return None."""
    try:
        proc = subprocess.run(
            argv,
            input=stdin,
            capture_output=True,
            encoding="utf-8",
            errors="replace",  # a comment may have any encoding
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as err:
        log.warning("cannot run a firewall command", extra={"command": " ".join(argv), "cause": str(err)})
        return None
    if proc.returncode:
        log.warning("firewall command failed", extra={"command": " ".join(argv), "cause": proc.stderr.strip()[-500:]})
        return None
    return proc.stdout


# --- changing --------------------------------------------------------------------------------------------------------


def apply(kernel: Netlink, steps: Iterable[Step]) -> None:
    """Apply firewall changes in one transaction per table. Failures are logged instead of raised."""
    by_table: dict[tuple[int, str, bool], list[Insert | Delete]] = {}
    for step in steps:
        if isinstance(step, Trust | Distrust):
            _ask_firewalld(step)
        else:
            by_table.setdefault((*step.table.key, step.table.is_legacy), []).append(step)
    for (_, _, is_legacy), table_steps in by_table.items():
        if is_legacy:
            _run([_legacy_command("-restore"), "-w", "--noflush"], legacy.restore(table_steps))
            continue
        try:
            kernel.request(*nft.transaction(map(_request, table_steps)))
        except NetlinkError as err:  # the rules just changed (a notification follows), or a kernel module is missing
            log.warning("cannot update firewall rules", extra={"cause": f"cannot {err.filename}: {err.strerror}"})


def _ask_firewalld(step: Trust | Distrust) -> bool:
    """Add a bridge to firewalld's trusted zone or remove it from there, and return whether that succeeded."""
    verb = "change" if isinstance(step, Trust) else "remove"
    return _run(["firewall-cmd", "--quiet", "--zone=trusted", f"--{verb}-interface={step.device}"]) is not None


def _request(step: Insert | Delete) -> Request:
    table = step.table
    if isinstance(step, Delete):
        return nft.delete_rule(table.family, table.name, step.chain, step.handle)
    expressions, userdata = accept(step.comment, table.is_xtables)
    return nft.insert_rule(table.family, table.name, step.chain, expressions, userdata, step.before)


# --- watching for changes --------------------------------------------------------------------------------------------


async def follow(own: Container[str], check: Callable[[], Awaitable[object]]) -> None:
    """Call ``check`` now, periodically, and whenever another program changes its rules or deletes a table in ``own``.

    This runs until it is canceled. If ``check`` raises OSError, the error is logged and the loop continues.
    """
    changed = asyncio.Event()
    changed.set()
    with _open_monitor_socket() as sock:
        loop = asyncio.get_running_loop()

        def read_notifications() -> None:
            if _drain_notifications(sock, own):  # which is also true after ENOBUFS
                changed.set()
                watch_again(sock, read_notifications)

        loop.add_reader(sock, read_notifications)
        checked_at = loop.time()
        try:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(until_tick(RECHECK_LEGACY_S)):
                        await changed.wait()
                        await asyncio.sleep(DEBOUNCE_S)
                if not (changed.is_set() or has_legacy() or loop.time() - checked_at > RECHECK_S):
                    continue
                checked_at = loop.time()
                changed.clear()
                try:
                    await check()
                except OSError as err:
                    log.warning("cannot check the firewalls", extra={"cause": str(err)})
        finally:
            loop.remove_reader(sock)


def _open_monitor_socket() -> socket.socket:
    kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
    sock = socket.socket(AF_NETLINK, kind, NETLINK_NETFILTER)
    sock.bind((0, NFNLGRP_NFTABLES))
    return sock


def _drain_notifications(sock: socket.socket, own: Container[str]) -> bool:
    """Read the pending notifications, and return whether any of them matters."""
    changed = False
    while True:
        try:
            data = sock.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return changed
        except OSError as err:  # ENOBUFS: the socket's buffer overflowed, and notifications are lost
            changed = changed or err.errno == errno.ENOBUFS
            continue
        changed = changed or any(is_relevant(message, own) for _, message in split(data))


def is_relevant(message: Message, own: Container[str]) -> bool:
    """Return whether the nftables change in this notification could block cluster traffic."""
    kind = message.kind & 0xFF
    if message.kind >> 8 != nft.SUBSYSTEM or kind not in STRUCTURE:
        return False
    if kind == nft.NEWRULE and COMMENT_PREFIX.encode() in message.payload:  # our rules in foreign chains only accept
        return False
    if kind == nft.DELTABLE and not _is_foreign(message):
        return text(parse_attrs(message.payload[4:])[1]) in own
    return _is_foreign(message)
