"""Enables IP forwarding for pods without turning the host into a router.

Forwarding is a shared setting, and the kernel does not track which programs need it. Docker, libvirt and VPN servers
turn on the global sysctl if they find it off. So knarr enables forwarding in a way that leaves one sysctl off, and
notices when another program sets it:

- For IPv4, knarr sets ``forwarding`` on each device, including new ones, and leaves ``net.ipv4.ip_forward`` off.
- For IPv6, knarr sets ``all.forwarding``, keeps the devices in host mode, and leaves ``default.forwarding`` off.

An nftables table, the *guard*, drops forwarded packets that neither come from nor go to a pod. All runtimes in the
network namespace share it under a lock. Its rule comments record the previous settings, so that they can be restored.
There are three states:

- *Off*: there is no guard and no forwarding. The first pod network creates the guard and then enables forwarding.
- *Managed by knarr*: the guard exists. The last pod network disables forwarding and then deletes the guard. If another
  program sets the sysctl that knarr left off, knarr deletes the guard and leaves forwarding on.
- *Managed by another program*: forwarding is on without a guard. knarr changes nothing until it is turned off.

The CNI plugins of an external runtime set ``ip_forward`` themselves, as earlier releases did. In this *host-wide* mode,
no sysctl is left to watch. So knarr assumes that any bridge that appears later belongs to a program that needs
forwarding. That bridge's packets pass the guard, and forwarding stays on after knarr stops.
"""

import asyncio
import errno
import fcntl
import os
import re
import socket
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple, Self

from knarr.linux import locks, nft
from knarr.linux.bridges import list_bridges
from knarr.linux.constants import AF_NETLINK
from knarr.linux.firewall import marks, ruleset
from knarr.linux.firewall.kernel import pod_bridges
from knarr.linux.firewall.plan import TABLE_PREFIX
from knarr.linux.netlink import NETLINK_ROUTE, RECEIVE_BYTES, Netlink, Request, parse_attrs, split
from knarr.linux.paths import Held


class Family(NamedTuple):
    """An IP version, with the name of its nftables guard table and the directory of its per-device sysctls."""

    table: str
    devices: Path

    def is_set(self, device: str) -> bool:
        """Whether ``forwarding`` is set for a device, or for ``all`` or ``default``."""
        return _read(f"{self.devices}/{device}/forwarding") == "1"

    def set(self, device: str, is_on: bool) -> None:
        """Set the ``forwarding`` sysctl of a device. Raises OSError."""
        _write(self.devices / device / "forwarding", str(int(is_on)))

    def names(self) -> list[str]:
        """Return ``default``, followed by the names of all network devices."""
        return ["default", *(name for name in os.listdir(self.devices) if name not in ("all", "default"))]


IPV4 = Family("knarr_turned_on_forwarding", Path("/proc/sys/net/ipv4/conf"))
IPV6 = Family("knarr_turned_on_ipv6_forwarding", Path("/proc/sys/net/ipv6/conf"))
IPV6_ADDRESSES = Path("/proc/thread-self/net/if_inet6")

EXTERNAL_PREFIX = f"{TABLE_PREFIX}external_"
"""The name prefix of the empty nftables tables that record which clusters use an external container runtime."""
EXTERNAL_DEVICES = ("veth*", "cni*", "cali*", "lxc*", "cilium*")
"""Name patterns for the network devices that common CNI plugins create for pods."""
POD_DEVICE = re.compile(r"veth[0-9a-f]{11}")
"""Matches the veth devices of knarr's pods. They are bridge ports, so they need no forwarding setting."""
CHAIN = "guard"
SAME_DEVICE = "same_device"
ALLOWED = "allowed_devices"
HOST_WIDE = "host-wide"
FORWARDED_BEFORE = "forwarded before: "
BRIDGE_BEFORE = "bridge before: "
NETCONF_GROUPS = 1 << 23 | 1 << 24
"""The netlink multicast groups that report changes to IPv4 and IPv6 device settings (RTNLGRP_IPV*_NETCONF)."""


@dataclass(frozen=True)
class Record:
    """The host's network settings before knarr enabled forwarding."""

    is_host_wide: bool
    forwarded: frozenset[str] = frozenset()
    """The devices that already had forwarding enabled. knarr leaves it on, and does not filter their IPv4 traffic."""
    bridges: frozenset[str] = frozenset()
    """The bridges that existed before knarr enabled forwarding, and so do not depend on it."""


class Users(NamedTuple):
    """The knarr network devices that need forwarding, and whether a cluster on an external runtime needs it too."""

    devices: list[str]
    has_external: bool


class Forwarding:
    """Keeps forwarding enabled. Its methods block, and raise OSError. ``tables`` is a netfilter socket."""

    def __init__(self, family: Family, tables: Netlink) -> None:
        self._family = family
        self._tables = tables
        self._record: Record | None = None  # outlives a flush of the packet filter

    def keep(self) -> bool:
        """Ensure that forwarding is enabled for knarr's bridges. Return True if it had to be turned on."""
        family = self._family
        tables = self._tables
        with _lock():
            comments = _read_guard(family, tables)
            record = self._record if comments is None else _parse_record(comments)
            if family.is_set("all") and (record is None or _is_taken_over(family, record)):
                self._record = None
                if comments is not None:
                    _delete_table(tables, family.table)
                return False
            users = _find_users(tables)
            record = record or _observe(family, users)
            if users.has_external and family is IPV4:
                record = replace(record, is_host_wide=True)
            self._record = record
            # first, so that a crash cannot leave forwarding unguarded
            _write_guard(family, tables, record, users, comments)
            if family is IPV6:
                return _enable_ipv6()
            return _enable_host_wide() if record.is_host_wide else _enable_devices()

    def keep_external(self, cluster: str) -> None:
        """Record that ``cluster`` runs pods on an external runtime, and enable forwarding for them."""
        if not self._tables.request(nft.get_table(EXTERNAL_PREFIX + cluster)):
            self._tables.request(*nft.transaction([nft.add_table(EXTERNAL_PREFIX + cluster)]))
        self.keep()


def release(tables: Netlink, external: str = "") -> None:
    """Stop forwarding for deleted bridges, and restore the host's settings if nothing else needs forwarding.

    ``external`` is the name of a cluster on an external runtime that no longer needs it. Raises OSError.
    """
    with _lock():
        if external:
            _delete_table(tables, EXTERNAL_PREFIX + external)
        users = _find_users(tables)
        for family in (IPV4, IPV6):
            if (comments := _read_guard(family, tables)) is None:
                continue
            record = _parse_record(comments)
            if (users.devices or users.has_external) if family is IPV4 else _has_ipv6_address(users.devices):
                _write_guard(family, tables, record, users, comments)
                continue
            if not (family.is_set("all") and (_is_taken_over(family, record) or _later_bridges(record, users))):
                family.set("all", False)
                for name in family.names():
                    if family.is_set(name) != (name in record.forwarded):
                        family.set(name, name in record.forwarded)
            _delete_table(tables, family.table)


@contextmanager
def _lock() -> Iterator[None]:
    """Lock the forwarding settings, so that an exiting runtime cannot disable them while another one is starting."""
    with locks.open_lock(locks.FORWARDING) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _find_users(tables: Netlink) -> Users:
    names = [table.name for table in ruleset.tables(tables.request(nft.dump(nft.GETTABLE, nft.NFPROTO_INET)))]
    bridges = sorted(name.removeprefix(TABLE_PREFIX) for name in names if name.startswith(TABLE_PREFIX))
    devices = (device for bridge in bridges for device in (bridge, f"{bridge}h"))  # and the link to its host network
    has_external = any(name.startswith(EXTERNAL_PREFIX) for name in names)
    existing = {*IPV4.names()}
    return Users([device for device in devices if device in existing], has_external)


def _has_ipv6_address(devices: list[str]) -> bool:
    addresses = map(str.split, IPV6_ADDRESSES.read_text(errors="replace").splitlines())
    return any(device in devices and not int(scope, 16) for _, _, _, scope, _, device in addresses)


def _is_taken_over(family: Family, record: Record) -> bool:
    return not record.is_host_wide and family.is_set("all" if family is IPV4 else "default")


def _later_bridges(record: Record, users: Users) -> list[str]:
    return sorted(list_bridges().keys() - record.bridges - {*users.devices}) if record.is_host_wide else []


def _observe(family: Family, users: Users) -> Record:
    # A runtime that was killed leaves its settings, and a flush of the packet filter then deletes their record.
    is_orphaned = family is IPV4 and any(pod_bridges())
    forwarded = () if is_orphaned else filter(family.is_set, family.names())
    return Record(False, frozenset(forwarded) - {*users.devices}, frozenset(list_bridges()) - {*users.devices})


# --- the sysctls -----------------------------------------------------------------------------------------------------


def _read(sysctl: Path | str) -> str:
    # Pods and their devices can disappear at any time. This runs for each device, so it avoids Python's file objects.
    with suppress(FileNotFoundError), Held(os.open(sysctl, os.O_RDONLY)) as fd:
        return os.read(fd, 64).decode().strip()
    return ""


def _write(sysctl: Path, value: str) -> None:
    with suppress(FileNotFoundError):
        sysctl.write_text(value)


def _enable_devices() -> bool:
    """Enable IPv4 forwarding on each device, and return whether it was off.

    The ``default`` setting stays off, because new network namespaces would inherit it and forward unexpectedly.
    """
    was_off = not IPV4.is_set("lo")
    for name in IPV4.names()[1:]:
        if not POD_DEVICE.fullmatch(name) and not IPV4.is_set(name):
            IPV4.set(name, True)
    return was_off


def _enable_host_wide() -> bool:
    if was_off := not IPV4.is_set("all"):
        IPV4.set("all", True)
    return was_off


def _enable_ipv6() -> bool:
    """Enable IPv6 forwarding without disconnecting the host, and return whether it was off.

    Setting ``all.forwarding`` puts every device in router mode, and deletes default routes learned from router
    advertisements unless ``accept_ra`` is 2. This function reverts the first effect and prevents the second.
    """
    if IPV6.is_set("all"):
        return False
    hosts = [name for name in IPV6.names() if name == "default" or not IPV6.is_set(name)]
    accepting = [path for name in hosts[1:] if _read(path := IPV6.devices / name / "accept_ra") == "1"]
    for sysctl in accepting:
        _write(sysctl, "2")
    IPV6.set("all", True)
    for name in hosts:
        IPV6.set(name, False)
    for sysctl in accepting:
        _write(sysctl, "1")
    return True


# --- the guard -------------------------------------------------------------------------------------------------------


def _read_guard(family: Family, tables: Netlink) -> list[str] | None:
    """Return the rule comments in knarr's forwarding guard table, or None if the table does not exist."""
    if not tables.request(nft.get_table(family.table)):
        return None
    rules = ruleset.rules(tables.request(nft.dump(nft.GETRULE, nft.NFPROTO_INET, family.table)))
    return [rule.comment for rule in rules.get(CHAIN, ())]


def _parse_record(comments: list[str]) -> Record:
    forwarded, bridges = (
        frozenset(comment.removeprefix(prefix) for comment in comments if comment.startswith(prefix))
        for prefix in (FORWARDED_BEFORE, BRIDGE_BEFORE)
    )
    return Record(HOST_WIDE in comments or not comments, forwarded, bridges)


def _write_guard(family: Family, tables: Netlink, record: Record, users: Users, comments: list[str] | None) -> None:
    """Update the guard. The devices are in a set, so that a new network changes only one entry and no rule."""
    allowed = {*map(nft.device_name, (*users.devices, *_later_bridges(record, users)))}
    rules = _guard_rules(family, record, EXTERNAL_DEVICES if users.has_external else ())
    present: set[bytes] = set()
    if list(rules) == comments:
        present = {name for name, _ in nft.parse_values(tables.request(nft.dump_elements(family.table, ALLOWED)))}
        changes = nft.delete_values(family.table, ALLOWED, present - allowed)
    else:
        changes = _replace_table(family.table, rules)
    changes += nft.add_values(family.table, ALLOWED, dict.fromkeys(allowed - present, b""))
    if changes:
        tables.request(*nft.transaction(changes))


def _guard_rules(family: Family, record: Record, patterns: Sequence[str]) -> dict[str, list[bytes]]:
    """Build the rules that forward only for the devices in the set ALLOWED or in ``patterns``, keyed by comment."""
    accept = nft.verdict(nft.ACCEPT)
    is_allowed = nft.match_element(ALLOWED, 2, nft.R0)
    # br_netfilter shows the frames within a bridge to this hook. nftables compares two values only by way of a set.
    within_bridge = [
        *nft.match_device_kind("in", "bridge"),
        nft.load_device("in", nft.R0),
        nft.load_device("in", nft.R1),
        nft.update_set(SAME_DEVICE, 1, nft.R0, 60),
        nft.load_device("out", nft.R1),
        nft.match_element(SAME_DEVICE, 1, nft.R0),
    ]
    return {
        "the other IP version": [*nft.match_ipv4(equal=family is not IPV4), accept],
        "from an allowed device": [nft.load_device_name("in", nft.R0), is_allowed, accept],
        "to an allowed device": [nft.load_device_name("out", nft.R0), is_allowed, accept],
        **{
            f"{word} {pattern}": [*nft.match_device(direction, pattern), accept]
            for pattern in patterns
            for word, direction in (("from", "in"), ("to", "out"))
        },
        **{  # for IPv6, the setting of a device alone has forwarded nothing
            FORWARDED_BEFORE + name: [*nft.match_device("in", name), accept if family is IPV4 else nft.counter()]
            for name in sorted(record.forwarded)
        },
        "within a bridge": [*within_bridge, accept],
        "knarr does not make this host a router": [nft.counter(), nft.verdict(nft.DROP)],
        **{BRIDGE_BEFORE + name: [nft.counter()] for name in sorted(record.bridges)},
        **({HOST_WIDE: [nft.counter()]} if record.is_host_wide else {}),
    }


def _replace_table(table: str, rules: Mapping[str, list[bytes]]) -> list[Request]:
    return [
        nft.add_table(table),
        nft.delete_table(table),
        nft.add_table(table),
        nft.add_dynamic_set(table, SAME_DEVICE, 1, (nft.TYPE_DEVICE, nft.TYPE_DEVICE), 4096),
        nft.add_device_set(table, ALLOWED, 2),
        nft.add_base_chain(table, CHAIN, "filter", nft.FORWARD, marks.BEFORE - 20),
        *(
            nft.insert_rule(nft.NFPROTO_INET, table, CHAIN, rule, nft.comment(comment))
            for comment, rule in rules.items()
        ),
    ]


def _delete_table(tables: Netlink, name: str) -> None:
    tables.request(*nft.transaction([nft.delete_table(name, frozenset({errno.ENOENT}))]))


# --- watching for changes --------------------------------------------------------------------------------------------


class Monitor:
    """Watches for new network devices, which need forwarding, and for sysctl changes made by other programs."""

    def __enter__(self) -> Self:
        self._socket = socket.socket(AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, NETLINK_ROUTE)
        self._socket.bind((0, NETCONF_GROUPS))
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    async def wait(self, timeout_s: float) -> bool:
        """Return True after a change, or False after ``timeout_s``."""
        if timeout_s <= 0:
            return False
        try:
            async with asyncio.timeout(timeout_s):
                while not _is_relevant(await asyncio.get_running_loop().sock_recv(self._socket, RECEIVE_BYTES)):
                    pass
            while True:  # one check covers the changes that are already queued
                self._socket.recv(RECEIVE_BYTES)
        except TimeoutError:
            return False
        except OSError:  # the queue is empty, or it has overflowed
            return True


def _is_relevant(datagram: bytes) -> bool:
    for _, message in split(datagram):
        (index,) = struct.unpack("=i", parse_attrs(message.payload[4:]).get(1, bytes(4)))
        with suppress(OSError):  # the device is gone
            if index < 0 or not POD_DEVICE.fullmatch(socket.if_indextoname(index)):  # negative: all, default
                return True
    return False
