"""Choose the proxy for a URL from the variables ``HTTP_PROXY``, ``HTTPS_PROXY`` and ``NO_PROXY``.

``NO_PROXY`` is a list of hosts, domains with or without a leading dot, addresses, and networks in CIDR form, each with
an optional port, or ``*``. Letter case and blanks do not matter. A lower-case variable has precedence, as in curl and
Python.

Source: Go's httpproxy package, which docker and most cluster tools use.
"""

import base64
import ipaddress
import os
import re
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit
lazy from urllib.error import HTTPError, URLError
lazy from urllib.request import BaseHandler, HTTPSHandler, ProxyHandler, Request, build_opener

lazy from knarr.formats.redaction import redact
lazy from knarr.processes import proxy_variables
lazy from knarr.rpc.tls import default_context

TYPE_CHECKING = False
if TYPE_CHECKING:
    from http.client import HTTPResponse

_PORTS = {"http": 80, "https": 443}
_SEPARATORS = re.compile(r"[\s,;]+")
_LOGIN = re.compile(r"(?P<scheme>[\w+.-]+://)(?P<login>[^/?#]*|[^/?#:\[]*:(?!\d*[/?#])[^@]*)@(?![^/?#]*@)")


class UrlLogin(NamedTuple):
    """The username and password from a URL. They are kept separately so that errors can safely quote the URL."""

    username: str
    password: str

    def __repr__(self) -> str:
        return "UrlLogin(...)"

    @property
    def basic(self) -> str:
        """The value of an Authorization or Proxy-Authorization header."""
        return "Basic " + base64.b64encode(":".join(self).encode(errors="surrogateescape")).decode()

    @property
    def secrets(self) -> tuple[str, str]:
        """The strings to redact from messages. If there is no password, the username is treated as a secret token."""
        return self.password or self.username, self.basic.removeprefix("Basic ")


def split_login(url: str) -> tuple[str, UrlLogin | None]:
    """Remove the credentials from a URL. Return the cleaned URL and the credentials, if there were any.

    This tolerates an unencoded ``/``, ``?`` or ``#`` in the password. A strict parser would mistake the start of such a
    password for a port, and quote it in an error.
    """
    match = _LOGIN.match(url)
    if match is None:
        return url, None
    username, _, password = match["login"].partition(":")
    login = UrlLogin(*(unquote(part, errors="surrogateescape") for part in (username, password)))
    return match["scheme"] + url[match.end() :], login


def is_loopback(registry: str) -> bool:
    """Return whether ``host[:port]`` is a loopback address or a ``localhost`` name."""
    host = _split(registry.lower())[0].rstrip(".")
    if host == "localhost" or host.endswith(".localhost"):
        return True
    address = _address(host)
    return address is not None and address.is_loopback


def proxy_of(url: str, environment: Mapping[str, str]) -> str:
    """Return the URL of the proxy to use for ``url``, or an empty string for a direct connection."""
    parts = urlsplit(split_login(url)[0])
    scheme = parts.scheme.lower()
    proxy = _variable(environment, f"{scheme}_proxy")
    if not proxy or is_loopback(parts.netloc):
        return ""
    if is_exempt(parts.hostname or "", parts.port or _PORTS.get(scheme, 0), _variable(environment, "no_proxy")):
        return ""
    return normalize_proxy(proxy)


def normalize_proxy(proxy: str) -> str:
    """Add ``http://`` to a proxy URL that lacks a scheme, and percent-encode its credentials."""
    scheme, _, rest = proxy.partition("://") if re.match(r"\w+://", proxy) else ("http", "", proxy)
    # A proxy URL has no path, so the last @ always ends the credentials.
    login, at, address = rest.rpartition("@")
    return f"{scheme}://{quote(login, safe='%:', errors='surrogateescape')}{at}{address}"


def open_url(request: Request | str, timeout_s: float) -> HTTPResponse:
    """Like ``urlopen``, but support credentials in the URL, and select the proxy with :func:`proxy_of`.

    Raises OSError, ValueError or HTTPException. Their messages do not include the credentials.
    """
    proxy_variables.refresh()
    secrets: list[str] = []

    class Proxies(BaseHandler):
        handler_order = ProxyHandler.handler_order

        def http_open(self, req: Request) -> None:
            proxy, login = split_login(proxy_of(req.full_url, os.environ))
            if proxy:
                req.set_proxy(urlsplit(proxy).netloc, "http")
            if login:
                req.add_unredirected_header("Proxy-authorization", login.basic)
                secrets.extend(login.secrets)

        https_open = http_open

    request = Request(request) if isinstance(request, str) else request
    request.full_url, login = split_login(request.full_url)
    if login:
        request.add_unredirected_header("Authorization", login.basic)  # not sent to other servers after a redirect
        secrets.extend(login.secrets)
    opener = build_opener(ProxyHandler({}), Proxies(), HTTPSHandler(context=default_context()))
    try:
        response: HTTPResponse = opener.open(request, timeout=timeout_s)
    except HTTPError as err:
        err.close()  # it is also the response, with its connection
        err.msg = redact(err.msg, secrets)
        raise
    except URLError as err:
        if (reason := redact(str(err.reason), secrets)) != str(err.reason):
            raise URLError(reason) from None
        raise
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
    """Split ``host[:port]``, ``[v6][:port]`` or a bare IPv6 address into a host and a possibly empty port."""
    if text.startswith("["):
        host, _, port = text[1:].partition("]")
        return host, port.removeprefix(":") if port[1:].isdecimal() else ""
    host, colon, port = text.partition(":")
    return (host, port) if colon and port.isdecimal() else (text, "")
