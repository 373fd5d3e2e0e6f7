"""Choose the proxy for a URL from the variables ``HTTP_PROXY``, ``HTTPS_PROXY`` and ``NO_PROXY``.

``NO_PROXY`` is a list of hosts, domains with or without a leading dot, addresses, and networks in CIDR form, each with
an optional port, or ``*``. Letter case and blanks do not matter. A lower-case variable has precedence, as in curl and
Python.

Source: Go's httpproxy package, which docker and most cluster tools use.
"""

import ipaddress
import os
import re
from collections.abc import Mapping
from urllib.parse import urlsplit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from http.client import HTTPResponse
    from typing import Any
    from urllib.request import Request

_PORTS = {"http": 80, "https": 443}
_SEPARATORS = re.compile(r"[\s,;]+")


def is_loopback(registry: str) -> bool:
    """Whether ``host[:port]`` is a loopback address. It is reached by plain HTTP and never through a proxy."""
    host = _split(registry.lower())[0].rstrip(".")
    if host == "localhost" or host.endswith(".localhost"):
        return True
    address = _address(host)
    return address is not None and address.is_loopback


def proxy_of(url: str, environment: Mapping[str, str]) -> str:
    """The URL of the proxy for ``url``; empty if no proxy is needed."""
    parts = urlsplit(url)
    scheme = parts.scheme.lower()
    proxy = _variable(environment, f"{scheme}_proxy")
    if not proxy or is_loopback(parts.netloc.rpartition("@")[2]):
        return ""
    if is_exempt(parts.hostname or "", parts.port or _PORTS.get(scheme, 0), _variable(environment, "no_proxy")):
        return ""
    return proxy if "://" in proxy else f"http://{proxy}"


def open_url(request: "Request | str", timeout_s: float) -> "HTTPResponse":
    """Like ``urlopen``, but support CIDR networks in ``NO_PROXY``, and never use a proxy for loopback addresses."""
    from urllib.request import HTTPSHandler, ProxyHandler, build_opener

    from knarr.rpc.tls import default_context

    class Proxies(ProxyHandler):
        def proxy_open(self, req: "Request", proxy: str, type: str) -> "Any":
            return super().proxy_open(req, proxy, type) if proxy_of(req.full_url, os.environ) else None

    opener = build_opener(Proxies(), HTTPSHandler(context=default_context()))
    response: HTTPResponse = opener.open(request, timeout=timeout_s)
    return response


def _variable(environment: Mapping[str, str], name: str) -> str:
    return environment.get(name, environment.get(name.upper(), "")).strip()


def is_exempt(host: str, port: int, no_proxy: str) -> bool:
    """Whether ``NO_PROXY`` contains a host. An entry with a port applies to that port only."""
    host = host.lower().rstrip(".")
    address = _address(host)
    for entry in filter(None, _SEPARATORS.split(no_proxy.lower())):
        name, entry_port = _split(entry)
        if entry_port and int(entry_port) != port:
            continue
        if name == "*":
            return True
        if address is not None:
            if _network_contains(name, address):
                return True
            continue
        domain = name.removeprefix("*").strip(".")
        if domain and (host == domain or host.endswith(f".{domain}")):
            return True
    return False


def _network_contains(network: str, address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    try:
        return address in ipaddress.ip_network(network, strict=False)  # a single address counts as a network
    except ValueError:
        return False


def _address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _split(text: str) -> tuple[str, str]:
    """Host and port of ``host[:port]``, ``[v6][:port]`` or a bare IPv6 address; the port may be empty."""
    if text.startswith("["):
        host, _, port = text[1:].partition("]")
        return host, port.removeprefix(":") if port[1:].isdecimal() else ""
    host, colon, port = text.partition(":")
    return (host, port) if colon and port.isdecimal() else (text, "")
