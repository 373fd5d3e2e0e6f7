"""A client for one repository of a registry: authenticated requests with retries, and errors that suggest a remedy.

Source: OCI distribution-spec 1.1 (requests and the error body).
"""

import asyncio
import os
import random
import socket
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import SplitResult, quote, urlsplit

lazy import aiohttp

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.cancellation import keep_cancellation
from knarr.cri_runtime.images.client.auth import authorization
from knarr.cri_runtime.images.client.bodies import chunks, read_bounded
from knarr.cri_runtime.images.client.challenges import Challenge, parse_challenges
from knarr.cri_runtime.images.client.responses import error_from_response, retry_after_s
from knarr.cri_runtime.images.client.session import Session, Token, absolute, blocked_by_proxy, origin_of
from knarr.cri_runtime.images.client.unreachable import unreachable
from knarr.cri_runtime.images.errors import ImageError, RegistryDenied, RegistryError, RegistryUnavailable
from knarr.cri_runtime.images.oci.manifest import MANIFEST_BYTES_MAX
from knarr.formats import go_json
from knarr.formats.units import human_duration
from knarr.network.http_proxy import is_loopback, proxy_of

if TYPE_CHECKING:
    from knarr.cri_runtime.images.client.hosts import Endpoint

ATTEMPTS = 4
_PAGES_MAX = 1000
_OTHER_HOSTS_MAX = 3
"""The number of other hosts whose challenges one request may answer."""
_BACKOFF = Backoff(0.25, 8.0)
_WAIT_S_MAX = 30.0
"""The longest retry delay that a registry may request. If it asks for more, the request fails immediately."""
_REPORTED_WAIT_S_MIN = 1.0
_PROBE_TIMEOUT_S = 10.0
_ERROR_BODY_BYTES_MAX = 8 << 10


class Retries:
    """Counts the consecutive failures of one operation, and decides whether it gets another attempt."""

    def __init__(self, attempts: int) -> None:
        self._attempts = attempts
        self._failures = 0
        self._first_failure_s = 0.0

    def next_wait_s(self, outage_s: float = 0.0) -> float | None:
        """Record a failure, and return the back-off before the next attempt.

        Returns None once all attempts are used up and the failures have lasted for ``outage_s`` seconds.
        """
        if not self._failures:
            self._first_failure_s = time.monotonic()
        self._failures += 1
        if self._failures >= self._attempts and time.monotonic() - self._first_failure_s >= outage_s:
            return None
        return backoff_s(self._failures - 1)


class Remote:
    """A client for one repository on a registry or mirror. Long waits are reported to ``on_wait``.

    Requests are retried for ``outage_s`` seconds if the server stops responding after a successful request, or returns
    temporary errors after a download has begun. This grace period does not apply to a server that has never worked.
    """

    def __init__(
        self,
        session: Session,
        endpoint: Endpoint,
        repository: str,
        on_wait: Callable[[str], None] | None = None,
        outage_s: float = 0.0,
    ) -> None:
        self._session = session
        self.endpoint = endpoint
        self.repository = repository
        self._on_wait = on_wait
        self.outage_s = outage_s
        self._has_responded = self._has_new_token = False
        self.is_downloading = False
        """Whether the endpoint has begun to send a blob."""

    @property
    def host(self) -> str:
        """``host[:port]`` of the endpoint."""
        return urlsplit(self.endpoint.url).netloc

    def url(self, path: str) -> str:
        """Return the API URL of ``path`` in the repository."""
        # A mirror may serve several registries, so the ns parameter tells it which registry is meant.
        query = f"?ns={quote(self.endpoint.registry)}" if self.endpoint.is_mirror else ""
        return self._with_scheme("/".join(filter(None, (self.endpoint.api, self.repository, path)))) + query

    def absolute(self, location: str, base: str = "") -> str:
        """The absolute URL of a Location header, which may be relative to the requested URL ``base``.

        If a proxy terminates TLS, the registry may report its own URLs with ``http``. Change these to ``https``.
        """
        url = absolute(base or self._with_scheme(self.endpoint.url) + "/", location)
        endpoint = urlsplit(self._with_scheme(self.endpoint.url))
        parts = urlsplit(url)
        if endpoint.scheme == "https" and parts.scheme == "http" and parts.hostname == endpoint.hostname:
            return url.replace(f"http://{parts.netloc}", f"https://{endpoint.netloc}", 1)
        return url

    @asynccontextmanager
    async def request(
        self,
        method: str,
        url: str,
        what: str,
        *,
        actions: str = "pull",
        sources: Sequence[str] = (),
        headers: Mapping[str, str] | None = None,
        data: object = None,
        accept_status: tuple[int, ...] = (200,),
        attempts: int = ATTEMPTS,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request and yield the response, whose status is in ``accept_status``. Its body is still unread.

        Args:
            what: the requested resource, for error messages.
            actions: what the token must permit in this repository.
            sources: other repositories that the token must permit to read.
            data: the body, or a function that creates it for each attempt.

        Retries temporary failures (lost connections, 429, 5xx) of the registry and its token service, and waits as long
        as they request, within limits. Raises NotInRegistry, RegistryDenied, RegistryUnavailable, RegistryError.
        """
        await self._detect_scheme()
        url = self._with_scheme(url)
        retries = Retries(attempts)
        may_adapt = not self._has_responded
        while True:
            attempted = self.endpoint, url
            try:
                with keep_cancellation():
                    response = await self._send_authorized(method, url, actions, sources, headers, data)
            except aiohttp.TooManyRedirects as err:
                raise RegistryError(self.host, f"{what}: too many redirects from registry {self.host}") from err
            except (TimeoutError, aiohttp.ClientError, OSError) as err:
                if may_adapt and _is_failure_to_connect(err):
                    may_adapt = False
                    url = await self._adapt(url)
                    if (self.endpoint, url) != attempted:
                        continue
                is_lasting = isinstance(err, aiohttp.ClientSSLError | aiohttp.ClientResponseError)
                is_outage = self._has_responded and self.outage_s > 0 and not is_lasting
                wait_s = retries.next_wait_s(self.outage_s if is_outage else 0.0)
                if wait_s is None or (isinstance(err, aiohttp.ClientConnectorError) and not is_outage):
                    self._session.schemes.pop(self.host, None)  # the server may have changed its scheme
                    raise unreachable(self.endpoint, err, what) from err
                await self.wait(wait_s, "does not respond", err)
                continue
            except RegistryUnavailable as err:  # from the token service
                error: RegistryError = err
            else:
                async with response:
                    if response.status in accept_status:
                        self._has_responded = True
                        yield response
                        return
                    error = await self._error_from_response(
                        response, what, retry_after_s(response.headers, time.time())
                    )
                if may_adapt and response.status == 400 and url.startswith("http:"):  # the port may now expect TLS
                    may_adapt = False
                    url = await self._adapt(url)
                    if (self.endpoint, url) != attempted:
                        continue
            await self._wait_or_raise(error, retries)

    async def _wait_or_raise(self, error: RegistryError, retries: Retries) -> None:
        """Wait for the next attempt after an error response, or raise ``error`` if no attempt remains."""
        if not isinstance(error, RegistryUnavailable) or error.retry_after_s > _WAIT_S_MAX:
            raise error
        wait_s = retries.next_wait_s(self.outage_s if self.is_downloading else 0.0)
        if wait_s is None:
            raise error
        await self.wait(max(wait_s, error.retry_after_s), "is busy")

    async def tags(self) -> list[str]:
        """Return all tags of the repository, following pagination links. Raises RegistryError."""
        tags: list[str] = []
        url = self.url("tags/list")
        for _ in range(_PAGES_MAX):
            async with self.request("GET", url, self.repository) as response:
                page = await read_bounded(response, MANIFEST_BYTES_MAX)
                links = response.links
            try:
                tags += map(str, go_json.loads(page, {"tags": [str]})["tags"] or ())
            except (ValueError, LookupError, TypeError) as err:
                raise RegistryError(
                    self.host, f"{self.repository}: registry {self.host} did not return a list of tags"
                ) from err
            if "next" not in links:
                return tags
            url = self.absolute(str(links["next"]["url"]))
        raise RegistryError(self.host, f"{self.repository}: the list of tags has more than {_PAGES_MAX} pages")

    async def wait(self, wait_s: float, reason: str, cause: Exception | None = None) -> None:
        """Sleep before another attempt, and report "registry HOST ``reason``" if the user would notice the delay.

        That is the case if the sleep is long, or if ``cause``, the error of the last attempt, is a timeout.
        """
        is_long = wait_s >= _REPORTED_WAIT_S_MIN
        if self._on_wait is not None and (is_long or isinstance(cause, TimeoutError)):
            delay = f" in {human_duration(wait_s).lower()}" if is_long else ""
            self._on_wait(f"registry {self.host} {reason}: trying again{delay}")
        await asyncio.sleep(wait_s)

    async def _adapt(self, url: str) -> str:
        """Detect again whether the registry uses HTTP or HTTPS, and return ``url`` with the detected scheme."""
        # The first request has failed. Another server may have taken the port, or the registry's name may resolve to
        # loopback, where dockerd does not require TLS either. Checking this only now saves a DNS lookup for other
        # registries.
        may_be_local = self.endpoint.has_default_tls and not proxy_of(self.endpoint.url, os.environ)
        if may_be_local and await _resolves_to_loopback(urlsplit(self.endpoint.url).hostname or ""):
            self.endpoint = replace(self.endpoint, is_local=True, schemes=("https", "http"))
        await self._detect_scheme(again=True)
        return self._with_scheme(url)

    async def _detect_scheme(self, again: bool = False) -> None:
        """Probe whether the registry uses HTTP or HTTPS, unless the settings specify the scheme.

        The result is cached for each host, and ``again`` bypasses the cache. Connection errors are ignored, because the
        actual request reports them.
        """
        if not self.endpoint.schemes or (self.host in self._session.schemes and not again):
            return
        for scheme in self.endpoint.schemes:
            url = f"{scheme}://{self.host}/v2/"
            try:
                async with asyncio.timeout(_PROBE_TIMEOUT_S):
                    probe = self._session.send(
                        "GET", url, tls=self.endpoint.tls_to, follow=False, is_confined=self.endpoint.is_confined
                    )
                    async with await probe as response:
                        # Go's servers, nginx and others respond like this to plain HTTP on a TLS port.
                        if scheme == "http" and response.status == 400 and b"HTTPS" in await _read_error_body(response):
                            continue
            except TimeoutError, aiohttp.ClientError, OSError, ImageError:
                continue
            self._session.schemes[self.host] = scheme
            return

    def _with_scheme(self, url: str) -> str:
        """Replace the scheme of an endpoint's URL with the one that :meth:`_detect_scheme` found."""
        scheme, rest = url.partition("://")[::2]
        known_scheme = self._session.schemes.get(self.host) if self.endpoint.schemes else None
        return (
            f"{known_scheme}://{rest}"
            if known_scheme and known_scheme != scheme and urlsplit(url).netloc == self.host
            else url
        )

    async def _send_authorized(
        self,
        method: str,
        url: str,
        actions: str,
        sources: Sequence[str],
        headers: Mapping[str, str] | None,
        data: object,
    ) -> aiohttp.ClientResponse:
        """Send a request. If the token is missing or has expired, authenticate and send the request again.

        A 401 from another host, such as the registry's blob storage, never gets the endpoint's credentials.
        """
        scope = "|".join((actions, *sources, str(hash(self.endpoint.auth))))  # tokens differ by user
        key = (self.endpoint.api, self.repository, scope)
        fixed = self.endpoint.auth.registry_token
        token = Token(f"Bearer {fixed}", ()) if fixed else self._session.token(key)
        is_inherited = not self._has_new_token
        send = partial(self._send, method, url, actions, sources, headers, data)
        response = await send(token.header if token else None)
        if response.status < 400 or not self._is_same_origin(self.url_of(response)):
            return response
        received = parse_challenges(response.headers.getall("Www-Authenticate", []))
        challenges: Sequence[Challenge] = received
        if token and _has_bearer_challenge(token.challenges) and _may_reject_token(response.status, is_inherited):
            challenges = challenges if _has_bearer_challenge(challenges) else token.challenges
        elif response.status != 401:
            return response
        with ExitStack() as cleanup:
            cleanup.callback(response.release if data is None else response.close)
            if response.status == 401 or data is None:
                cleanup.close()
            try:
                header = await self._renew(key, challenges, actions, sources)
            except ImageError:
                if challenges is received or not any(challenge.scheme == "basic" for challenge in received):
                    raise
                header = await self._renew(key, received, actions, sources)  # the registry no longer uses tokens
            second = await send(header)
            if response.status == 401 or data is None or second.ok:
                return second
            second.close()  # the token was not the cause, and the first error may have ended the upload
            cleanup.pop_all()
            return response

    async def _renew(
        self, key: tuple[str, str, str], challenges: Sequence[Challenge], actions: str, sources: Sequence[str]
    ) -> str | None:
        """Replace the cached token, and return the new Authorization header."""
        self._session.cache_token(key, None)
        header, lifetime_s = await authorization(
            self._session, self.endpoint, challenges, self.repository, actions, sources
        )
        self._session.cache_token(key, Token(header, challenges) if header else None, lifetime_s)
        self._has_new_token = True
        return header

    async def _send(
        self,
        method: str,
        url: str,
        actions: str,
        sources: Sequence[str],
        headers: Mapping[str, str] | None,
        data: object,
        login: str | None,
    ) -> aiohttp.ClientResponse:
        """Send a request with ``login`` as its Authorization. An anonymous one may get tokens for other hosts."""
        endpoint = self.endpoint

        def key_for(url: str) -> tuple[str, str, str]:
            return origin_of(url), self.repository, "|".join((actions, *sources, endpoint.api))

        def headers_for(url: str) -> dict[str, str]:
            """The headers for ``url``, without the credentials if a Location or redirect leads to another host."""
            if self._is_same_origin(url):
                return {**endpoint.headers, **(headers or {}), **({"Authorization": login} if login else {})}
            public = {name: value for name, value in (headers or {}).items() if name != "Authorization"}
            token = None if endpoint.credentials else self._session.token(key_for(url))
            return public | {"Authorization": token.header} if token else public

        answered: set[str] = set()
        while True:
            response = await self._session.send(
                method, url, headers=headers_for, data=data, tls=endpoint.tls_to, is_confined=endpoint.is_confined
            )
            if response.status != 401 or self._is_same_origin(self.url_of(response)):
                return response
            origin = origin_of(self.url_of(response))
            challenges = parse_challenges(response.headers.getall("Www-Authenticate", []))
            if not _has_bearer_challenge(challenges) or origin in answered or len(answered) == _OTHER_HOSTS_MAX:
                return response
            response.close()
            if endpoint.credentials:
                raise RegistryDenied(
                    self.host,
                    f"registry {self.host} refers its clients to {origin}, which requests a token, but the login for "
                    f"{self.host} is not valid there; use that registry's own name, or remove the login",
                )
            answered.add(origin)
            other = replace(endpoint, url=origin, is_local=endpoint.is_confined(origin))
            header, lifetime_s = await authorization(
                self._session, other, challenges, self.repository, actions, sources
            )
            self._session.cache_token(key_for(origin), Token(header or "", challenges), lifetime_s)

    def url_of(self, response: aiohttp.ClientResponse) -> str:
        """Return the URL that was requested for ``response``, after any redirects."""
        return self._session.url_of(response)

    def _is_same_origin(self, url: str) -> bool:
        """Whether a URL has the endpoint's host, port and scheme, so that credentials may be sent to it.

        A redirect from plain HTTP to HTTPS on the same host counts too.
        """
        endpoint = urlsplit(self._with_scheme(self.endpoint.url))
        other = urlsplit(url)
        if endpoint.hostname != other.hostname:
            return False
        if endpoint.scheme == "http" and other.scheme == "https" and not endpoint.port:
            return not other.port or other.port == 443
        return endpoint.scheme == other.scheme and _port(endpoint) == _port(other)

    async def _error_from_response(
        self, response: aiohttp.ClientResponse, what: str, wait_s: float | None = None
    ) -> RegistryError:
        """Convert a response to the error to raise."""
        server = self.host if self.endpoint.is_mirror else self.endpoint.registry
        location = "/".join(filter(None, (server, self.repository)))
        username = self.endpoint.auth.username or ("<token>" if self.endpoint.auth else "")
        token = response.request_info.headers.get("Authorization", "").rpartition(" ")[2]
        body = await _read_error_body(response)
        secrets = [token, *self.endpoint.secrets]
        url = self.url_of(response)
        blocked = blocked_by_proxy(url, response.status, body, what, secrets, is_storage=not self._is_same_origin(url))
        return blocked or error_from_response(
            response.status, body, what, self.host, location, username, wait_s, secrets
        )


def _is_failure_to_connect(err: BaseException) -> bool:
    """Whether a server's address is known, but the connection or its TLS handshake has failed."""
    return isinstance(err, aiohttp.ClientConnectorError) and not isinstance(err.os_error, socket.gaierror)


async def _resolves_to_loopback(name: str) -> bool:
    """Whether all IPv4 addresses of a host name are in 127.0.0.0/8."""
    try:
        found = await asyncio.get_running_loop().getaddrinfo(name, None, family=socket.AF_INET)
    except OSError:
        return False
    return all(is_loopback(str(address[0])) for *_, address in found)


def _port(parts: SplitResult) -> int:
    return parts.port or (443 if parts.scheme == "https" else 80)


def backoff_s(attempt: int) -> float:
    """How long to wait after a failed attempt. The first attempt is 0."""
    return _BACKOFF.delay_s(attempt + 1) * random.uniform(0.5, 1)


async def _read_error_body(response: aiohttp.ClientResponse) -> bytes:
    """Read the beginning of an error response's body. If the connection is lost, return the bytes received so far."""
    data = b""
    try:
        async for chunk in chunks(response, _ERROR_BODY_BYTES_MAX):
            data += chunk
            if len(data) >= _ERROR_BODY_BYTES_MAX:
                break
    except TimeoutError, aiohttp.ClientError, OSError, ImageError:
        pass
    return data[:_ERROR_BODY_BYTES_MAX]


__all__ = ["ATTEMPTS", "Remote", "Retries", "Session", "backoff_s", "read_bounded"]


def _has_bearer_challenge(challenges: Sequence[Challenge]) -> bool:
    return any(challenge.scheme == "bearer" and challenge.parameters.get("realm") for challenge in challenges)


def _may_reject_token(status: int, is_inherited: bool) -> bool:
    """Return whether an HTTP status may mean that the token has expired, which registries report in many ways.

    ``is_inherited`` means that the token was cached by an earlier transfer.
    """
    # dockerd gets a new token for each transfer, so an inherited token is suspect after any error but a rate limit.
    return status in (400, 401, 403, 419, 498) or (is_inherited and status != 429)
