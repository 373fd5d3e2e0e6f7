"""The proxy between a client and its API server: HTTP, HTTPS or SOCKS5, with or without authentication."""

import os
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote, urlsplit

lazy from python_socks import ProxyType

from knarr.control.api.errors import ApiError
from knarr.control.client.http.login import Login
from knarr.control.client.http.messages import connection_error
from knarr.network.http_proxy import UrlLogin, normalize_proxy, proxy_of
from knarr.rpc.tls import default_context

PORTS = {"http": 80, "https": 443, "socks5": 1080, "socks5h": 1080}
"""The proxy schemes that kubectl supports, with their default ports."""


@dataclass(frozen=True)
class Proxy:
    """The parts of a proxy's URL."""

    scheme: str
    host: str
    port: int
    username: str
    password: str = field(repr=False)

    def __str__(self) -> str:
        """The URL without the credentials."""
        return f"{self.scheme}://{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"

    def tunnel(self) -> dict[str, Any]:
        """Return the keyword arguments for python-socks. As with kubectl, host names are resolved by the proxy."""
        return {
            "proxy_type": ProxyType.SOCKS5 if self.scheme.startswith("socks") else ProxyType.HTTP,
            "host": self.host,
            "port": self.port,
            "username": self.username,
            "password": self.password,
            "rdns": True,
            "proxy_ssl": default_context() if self.scheme == "https" else None,
        }


def proxy_for(login: Login) -> Proxy | None:
    """The proxy from the kubeconfig, or else from the environment. Raises Unavailable if its URL is invalid."""
    url = login.proxy or proxy_of(login.server, os.environ)
    if not url:
        return None
    try:
        parts = urlsplit(normalize_proxy(url))
        if parts.scheme in PORTS and parts.hostname:
            username, password = unquote(parts.username or ""), unquote(parts.password or "")
            return Proxy(parts.scheme, parts.hostname, parts.port or PORTS[parts.scheme], username, password)
    except ValueError:  # its message may include the password
        pass
    where = "--proxy-url, or proxy-url in the kubeconfig," if login.proxy else "the proxy in HTTPS_PROXY or HTTP_PROXY"
    error = ValueError(f"{where} must have the form http://, https:// or socks5://[USER:PASSWORD@]HOST[:PORT]")
    raise connection_error(login.server, error, is_unsent=True)


def route(server: str, proxy: Proxy | None) -> str:
    """The server and its proxy, for error messages."""
    return f"{server} (through the proxy {proxy})" if proxy else server


def route_error(server: str, proxy: Proxy | None, err: Exception, is_unsent: bool = False) -> ApiError:
    """Build the error for an unreachable server, mentioning the proxy if there is one and redacting its credentials."""
    secrets = UrlLogin(proxy.username, proxy.password).secrets if proxy and proxy.username else ()
    return connection_error(route(server, proxy), err, is_unsent, secrets)
