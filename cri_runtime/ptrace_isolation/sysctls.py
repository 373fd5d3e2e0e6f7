"""Decides which sysctls a pod without namespaces may set, and what it then reads in /proc/sys.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping

HOSTNAME, DOMAINNAME = "kernel.hostname", "kernel.domainname"
_FIRST_FREE_PORT = "net.ipv4.ip_unprivileged_port_start"
_DEFAULTS = {DOMAINNAME: "(none)"}
_NETWORK_DEFAULTS = {_FIRST_FREE_PORT: "0"}
_TUNING = (
    *("net.core.", "net.unix.", "net.ipv4.tcp_", "net.ipv4.udp_", "net.ipv4.ip_local_", "net.ipv4.ping_group_range"),
    *(_FIRST_FREE_PORT, "kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."),
)
"""The prefixes of the sysctls that only adjust limits and timeouts. A container starts, but they have no effect."""


def refused(requested: Mapping[str, str]) -> list[str]:
    """Return the names of the sysctls that prevent a pod from starting."""
    return [name for name in requested if name != DOMAINNAME and not _dotted(name).startswith(_TUNING)]


def ignored(requested: Mapping[str, str]) -> list[str]:
    """Return the names of the sysctls that are accepted, but do not have the effect that they have with namespaces."""
    tuning = (name for name in sorted(requested) if _dotted(name).startswith(_TUNING))
    return [name for name in tuning if _NETWORK_DEFAULTS.get(_dotted(name)) != requested[name]]


def shown(requested: Mapping[str, str], hostname: str, has_own_network: bool) -> dict[str, str]:
    """Return the values that replace those of the host in /proc/sys, by their names with dots."""
    values = {
        _dotted(name): text if name == DOMAINNAME else "\t".join(text.split()) for name, text in requested.items()
    }
    return _DEFAULTS | (_NETWORK_DEFAULTS if has_own_network else {}) | values | {HOSTNAME: hostname}


def _dotted(name: str) -> str:
    return name.replace("/", ".")
