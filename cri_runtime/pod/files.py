"""The small files that a pod's containers get: hostname, hosts, resolv.conf."""

import os
from collections.abc import Sequence
from pathlib import Path

from knarr.files import write_all
from knarr.linux import resolver
from protos.cri import runtime_pb2 as cri

LOCALHOST = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"


def hosts(ips: Sequence[str], hostname: str) -> str:
    """/etc/hosts of a pod with its own network."""
    return LOCALHOST + "".join(f"{ip}\t{hostname}\n" for ip in ips)


def resolv_conf(dns: cri.DNSConfig) -> str:
    """The text of /etc/resolv.conf, see resolv.conf(5)."""
    lines = [f"search {' '.join(dns.searches)}"] if dns.searches else []
    lines += [f"nameserver {server}" for server in dns.servers]
    lines += [f"options {' '.join(dns.options)}"] if dns.options else []
    return "".join(f"{line}\n" for line in lines)


def node_resolv_conf(host_network: bool) -> str:
    """The node's /etc/resolv.conf; for a pod with its own network, one whose servers it can reach. Raises OSError."""
    return resolver.read() if host_network else resolver.read_for_pods().text


def read(path: str) -> str:
    """The text of a file of the node, empty if it does not exist. Raises OSError."""
    try:
        return Path(path).read_text()
    except FileNotFoundError:
        return ""


def write(path: Path, text: str) -> None:
    """Write a small file. It takes a third of the time of ``Path.write_text``, and every start of a pod waits for six
    files. Raises OSError."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o644)
    try:
        write_all(fd, text.encode())
    finally:
        os.close(fd)
