"""Generates a pod's /etc/hosts file."""

from pathlib import Path

from knarr.control.kubelet.decisions.dns import fqdn_of
from knarr.protos.k8s import core_v1_pb2 as core

NODE_HOSTS = Path("/etc/hosts")


def hosts_text(pod: core.Pod, hostname: str, ips: tuple[str, ...], domain: str) -> str:
    """Return the contents of a pod's /etc/hosts. A hostNetwork pod gets a copy of the node's entries."""
    if pod.spec.hostNetwork:
        node_lines = NODE_HOSTS.read_text(errors="replace").splitlines() if NODE_HOSTS.exists() else []
        return _with_aliases(pod, ["# Kubernetes-managed hosts file (host network).", *node_lines])
    lines = [
        "# Kubernetes-managed hosts file.",
        "127.0.0.1\tlocalhost",
        "::1\tlocalhost ip6-localhost ip6-loopback",
        "fe00::0\tip6-localnet",
        "fe00::0\tip6-mcastprefix",
        "fe00::1\tip6-allnodes",
        "fe00::2\tip6-allrouters",
    ]
    names = "\t".join(filter(None, (fqdn_of(pod, domain), hostname)))
    return _with_aliases(pod, lines + [f"{ip}\t{names}" for ip in ips])


def _with_aliases(pod: core.Pod, lines: list[str]) -> str:
    if pod.spec.hostAliases:
        lines += ["", "# Entries added by HostAliases."]
        lines += ["\t".join([alias.ip, *alias.hostnames]) for alias in pod.spec.hostAliases]
    return "\n".join(lines) + "\n"
