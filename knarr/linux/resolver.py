"""The node's resolver configuration, for processes of the node and for pods.

A pod with its own network cannot reach a server on the node's loopback, such as systemd-resolved at 127.0.0.53 or
dnsmasq at 127.0.0.1: inside the pod, that address is the pod itself. Such local resolvers write their upstream servers
to a file, and pods use the servers from that file instead. Kubelet, runtime, builds and ``ctl container`` all get their
configuration here. The cluster DNS runs on the node itself, so it uses the node's own servers like any other process.

Source: resolv.conf(5), systemd-resolved.service(8), NetworkManager.conf(5) ``dns``.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

NODE = Path("/etc/resolv.conf")
UPSTREAM_FILES = (
    Path("/run/systemd/resolve/resolv.conf"),
    Path("/run/NetworkManager/no-stub-resolv.conf"),
    Path("/run/dnsmasq/resolv.conf"),
)
"""Files that list the upstream servers of a local resolver: systemd-resolved, NetworkManager, and dnsmasq on Debian."""

LOCAL_OPTIONS = frozenset({"trust-ad"})
"""The resolv.conf options that are safe only with a name server on the same host."""


@dataclass(frozen=True)
class PodResolvConf:
    """The contents of a resolv.conf for pods. If it lists no usable name server, ``missing`` explains why."""

    text: str
    missing: str = ""


def values(text: str, keyword: str) -> list[list[str]]:
    """Return the values on each line of a resolv.conf that begins with ``keyword``."""
    return [words[1:] for line in text.splitlines() if len(words := line.split()) > 1 and words[0] == keyword]


def servers(text: str) -> list[str]:
    """The name servers of a resolv.conf, in order, with their IPv6 scopes."""
    return [value[0] for value in values(text, "nameserver")]


def searches(text: str) -> list[str]:
    """The search domains: those of the last ``search`` or ``domain`` line, without their final dots.

    The root domain is omitted, as in Kubernetes. systemd-resolved writes ``search .`` on a host without search domains,
    and with that entry some versions of musl cannot resolve full names (kubernetes/kubernetes#112135).
    """
    lines = [line.split()[1:] for line in text.splitlines() if _is_search_line(line)]
    domains = [domain.removesuffix(".") for domain in lines[-1]] if lines else []
    return [domain for domain in domains if domain]


def _is_search_line(line: str) -> bool:
    words = line.split()
    return len(words) > 1 and words[0] in ("search", "domain")


def without_root_domain(text: str) -> str:
    """Remove the search domain ``.`` from a resolv.conf, because it breaks lookups with some versions of musl."""
    lines = text.splitlines()
    if not any(_is_search_line(line) and "." in line.split() for line in lines):
        return text
    kept = [line for line in lines if not _is_search_line(line)]  # an earlier line would apply otherwise
    if domains := searches(text):
        kept.append(f"search {' '.join(domains)}")
    return "".join(f"{line}\n" for line in kept)


def options(text: str) -> list[str]:
    """Return the values from all ``options`` lines of a resolv.conf."""
    return [option for value in values(text, "options") for option in value]


def is_local(server: str) -> bool:
    """Return whether ``server`` is a loopback or unspecified address, which in a pod would refer to the pod itself."""
    try:
        address = ip_address(server)
    except ValueError:
        return False
    return address.is_loopback or address.is_unspecified


def for_pods(node: str, behind: Iterable[str], is_unreachable: Callable[[str], bool] = is_local) -> PodResolvConf:
    """Build the resolv.conf for pods that have their own network namespace.

    Args:
        node: the contents of the node's resolv.conf.
        behind: the upstream configurations of the node's local resolvers, in order of preference. They are used only if
        pods cannot reach any server in ``node``.
        is_unreachable: tells whether pods cannot reach a server.
    """
    node = without_root_domain(node)
    node_servers = servers(node)
    if any(not is_unreachable(server) for server in node_servers):
        return PodResolvConf(_without_servers(node, is_unreachable))
    for text in map(without_root_domain, behind):
        if any(not is_unreachable(server) for server in servers(text)):
            return PodResolvConf(_without_servers(text, is_unreachable) + _missing_lines(node, text))
    problem = (
        f"lists only {', '.join(node_servers)}, which containers cannot reach"
        if node_servers
        else "lists no name server"
    )
    missing = (
        f"cannot resolve names: the node's resolv.conf {problem}; add a reachable server with 'nameserver ADDRESS'"
    )
    return PodResolvConf(f"# {missing}\n{_without_servers(node, is_unreachable)}", missing)


def _without_servers(text: str, is_unreachable: Callable[[str], bool]) -> str:
    lines = text.splitlines()
    return "".join(f"{line}\n" for line in lines if not any(map(is_unreachable, servers(line))))


def _missing_lines(node: str, text: str) -> str:
    """Return the lines for the search domains and options that ``node`` has and ``text`` lacks."""
    known = {option.partition(":")[0] for option in options(text)} | LOCAL_OPTIONS
    extra_options = [option for option in options(node) if option.partition(":")[0] not in known]
    domains = [] if searches(text) else searches(node)
    lines = [("search", domains), ("options", extra_options)]
    return "".join(f"{keyword} {' '.join(words)}\n" for keyword, words in lines if words)


def read(path: Path = NODE) -> str:
    """Read the node's resolv.conf, or return an empty string if it does not exist. Raises OSError."""
    try:
        return path.read_text(encoding="utf-8-sig", errors="replace")
    except FileNotFoundError:
        return ""


def read_for_host_network(path: Path = NODE) -> str:
    """Return the current configuration for containers in the node's network. Raises OSError."""
    return without_root_domain(read(path))


def read_for_pods(path: Path = NODE, is_unreachable: Callable[[str], bool] = is_local) -> PodResolvConf:
    """Return the current configuration for pods with their own network. Raises OSError."""
    return for_pods(read(path), map(read, UPSTREAM_FILES), is_unreachable)
