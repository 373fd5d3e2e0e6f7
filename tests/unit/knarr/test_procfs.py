"""/proc as the kernel writes it, with names that confuse simple parsers."""

import os
import socket
import subprocess
import sys
from ipaddress import IPv4Network

import pytest

from knarr.linux import procfs

CHILD = "import sys; open('/proc/self/comm', 'wb', 0).write(b'a) Z 1\\r\\xff kB'); print(flush=True); sys.stdin.read()"


def test_a_process_may_have_any_name_and_arguments() -> None:
    command = [sys.executable, "-c", CHILD, "", os.fsdecode(b"\xff b")]
    variables = {"A": "b=c\nd"}
    with subprocess.Popen(command, env=os.environ | variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        stat = procfs.Stat(child.pid)
        assert (stat.parent, stat.has_exited) == (os.getpid(), False)
        assert (
            procfs.Stat("self").started_ticks <= stat.started_ticks <= (procfs.uptime_s()[0] + 1) * procfs.TICKS_PER_S
        )
        assert len(stat.command_line_addresses) == sum(len(os.fsencode(word)) + 1 for word in command)
        assert child.pid in procfs.pids()
        assert procfs.name(child.pid) == "a) Z 1\r\N{REPLACEMENT CHARACTER} kB"
        assert procfs.command_line(child.pid) == command
        assert procfs.environment(child.pid).items() >= variables.items()
        assert procfs.sizes(child.pid, "status")["VmRSS"] > 2**20
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert procfs.Stat(child.pid).has_exited
    with pytest.raises(FileNotFoundError):
        procfs.Stat(child.pid)


@pytest.mark.root
def test_a_mount_point_may_have_any_name(tmp_path) -> None:
    target = tmp_path / os.fsdecode(b"a - b\n\t\\040\r\xff")
    target.mkdir()
    command = ["unshare", "--mount", "sh", "-ec", 'mount -t tmpfs -o size=8k "my disk" "$0"; echo; exec cat', target]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        (mount,) = (mount for mount in procfs.mounts(child.pid) if mount.target == str(target))
    assert (mount.filesystem, mount.source, mount.option("size"), mount.is_shared) == ("tmpfs", "my disk", "8k", False)


def test_network_devices_are_counted_without_loopback() -> None:
    device = procfs.Device("  eth0:" + " ".join(map(str, range(16))))
    assert (device.rx_bytes, device.rx_packets, device.rx_errors, device.rx_dropped) == (0, 1, 2, 3)
    assert (device.tx_bytes, device.tx_packets, device.tx_errors, device.tx_dropped) == (8, 9, 10, 11)
    assert device.name == "eth0"
    assert "lo" not in [device.name for device in procfs.network_devices("self")]


@pytest.mark.parametrize(
    ("network", "gateway", "is_connected"),
    [("10.1.16.0/20", "0.0.0.0", True), ("10.2.0.0/16", "10.1.16.1", False), ("0.0.0.0/0", "0.0.0.0", False)],
)
def test_routes_are_in_host_byte_order(network: str, gateway: str, is_connected: bool) -> None:
    expected = IPv4Network(network)
    addresses = expected.network_address.packed, socket.inet_aton(gateway), expected.netmask.packed
    words = (int.from_bytes(address, sys.byteorder) for address in addresses)
    route = procfs.Route("br0 {:08X} {:08X} 0001 0 0 0 {:08X} 0 0 0".format(*words))
    assert IPv4Network((route.destination, route.prefix_length)) == expected
    assert (route.device, route.is_connected) == ("br0", is_connected)


@pytest.mark.parametrize(
    ("text", "version"),
    [("0::/a\n", 2), ("1:net_cls:/\n0::/\n", 2), ("4:cpu,memory:/\n0::/\n", 1), ("4:memory:/\n", 1)],
)
def test_the_memory_controller_decides_the_cgroup_version(text: str, version: int, monkeypatch) -> None:
    monkeypatch.setattr(procfs, "read", lambda *_: text)
    assert procfs.cgroup_version() == version
