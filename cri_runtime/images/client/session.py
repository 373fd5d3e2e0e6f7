"""An HTTP client for registries and downloads: exact URLs, redirects of uploads, and the environment's proxies.

Registries redirect to signed URLs. The signature covers the exact text, and the storage responds 403 if one character
is quoted differently. So URLs are sent as received, never parsed and rebuilt.
"""

import asyncio
import os
import re
import time
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import SplitResult, quote, urljoin, urlsplit
from weakref import WeakKeyDictionary

lazy import aiohttp
lazy from yarl import URL

from knarr.cri_runtime.images.client.bodies import IDENTITY_ENCODING
from knarr.cri_runtime.images.client.borrowed_port import read_borrowed_port
from knarr.cri_runtime.images.client.challenges import Challenge
from knarr.cri_runtime.images.client.container_names import find_container
from knarr.cri_runtime.images.client.responses import quote_text
from knarr.cri_runtime.images.client.trust import context_for
from knarr.cri_runtime.images.errors import RegistryError, RegistryUnavailable
from knarr.linux.constants import CLOCK_BOOTTIME
from knarr.network.http_proxy import UrlLogin, is_loopback, proxy_of, split_login
from knarr.processes import proxy_variables
lazy from knarr.network.http_client import create_session

if TYPE_CHECKING:
    import ssl


TOKEN_LIFETIME_S = 60.0
"""The assumed lifetime of a token if the token service does not specify one."""
_CONNECT_TIMEOUT_S = 10.0
_STALL_TIMEOUT_S = 60.0
_READ_BUFFER_BYTES = 1 << 20
_REDIRECTS_MAX = 10
_REDIRECTS = (301, 302, 303, 307, 308)
_SAFE_CHARACTERS = "%!$&'()*+,;=:@/?[]~#"
"""Characters that a URL may contain besides letters and digits. They are not quoted again."""


class Token(NamedTuple):
    """An Authorization header, and the challenges that it responds to."""

    header: str
    challenges: Sequence[Challenge]


class Session:
    """A pool of HTTP connections shared by all registries. Close it, or use it as a context manager.

    If ``docker_socket`` is set, the names of that Docker daemon's containers can be used as host names.
    """

    def __init__(self, docker_socket: Path | None = None, borrowed_port_file: Path | None = None) -> None:
        self._borrowed_port_file = borrowed_port_file
        self._requested_urls: WeakKeyDictionary[aiohttp.ClientResponse, str] = WeakKeyDictionary()
        self._docker_socket = docker_socket
        self._tokens: dict[tuple[str, str, str], tuple[Token, float]] = {}
        self.schemes: dict[str, str] = {}
        """Maps ``host[:port]`` to its detected scheme, ``http`` or ``https``."""

    @cached_property
    def _direct(self) -> aiohttp.ClientSession:
        return _client()

    @cached_property
    def _proxied(self) -> aiohttp.ClientSession:
        return _client(trust_env=True, connector=self._direct.connector, connector_owner=False)

    @cached_property
    def _confined(self) -> aiohttp.ClientSession:
        # The kernel routes no packet with this source address to another host.
        return _client(connector=aiohttp.TCPConnector(local_addr=("127.0.0.1", 0)))

    async def aclose(self) -> None:
        """Close all connections."""
        for name in ("_confined", "_proxied", "_direct"):
            if name in vars(self):
                await vars(self)[name].close()

    async def __aenter__(self) -> Session:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.aclose()

    def http(self, host: str) -> aiohttp.ClientSession:
        """The aiohttp session for a host. The environment's proxies do not apply to loopback."""
        return self._direct if is_loopback(host) else self._proxied

    async def send(
        self,
        method: str,
        url: str,
        *,
        headers: Mapping[str, str] | Callable[[str], Mapping[str, str]] | None = None,
        data: object = None,
        tls: Callable[[str], ssl.SSLContext | bool] | ssl.SSLContext | bool | None = None,
        follow: bool = True,
        is_confined: Callable[[str], bool] = lambda url: False,
    ) -> aiohttp.ClientResponse:
        """Send a request and follow its redirects, also with a body. The caller closes the response.

        Args:
            headers: the headers, or a function that returns them for a URL, so that secrets go to the right host only.
            data: the body, or a function that creates it for each request.
            tls: for a registry, an SSL context, True for the system's CAs, False to check nothing, or a function that
                returns one of these for a URL. None means that the server is no registry, and uses the system's CAs.
            follow: whether to follow redirects.
            is_confined: returns whether the request for a URL must not leave this host.

        Raises aiohttp.ClientError, aiohttp.TooManyRedirects, OSError, TimeoutError, RegistryError for a proxy that
        cannot be used or refuses.
        """
        for _ in range(_REDIRECTS_MAX):
            response = await self._request(
                method,
                url,
                {**IDENTITY_ENCODING, **((headers(url) if callable(headers) else headers) or {})},
                data() if callable(data) else data,
                tls(url) if callable(tls) else tls,
                is_confined(url),
            )
            location = response.headers.get("Location", "")
            if not follow or response.status not in _REDIRECTS or not location:
                return response
            response.close() if data is not None else response.release()
            url = absolute(url, location)
            if not url.startswith(("http://", "https://")):
                raise aiohttp.InvalidURL(url, "a redirect leads to a URL that is not HTTP")
            if response.status == 303 and method != "HEAD":  # See Other: the result is read by GET
                method = "GET"
                data = None
        raise aiohttp.TooManyRedirects(response.request_info, (response,))

    async def _request(
        self,
        method: str,
        url: str,
        headers: dict[str, str],
        data: object,
        trust: ssl.SSLContext | bool | None,
        is_confined: bool,
    ) -> aiohttp.ClientResponse:
        """Send one request without following redirects."""
        parts = urlsplit(url)
        server_name = None
        client = self._confined if is_confined else self._direct
        if address := await self._find_local_registry(parts, is_confined) or await self._find_container(parts):
            headers = {"Host": parts.netloc, **headers}
            server_name = parts.hostname if parts.scheme == "https" else None
        proxy, login = ("", None) if address else _proxy(url)
        is_tunneled = url.startswith("https:")
        context = context_for(trust) if is_tunneled or proxy.startswith("https:") else True
        # The proxy's credentials go in a header, because aiohttp includes the proxy URL in its errors.
        proxy_headers = {"Proxy-Authorization": login.basic} if login else {}
        if any("\n" in value or "\r" in value for value in headers.values()):
            host = urlsplit(url).netloc
            raise RegistryError(host, f"the token or a header for {host} contains a line break: remove it")
        try:
            response = await client.request(
                method,
                verbatim_url(url.replace(f"//{parts.netloc}", f"//{address}", 1) if address else url),
                server_hostname=server_name,
                headers=headers if is_tunneled else headers | proxy_headers,
                data=data,
                ssl=context,
                proxy=proxy or None,
                proxy_headers=proxy_headers if proxy and is_tunneled else None,
                allow_redirects=False,
            )
        except aiohttp.ClientHttpProxyError as err:
            raise _proxy_refusal(url, proxy, login, err.status, _statement(err)) from None
        except ValueError as err:
            if isinstance(err, aiohttp.ClientError):
                raise
            # The text of the error is omitted, because it may quote a token.
            host = parts.netloc.rpartition("@")[2]
            raise RegistryError(host, f"the URL or a header for {host} is not valid in HTTP") from None
        if proxy and response.status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
            response.close()
            raise _proxy_refusal(url, proxy, login, response.status)
        if address:
            self._requested_urls[response] = url
        return response

    def url_of(self, response: aiohttp.ClientResponse) -> str:
        """Return the URL of a response with the registry's name, even if the request was sent to another address."""
        return self._requested_urls.get(response) or str(response.url)

    async def _find_local_registry(self, url: SplitResult, is_confined: bool) -> str:
        """Return the verified server address if ``url`` uses the local registry's localhost port.

        For any other URL, return an empty string.
        """
        if self._borrowed_port_file is None or not (is_confined or is_loopback(url.netloc)):
            return ""
        borrowed = read_borrowed_port(self._borrowed_port_file)
        if borrowed is None or url.port != borrowed.port:
            return ""
        if re.fullmatch(r"127(\.\d+){3}", url.hostname or "") and url.hostname != "127.0.0.1":
            return ""  # the local registry never responds on the other loopback addresses
        return await asyncio.to_thread(borrowed.find_server)

    async def _find_container(self, url: SplitResult) -> str:
        name = url.hostname or ""
        if self._docker_socket is None:
            return ""
        default_port = 443 if url.scheme == "https" else 80
        return await find_container(self._docker_socket, name, url.port or default_port)

    def token(self, key: tuple[str, str, str]) -> Token | None:
        """Return the cached token for ``key``, or None if it is missing or has expired."""
        token, expires_at = self._tokens.get(key, (None, 0.0))
        return token if _now() < expires_at else None

    def cache_token(self, key: tuple[str, str, str], token: Token | None, lifetime_s: float = TOKEN_LIFETIME_S) -> None:
        """Cache a token, or remove the cache entry if ``token`` is None."""
        self._tokens = {other: entry for other, entry in self._tokens.items() if other != key and _now() < entry[1]}
        if token is not None:
            self._tokens[key] = token, _now() + lifetime_s


def _now() -> float:
    return time.clock_gettime(CLOCK_BOOTTIME)  # tokens also expire while the host is suspended


def _client(**options: Any) -> aiohttp.ClientSession:
    return create_session(
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=_CONNECT_TIMEOUT_S, sock_read=_STALL_TIMEOUT_S),
        headers={"User-Agent": "knarr", **IDENTITY_ENCODING},
        # Some registries store sessions in cookies, and one caller must not use the session of another.
        cookie_jar=aiohttp.DummyCookieJar(),
        requote_redirect_url=False,
        auto_decompress=False,
        read_bufsize=_READ_BUFFER_BYTES,
        **options,
    )


def _proxy(url: str) -> tuple[str, UrlLogin | None]:
    """Return the proxy URL and credentials for ``url``, or ``("", None)`` if no proxy applies. Raises RegistryError."""
    proxy_variables.refresh()
    proxy, login = split_login(proxy_of(url, os.environ))
    if proxy and not proxy.startswith(("http://", "https://")):
        host = urlsplit(url).netloc
        kind = proxy.partition("://")[0]
        raise RegistryError(
            host, f"{host}: {kind} proxies are not supported; set HTTPS_PROXY and HTTP_PROXY to an http:// proxy"
        )
    return proxy, login


def _proxy_refusal(url: str, proxy: str, login: UrlLogin | None, status: int, statement: str = "") -> RegistryError:
    """Return the exception for a request that the proxy refused.

    Only 5xx errors are retryable, because repeating a wrong password can lock an account.
    """
    parts = urlsplit(url)
    host = parts.netloc
    variable = f"{parts.scheme.upper()}_PROXY"
    if status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
        problem = "rejected the login" if login else "requires a login"
        return RegistryError(
            host,
            f"the proxy {proxy} {problem} for {host} (407 Proxy Authentication Required); correct the user and "
            f"password in {variable}",
        )
    remedy = "check the name, allow it in the proxy, or add it to NO_PROXY if it needs no proxy"
    quoted = quote_text(statement, login.secrets if login else ())
    kind = RegistryUnavailable if status >= HTTPStatus.INTERNAL_SERVER_ERROR else RegistryError
    return kind(
        host, f"the proxy {proxy} of {variable} refused to connect to {host} (status {status}){quoted}; {remedy}"
    )


def _statement(err: aiohttp.ClientHttpProxyError) -> str:
    """Return what a proxy has said about a refused tunnel. aiohttp discards the body of that response."""
    reasons = (value for name, value in (err.headers or {}).items() if re.search("error|reason|deny", name.lower()))
    return ": ".join((err.message, *reasons))


def blocked_by_proxy(
    url: str, status: int, body: bytes, what: str, secrets: Sequence[str], is_storage: bool = False
) -> RegistryError | None:
    """Return the error for a refusal that came through a proxy, unless it is a registry's own, which a login may cure.

    A proxy that intercepts TLS answers in the server's name. ``is_storage`` says that a registry has redirected the
    request to ``url``, which gets no login.
    """
    proxy, login = (
        _proxy(url) if status in (HTTPStatus.FORBIDDEN, HTTPStatus.UNAVAILABLE_FOR_LEGAL_REASONS) else ("", None)
    )
    if not proxy or (not is_storage and re.match(rb'\s*\{.*"(errors|details)"', body, re.DOTALL)):
        return None
    host = urlsplit(url).hostname or ""
    text = re.sub(r"(?s)<(style|script)\b.*?</\1>|<[^<>]*>", " ", body[:8192].decode(errors="replace"))
    quoted = quote_text(text, [*secrets, *(login.secrets if login else ())])
    return RegistryError(
        host,
        f"{what}: the request to {host} through the proxy {proxy} was refused with status {status}{quoted}; "
        f"allow {host} in the proxy, or use a mirror",
    )


def verbatim_url(url: str) -> URL:
    """A URL object that aiohttp sends exactly as written. Only characters that a URL cannot contain are quoted."""
    if not urlsplit(url).netloc.isascii():
        return URL(url)  # encodes the international host name
    return URL(quote(url.partition("#")[0], safe=_SAFE_CHARACTERS, errors="surrogateescape"), encoded=True)


def absolute(base: str, location: str) -> str:
    """Resolve a Location header against ``base``. Of an absolute URL, only the scheme's letter case may change.

    Raises RegistryError if the result is not a valid URL.
    """
    scheme = re.match(r"[a-zA-Z][a-zA-Z0-9+.-]*://", location)
    try:
        url = scheme[0].lower() + location[scheme.end() :] if scheme else urljoin(base, location)
        _ = urlsplit(url).port
    except ValueError:
        host = urlsplit(base).netloc
        raise RegistryError(host, f"{host} refers its clients to a URL with an invalid host or port") from None
    return url


def origin_of(url: str) -> str:
    """Return the scheme, host and port of a URL, without a default port."""
    parts = urlsplit(url)
    default_port = ":443" if parts.scheme == "https" else ":80"
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2].lower().removesuffix(default_port)}"
