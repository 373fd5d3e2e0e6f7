"""The small files that a pod's containers get: hostname, hosts, resolv.conf."""

from collections.abc import Sequence
from pathlib import Path

from knarr.cri_runtime.pod.isolation import isolation
from knarr.linux import resolver
from knarr.protos.cri import runtime_pb2 as cri

LOCALHOST = (
    "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"
    "fe00::\tip6-localnet\nff00::\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n"
)


def hosts(ips: Sequence[str], hostname: str) -> str:
    """Render /etc/hosts for a pod that has its own network namespace."""
    return LOCALHOST + "".join(f"{ip}\t{hostname}\n" for ip in ips)


def resolv_conf(dns: cri.DNSConfig) -> str:
    """The text of /etc/resolv.conf, see resolv.conf(5)."""
    lines = [f"search {' '.join(dns.searches)}"] if dns.searches else []
    lines += [f"nameserver {server}" for server in dns.servers]
    lines += [f"options {' '.join(dns.options)}"] if dns.options else []
    return "".join(f"{line}\n" for line in lines)


def node_resolv_conf(host_network: bool) -> str:
    """Return the node's DNS configuration, using servers that the pod can reach. Raises OSError."""
    return resolver.read_for_host_network() if host_network else isolation().resolv_conf().text


def read(path: str) -> str:
    """Read a text file, or return an empty string if it does not exist. Raises OSError."""
    try:
        return Path(path).read_text()
    except FileNotFoundError:
        return ""
