"""A private bridge with one network namespace per member, and the network faults between them.

Packets are dropped on arrival, by nftables in the receiver's namespace, so that each direction of each pair can be
cut independently. The test reaches the members over the bridge, and that path is never cut.
"""

import ipaddress
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType


def run(*words: str, stdin: str = "") -> str:
    """Run a program and return its output. Raises CalledProcessError, which includes its stderr."""
    return subprocess.run(words, input=stdin, check=True, capture_output=True, text=True).stdout


class Network:
    """``size`` namespaces on a bridge; removed on exit."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.bridge = f"chaos{os.getpid()}"
        self._subnet = _free_subnet()
        self._undo = ExitStack()
        self._holders: list[subprocess.Popen[bytes]] = []
        self._kilobits: dict[int, int] = {}
        """The rate of members that are slowed."""

    def __enter__(self) -> Network:
        with ExitStack() as undo:
            run("ip", "link", "add", self.bridge, "type", "bridge")
            undo.callback(run, "ip", "link", "del", self.bridge)
            run("ip", "addr", "add", f"{self._subnet[1]}/24", "dev", self.bridge)
            run("ip", "link", "set", self.bridge, "up")
            for member in range(self.size):
                self._add_namespace(member, undo)
            self._undo = undo.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._undo.close()

    def address(self, member: int) -> str:
        """The IPv4 address of a member."""
        return str(self._subnet[10 + member])

    def inside(self, member: int) -> list[str]:
        """Return the command prefix that enters the member's namespace."""
        return ["nsenter", f"--net={self._namespace(member)}"]

    def lose(self, percents: dict[tuple[int, int], int]) -> None:
        """Set the packet loss in percent, by sender and receiver. Other pairs lose no packets."""
        for receiver in range(self.size):
            rules = [
                f"ip saddr {self.address(sender)} {'' if percent == 100 else f'numgen random mod 100 < {percent} '}drop"
                for (sender, to), percent in percents.items()
                if to == receiver
            ]
            chain = "\n".join(["type filter hook input priority 0;", *rules])
            table = f"add table ip chaos\ndelete table ip chaos\ntable ip chaos {{\nchain input {{\n{chain}\n}}\n}}\n"
            run(*self.inside(receiver), "nft", "-f", "-", stdin=table)

    def slow(self, member: int, kilobits: int) -> None:
        """Limit the rate of the member's outgoing traffic with a FIFO queue, which causes delays of up to 2 s.

        0 removes the limit.
        """
        if self._kilobits.get(member, 0) == kilobits:
            return
        if self._kilobits.pop(member, 0):
            run(*self.inside(member), "tc", "qdisc", "del", "dev", "eth0", "root")
        if kilobits:
            self._kilobits[member] = kilobits
            shape = ["tbf", "rate", f"{kilobits}kbit", "burst", "4kb", "latency", "2s"]
            run(*self.inside(member), "tc", "qdisc", "add", "dev", "eth0", "root", *shape)

    def _namespace(self, member: int) -> str:
        return f"/proc/{self._holders[member].pid}/ns/net"

    def _add_namespace(self, member: int, undo: ExitStack) -> None:
        """A process holds the namespace. The first ``ip netns add`` on a host mounts over /run/netns, after which
        other programs, such as containerd, cannot remove the namespaces that they have there."""
        outside = f"{self.bridge}v{member}"
        command = ["unshare", "--net", "sh", "-c", "echo; read line"]
        holder = undo.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        undo.callback(holder.kill)
        assert holder.stdout is not None and holder.stdout.readline(), "cannot create a network namespace"
        self._holders.append(holder)
        run("ip", "link", "add", outside, "type", "veth", "peer", "name", "eth0", "netns", str(holder.pid))
        undo.callback(run, "ip", "link", "del", outside)  # now: the kernel deletes a namespace's links lazily
        run("ip", "link", "set", outside, "master", self.bridge, "up")
        for args in (
            ["link", "set", "lo", "up"],
            ["link", "set", "eth0", "up"],
            ["addr", "add", f"{self.address(member)}/24", "dev", "eth0"],
        ):
            run(*self.inside(member), "ip", *args)


def _free_subnet() -> ipaddress.IPv4Network:
    routes = Path("/proc/net/route").read_text()
    for third in range(os.getpid() % 200, 256):
        subnet = ipaddress.IPv4Network(f"10.213.{third}.0/24")
        little_endian = subnet.network_address.packed[::-1].hex().upper()
        if little_endian not in routes:
            return subnet
    raise RuntimeError("no subnet of 10.213.0.0/16 is free")
