"""Match hostnames against the patterns in the proxy's routing table.

``*.name`` matches exactly one additional label, as in an Ingress. ``**.name`` matches one or more, as in the Gateway
API. The empty pattern matches every hostname. This module is pure (it does no I/O).
"""

from collections.abc import Mapping

LABELS_MAX = 127


def patterns_of(name: str) -> list[str]:
    """The patterns that match a name, the most specific first."""
    labels = name.rsplit(".", LABELS_MAX)
    suffixes = [".".join(labels[index:]) for index in range(1, len(labels))]
    wildcards = [*(f"*.{suffix}" for suffix in suffixes[:1]), *(f"**.{suffix}" for suffix in suffixes)]
    return [*dict.fromkeys((name, *wildcards, ""))]


def most_specific[T](by_pattern: Mapping[str, T], name: str) -> T | None:
    """The value of the most specific pattern that matches a name."""
    return next((by_pattern[pattern] for pattern in patterns_of(name) if pattern in by_pattern), None)


def split_host(host: str) -> tuple[str, int]:
    """The name and the port of a Host header. The port is 0 if the header has none."""
    name, colon, port = host.rpartition(":")
    return (name, int(port or 0)) if colon and (port.isdecimal() or not port) and len(port) <= 5 else (host, 0)


def normalize(host: str) -> str:
    """Return a hostname in lowercase, without a port or a trailing dot."""
    return split_host(host)[0].lower().rstrip(".")
