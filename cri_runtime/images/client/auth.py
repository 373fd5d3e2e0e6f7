"""Respond to a registry's authentication challenge: with a username and password, or a token from its token service.

Source: the token protocol of the distribution project (``Www-Authenticate: Bearer realm=…``), by GET with a name and
password, by POST with a refresh token (OAuth2). Azure's and Google's registries, Harbor, GitLab, Nexus and Artifactory
use variants of it.
"""

import base64
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import urlencode, urlsplit

lazy import aiohttp

from knarr.cri_runtime.images.client.bodies import read_bounded
from knarr.cri_runtime.images.client.challenges import Challenge, scopes
from knarr.cri_runtime.images.client.responses import error_from_response, retry_after_s
from knarr.cri_runtime.images.client.session import TOKEN_LIFETIME_S, absolute, blocked_by_proxy, origin_of
from knarr.cri_runtime.images.errors import RegistryError
from knarr.cri_runtime.images.oci.manifest import MANIFEST_BYTES_MAX
from knarr.formats import go_json

if TYPE_CHECKING:
    from knarr.cri_runtime.images.client.hosts import Auth, Endpoint
    from knarr.cri_runtime.images.client.session import Session

_CLIENT = "knarr"
_LIFETIME_S_MAX = 86_400.0
_TOKEN_RESPONSE = {"token": str, "access_token": str, "expires_in": int}
_Response = tuple[int, bytes, float | None]
"""The status, body and Retry-After of a token service's response."""


async def authorization(
    session: Session,
    endpoint: Endpoint,
    challenges: Sequence[Challenge],
    repository: str,
    actions: str = "",
    sources: Sequence[str] = (),
) -> tuple[str | None, float]:
    """Return the Authorization header that answers a registry's challenges, and its lifetime in seconds.

    The header is None if there is no challenge, or if Basic authentication is required and there are no credentials. If
    ``repository`` is empty, the token has no scope and only serves to verify the credentials.

    Raises RegistryDenied, RegistryError, and the errors of :meth:`Session.send`.
    """
    bearer = next(
        (challenge for challenge in challenges if challenge.scheme == "bearer" and challenge.parameters.get("realm")),
        None,
    )
    if bearer is not None:
        token_scopes = scopes(bearer.parameters.get("scope", ""), repository, actions, sources) if repository else []
        return await _fetch_token_anywhere(session, endpoint, bearer, token_scopes, repository)
    if any(challenge.scheme == "basic" for challenge in challenges):
        return basic(endpoint.auth) if endpoint.auth.username else None, _LIFETIME_S_MAX
    if challenges:
        host = urlsplit(endpoint.url).netloc
        kinds = ", ".join(challenge.scheme for challenge in challenges)
        raise RegistryError(host, f"registry {host} requires an unsupported authentication scheme: {kinds}")
    return None, 0.0


def basic(auth: Auth) -> str:
    """The Authorization header for a username and password."""
    return "Basic " + base64.b64encode(f"{auth.username}:{auth.password}".encode()).decode()


async def _fetch_token_anywhere(
    session: Session, endpoint: Endpoint, challenge: Challenge, token_scopes: Sequence[str], repository: str
) -> tuple[str, float]:
    """Try each possible URL of the token service. If all fail, raise the error of the first."""
    first, *others = _realms(endpoint, challenge.parameters["realm"])
    failures = (RegistryError, aiohttp.ClientError, OSError)
    try:
        return await _fetch_token(session, endpoint, first, challenge, token_scopes, repository)
    except failures:
        for realm in others:
            with suppress(*failures):
                return await _fetch_token(session, endpoint, realm, challenge, token_scopes, repository)
        raise


async def _fetch_token(
    session: Session, endpoint: Endpoint, realm: str, challenge: Challenge, token_scopes: Sequence[str], repository: str
) -> tuple[str, float]:
    auth = endpoint.auth
    host = urlsplit(endpoint.url).netloc
    fields = [("service", challenge.parameters["service"])] if challenge.parameters.get("service") else []
    if auth.identity_token:
        grant = {"grant_type": "refresh_token", "refresh_token": auth.identity_token}
        status, body, wait_s = await _post(session, endpoint, realm, fields, token_scopes, grant)
    else:
        status, body, wait_s = await _get(session, endpoint, realm, fields, token_scopes)
        if status in (400, 404, 405, 501) and auth.username:  # the service supports only OAuth2
            grant = {"grant_type": "password", "username": auth.username, "password": auth.password}
            status, body, wait_s = await _post(session, endpoint, realm, fields, token_scopes, grant)
    if blocked := blocked_by_proxy(realm, status, body, "a token", endpoint.secrets):
        raise blocked
    if not 200 <= status < 300:
        location = "/".join(filter(None, (host if endpoint.is_mirror else endpoint.registry, repository)))
        raise error_from_response(status, body, "a token", host, location, auth.username, wait_s, endpoint.secrets)
    try:
        document = go_json.loads(body, _TOKEN_RESPONSE)
    except ValueError:
        document = None
    token = isinstance(document, dict) and (document.get("access_token") or document.get("token"))
    if not token or not isinstance(token, str):
        raise RegistryError(host, f"the token service {realm} of {host} returned no token")
    lifetime_s = document.get("expires_in")
    lifetime_s = min(_LIFETIME_S_MAX, lifetime_s) if isinstance(lifetime_s, int | float) else 0
    return f"Bearer {token}", max(lifetime_s, TOKEN_LIFETIME_S)


def _realms(endpoint: Endpoint, realm: str) -> list[str]:
    """Return the absolute URLs at which to look for the token service, in order.

    If the registry uses TLS, only an anonymous request may use plain HTTP. If a proxy terminates TLS, the registry may
    report its own URL with ``http``, so a realm on the registry's host is also tried at the registry's own address.
    """
    url = absolute(endpoint.url + "/", realm)
    registry = urlsplit(endpoint.url)
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https"):
        raise RegistryError(
            registry.netloc, f"registry {registry.netloc} requires an unsupported authentication method"
        )
    if registry.scheme == "http" or parts.scheme == "https" or endpoint.tls is False:
        return [url]
    urls = [] if endpoint.credentials else [url]
    if parts.hostname == registry.hostname:
        secure = url.replace(f"http://{parts.netloc}", f"https://{registry.netloc}", 1)
        urls = [secure, *urls] if parts.port == registry.port else [*urls, secure]
    if not urls:
        raise RegistryError(
            registry.netloc,
            f"registry {registry.netloc} requests that credentials be sent unencrypted to {url}; "
            f"correct its realm, or allow it with insecure = true in the registries file",
        )
    return urls


async def _get(
    session: Session, endpoint: Endpoint, realm: str, fields: Sequence[tuple[str, str]], token_scopes: Sequence[str]
) -> _Response:
    """Request a token by GET, with the credentials in a header."""
    auth = endpoint.auth
    query = [*fields, *(("scope", scope) for scope in token_scopes)]
    if auth.username and not token_scopes:  # some services need the name here for a token without scope
        query += [("account", auth.username)]
    url = f"{realm}{'&' if '?' in realm else '?'}{urlencode(query, errors='surrogateescape')}" if query else realm
    origin = origin_of(realm)

    def headers(url: str) -> dict[str, str]:
        return {"Authorization": basic(auth)} if auth.username and origin_of(url) == origin else {}

    request = session.send("GET", url, headers=headers, tls=endpoint.tls_to, is_confined=endpoint.is_confined)
    async with await request as response:
        return await _read(response)


async def _post(
    session: Session,
    endpoint: Endpoint,
    realm: str,
    fields: Sequence[tuple[str, str]],
    token_scopes: Sequence[str],
    grant: dict[str, str],
) -> _Response:
    """Request a token by POST. Redirects are not followed, because they would receive the credentials in the body."""
    scope = [("scope", " ".join(token_scopes))] if token_scopes else []
    body = urlencode([*fields, ("client_id", _CLIENT), *scope, *grant.items()], errors="surrogateescape")
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    async with await session.send(
        "POST",
        realm,
        headers=headers,
        data=body.encode(),
        tls=endpoint.tls_to,
        follow=False,
        is_confined=endpoint.is_confined,
    ) as response:
        return await _read(response)


async def _read(response: aiohttp.ClientResponse) -> _Response:
    body = await read_bounded(response, MANIFEST_BYTES_MAX)
    return response.status, body, retry_after_s(response.headers, time.time())
