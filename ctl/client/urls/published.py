"""Naming conventions for the Kubernetes Services that publish a Compose service's ports."""

from collections.abc import Mapping

PUBLIC_SUFFIX, LOCAL_SUFFIX = "-published", "-local"
"""The Service name suffixes for ports published on all host addresses and on a single address, respectively."""


def is_public(port: Mapping[str, object]) -> bool:
    """Whether a port is published on all addresses of the host."""
    return port.get("host_ip", "") in ("", "0.0.0.0", "::")


def service_name(workload: str, for_public: bool) -> str:
    """Return the name of the Service for a workload's public ports, or for its ports bound to a single address."""
    return workload[:50].rstrip("-") + (PUBLIC_SUFFIX if for_public else LOCAL_SUFFIX)


def service_port_name(protocol: str, number: int) -> str:
    """The name of a published port in its Service."""
    return f"{protocol.lower()}-{number}"
