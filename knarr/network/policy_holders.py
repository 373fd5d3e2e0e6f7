"""The directory in which the proxy records whose addresses the rules of NetworkPolicies contain.

The rules know pods only by address, and stay in force while the proxy is stopped. A new pod with one of these addresses
would get the access of the previous holder, so the kubelet looks each new pod's address up before it starts the pod.

Each entry is a symbolic link that is named after an address, and whose target is a pod's UID. The proxy adds an entry
before it writes the rules, and changes or removes one only afterwards. An outdated entry therefore only delays a pod.

The file ``EGRESS`` tells the runtime which pods may use the host's HTTP proxy, which the packet filter cannot enforce.
It maps the address of each pod that is isolated for egress to the ranges of TCP ports that it may reach outside.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

from knarr.network import ranges
from knarr.storage.files import replace_file

EGRESS = "egress.json"


def may_leave(directory: Path, address: str, port: int) -> bool:
    """Return whether the policies let a pod connect to this TCP port of any outside host. Raises OSError."""
    with suppress(FileNotFoundError):
        spans = json.loads((directory / EGRESS).read_bytes()).get(str(ranges.number(address)))
        return spans is None or any(first <= port <= last for first, last in spans)
    return True


def holder_of(directory: Path, address: str) -> str:
    """Return the UID of the pod to which the rules attribute an address, or "" if there is none. Raises OSError."""
    with suppress(FileNotFoundError):
        return str((directory / address).readlink())
    return ""


class Holders:
    """Writes the directory. The methods take the UID of each address in the rules, and raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._written: dict[int, str] = {}
        self._egress: Mapping[int, object] | None = None if (directory / EGRESS).exists() else {}
        for link in directory.glob("*[0-9]"):
            self._written[ranges.number(link.name)] = str(link.readlink())

    def add(self, holders: Mapping[int, str]) -> None:
        """Add the missing entries. Call this before the rules are written."""
        for address in holders.keys() - self._written.keys():
            self._write(address, holders[address])

    def replace(self, holders: Mapping[int, str]) -> None:
        """Change and remove the outdated entries. Call this after the rules have been written."""
        for address, _ in self._written.items() - holders.items():
            if address in holders:
                self._write(address, holders[address])
            else:
                (self._directory / str(IPv4Address(address))).unlink(missing_ok=True)
                del self._written[address]

    def write_egress(self, ports: Mapping[int, list[tuple[int, int]]]) -> None:
        """Replace the file ``EGRESS``."""
        if ports != self._egress:
            self._directory.mkdir(0o700, exist_ok=True)
            replace_file(self._directory / EGRESS, json.dumps(ports), 0o600, durable=False)
            self._egress = ports

    def _write(self, address: int, uid: str) -> None:
        self._directory.mkdir(0o700, exist_ok=True)
        staged = self._directory / "staged"
        staged.unlink(missing_ok=True)
        staged.symlink_to(uid)
        staged.replace(self._directory / str(IPv4Address(address)))
        self._written[address] = uid
