"""Challenges, token services and redirects work as in containerd and dockerd, but no secret goes to another server."""

import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from support.certificate_chains import Chain

from knarr.cri_runtime.images.client import remote as remote_module
from knarr.cri_runtime.images.client.challenges import parse_challenges, scopes
from knarr.cri_runtime.images.client.hosts import Auth, Endpoint
from knarr.cri_runtime.images.client.remote import Remote, Session
from knarr.cri_runtime.images.client.trust import Trust, client_certificates, context_for
from knarr.cri_runtime.images.errors import RegistryDenied, RegistryError
from knarr.rpc.tls import default_context

LOGINS = ("password", "identity token", "registry token", "header", "client certificate")


@dataclass
class Server:
    """A server, and the path and Authorization header of each request that it has received."""

    url: str = ""
    requests: list[tuple[str, str | None]] = field(default_factory=list)


class Lab:
    """Starts servers on loopback, and sends requests to them."""

    def __init__(self, stack: AsyncExitStack, session: Session, directory: Path) -> None:
        self._stack = stack
        self._session = session
        chain = Chain("")
        self._tls = chain.context(ssl.PROTOCOL_TLS_SERVER, directory)
        self._ca = chain.bundle.decode()

    async def serve(self, respond: Callable[[Any], web.Response], is_secure: bool = False) -> Server:
        server = Server()

        async def handle(request: web.BaseRequest) -> web.Response:
            server.requests.append((request.path, request.headers.get("Authorization")))
            return respond(request)

        runner = web.ServerRunner(web.Server(handle), shutdown_timeout=0.1)
        await runner.setup()
        self._stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=self._tls if is_secure else None).start()
        server.url = f"{'https' if is_secure else 'http'}://127.0.0.1:{runner.addresses[0][1]}"
        return server

    async def get(self, server: Server, login: str = "") -> bytes:
        tls = default_context(cadata=self._ca)
        auths = {"password": Auth("me", "x"), "identity token": Auth(identity_token="x")}
        auths["registry token"] = Auth(registry_token="x")
        endpoint = Endpoint("r.test", server.url, auths.get(login, Auth()), tls)
        if login == "header":
            endpoint = replace(endpoint, headers={"X-Key": "x"})
        if login == "client certificate":
            client_certificates[tls] = ["client.cert"]
        remote = Remote(self._session, endpoint, "k")
        async with remote.request("GET", remote.url("manifests/v1"), "k") as response:
            return await response.read()


@pytest.fixture
async def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lab]:
    monkeypatch.setattr(remote_module, "backoff_s", lambda _: 0)
    async with AsyncExitStack() as stack, Session() as session:
        yield Lab(stack, session, tmp_path)


def registry(realm: str = "/token", token: str = "T", then: Callable | None = None) -> Callable:
    """A registry that requires ``token`` and names ``realm``. It also issues the token itself."""

    def respond(request: web.BaseRequest) -> web.Response:
        if request.path == "/token":
            return web.json_response({"token": token})
        if request.headers.get("Authorization") == f"Bearer {token}":
            return then(request) if then else web.Response(text="content")
        return web.Response(status=401, headers={"WWW-Authenticate": f'Bearer realm="{realm}"'})

    return respond


def redirect(base: str) -> Callable:
    return lambda request: web.Response(status=307, headers={"Location": base + request.path})


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_an_anonymous_request_follows_a_plain_realm(lab: Lab, host: str) -> None:
    tokens = await lab.serve(registry())
    secure = await lab.serve(registry(f"{tokens.url}/token".replace("127.0.0.1", host)), is_secure=True)
    assert await lab.get(secure) == b"content"
    assert tokens.requests == [("/token", None)]
    assert "/token" not in dict(secure.requests)


@pytest.mark.parametrize("login", LOGINS)
async def test_a_request_with_a_login_never_follows_a_plain_realm(lab: Lab, login: str) -> None:
    tokens = await lab.serve(registry())
    secure = await lab.serve(registry(f"{tokens.url}/token".replace("127.0.0.1", "localhost")), is_secure=True)
    with pytest.raises(RegistryError, match="be sent unencrypted"):
        await lab.get(secure, login)
    secure = await lab.serve(registry(f"{tokens.url}/token"), is_secure=True)
    assert await lab.get(secure, login) == b"content"  # from the registry's own port
    assert tokens.requests == []


async def test_a_registry_behind_a_tls_proxy_may_name_its_inner_port(lab: Lab) -> None:
    inner = await lab.serve(lambda _: web.Response(status=404))
    assert await lab.get(await lab.serve(registry(f"{inner.url}/token"), is_secure=True)) == b"content"


async def test_each_target_of_a_redirect_gets_only_its_own_anonymous_token(lab: Lab) -> None:
    storage = await lab.serve(lambda _: web.Response(text="content"))
    second = await lab.serve(registry(token="second", then=redirect(storage.url)))
    first = await lab.serve(registry(token="first", then=redirect(second.url)))
    for _ in range(2):
        assert await lab.get(first) == b"content"
    assert {login for _, login in storage.requests} == {None}
    assert {login for _, login in second.requests} == {None, "Bearer second"}
    assert {login for _, login in first.requests} == {None, "Bearer first"}
    assert second.requests.count(("/token", None)) == 1


@pytest.mark.parametrize("login", LOGINS)
async def test_a_request_with_a_login_never_answers_the_target_of_a_redirect(lab: Lab, login: str) -> None:
    second = await lab.serve(registry())
    first = await lab.serve(redirect(second.url))
    assert await lab.get(first) == b"content"
    second.requests.clear()
    with pytest.raises(RegistryDenied, match=f"refers its clients to {second.url}, which requests a token"):
        await lab.get(first, login)
    assert second.requests == [("/v2/k/manifests/v1", None)]


async def test_the_target_of_a_redirect_is_answered_only_once(lab: Lab) -> None:
    tokens = await lab.serve(registry(token="wrong"))
    second = await lab.serve(registry(f"{tokens.url}/token"))
    with pytest.raises(RegistryDenied):
        await lab.get(await lab.serve(redirect(second.url)))
    assert len(tokens.requests) == 1


async def test_a_chain_of_challenges_ends(lab: Lab) -> None:
    servers = [await lab.serve(registry())]
    for _ in range(4):
        servers.append(await lab.serve(registry(then=redirect(servers[-1].url))))
    with pytest.raises(RegistryDenied):
        await lab.get(servers[-1])
    assert "/token" not in dict(servers[0].requests)


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (200, b'{"token": "other", "access_token": "T"}'),
        (200, b'{"Token": "T", "access_token": null}'),
        (200, b'{"token": "T", "token": null, "scope": "\xe9"}'),
        (200, b'{"token": "T", "expires_in": 1%s}' % (b"0" * 400)),
        (201, b'{"ACCESS_TOKEN": "T"}'),
    ],
    ids=range(5),
)
async def test_the_forms_of_a_token_response(lab: Lab, status: int, body: bytes) -> None:
    tokens = await lab.serve(lambda _: web.Response(status=status, body=body))
    assert await lab.get(await lab.serve(registry(f"{tokens.url}/token"))) == b"content"


@pytest.mark.parametrize(
    "body", [b'{"token": ""}', b'{"token": 1}', b"[]", b"null", b"<html>", b"[" * 9999], ids=range(6)
)
async def test_a_response_without_a_token(lab: Lab, body: bytes) -> None:
    tokens = await lab.serve(lambda _: web.Response(body=body))
    with pytest.raises(RegistryError, match="returned no token"):
        await lab.get(await lab.serve(registry(f"{tokens.url}/token")))


async def test_a_token_service_that_calls_a_get_a_bad_request(lab: Lab) -> None:
    tokens = await lab.serve(
        lambda r: web.json_response({"access_token": "T"}, status=400 if r.method == "GET" else 200)
    )
    assert await lab.get(await lab.serve(registry(f"{tokens.url}/token")), "password") == b"content"


async def test_the_scheme_of_a_redirect_or_realm_may_have_capitals(lab: Lab) -> None:
    tokens = await lab.serve(registry())
    second = await lab.serve(registry(f"{tokens.url.upper()}/token"))
    assert await lab.get(await lab.serve(redirect(second.url.upper()))) == b"content"


@pytest.mark.parametrize("respond", [redirect, registry])
@pytest.mark.parametrize("url", ["http://127.0.0.1:port", "http://127.0.0.1:99999", "http://[::1", "//[::1"])
async def test_an_invalid_url_is_reported(lab: Lab, respond: Callable, url: str) -> None:
    with pytest.raises(RegistryError, match="invalid host or port"):
        await lab.get(await lab.serve(respond(url)))


async def test_a_login_in_a_redirect_does_not_clash_with_the_token(lab: Lab) -> None:
    def add_login(request: web.BaseRequest) -> web.Response:
        return redirect(f"http://me:x@{request.host}")(request)

    with pytest.raises(RegistryError, match=r"not valid in HTTP|too many redirects") as caught:
        await lab.get(await lab.serve(registry(then=add_login)))
    assert "me:x" not in str(caught.value)


async def test_long_headers_are_accepted_up_to_a_limit(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    server = await lab.serve(lambda _: web.Response(text="content", headers={"Set-Cookie": "x" * 900_000}))
    assert await lab.get(server) == b"content"
    monkeypatch.setattr("knarr.network.http_client.RESPONSE_HEAD_BYTES_MAX", 1000)
    with pytest.raises(RegistryError, match="sent invalid HTTP"):
        await lab.get(server)


def test_only_registries_may_lack_secure_renegotiation(tmp_path: Path) -> None:
    legacy = 0x4  # SSL_OP_LEGACY_SERVER_CONNECT
    (tmp_path / "ca.crt").write_bytes(Chain("").bundle)
    for trust in (Trust(), Trust(insecure=True), Trust((tmp_path / "ca.crt",))):
        context = context_for(trust.for_aiohttp())
        assert context.options & legacy and context.options & ssl.OP_NO_RENEGOTIATION
        assert context.verify_mode == (ssl.CERT_NONE if trust.insecure else ssl.CERT_REQUIRED)
    for context in (context_for(None), default_context()):
        assert context.options & legacy == ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).options & legacy
        assert context.verify_mode == ssl.CERT_REQUIRED


def test_the_last_of_repeated_parameters_counts() -> None:
    assert parse_challenges(['Bearer realm="a",Realm="b"'])[0].parameters == {"realm": "b"}


def test_a_scope_without_actions_is_requested_unchanged() -> None:
    assert scopes("aws", "k", "pull") == ["repository:k:pull", "aws"]


def test_the_source_of_a_mount_is_not_mistaken_for_the_repository() -> None:
    requested = scopes("repository:k:pull,push repository:team/k:pull", "k", "pull,push", ["team/k"])
    assert requested == ["repository:k:pull,push", "repository:team/k:pull"]
