"""Source ranges and basic authentication, from the annotations of an Ingress to the response."""

import asyncio
import base64
from collections.abc import AsyncIterator, Callable
from typing import Any
from unittest.mock import Mock

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from support.http_proxies import ingress, ingress_plan
from yarl import URL

from knarr.control.api.networking import ingress_annotations
from knarr.control.api.networking.ingress import CONTROLLER, write_warnings
from knarr.protos.k8s.core_v1_pb2 import Secret
from knarr.protos.k8s.networking_v1_pb2 import IngressClass
from knarr.proxy.ingress import passwords
from knarr.proxy.ingress.access import Access
from knarr.proxy.ingress.client import ClientConnection
from knarr.proxy.ingress.state import Listener, ServerState

HASHES = [
    "$apr1$abcd1234$3pXHI0bijMAuO3UU4f.E./",
    "$5$abcd1234$Nfm/fCBaDNiM2UbnvQqMg8rYPxPz/lhQG5iY1.E9VI8",
    "$2y$04$abcdefghijklmnopqrstuuinwY/tkBVrn3xrxQI/TgnMHhkvl85RW",
    "{SHA}CEo1Ae3vaEXy8eQZjsOiuBz1xrw=",
    "{PLAIN}sesame",
]
BASIC = {"auth-type": "basic", "auth-secret": "users", "auth-realm": "Staff"}
SECRETS = {
    "default/users": Secret(type="Opaque", data={"auth": f"# staff\nann:{HASHES[0]}\n".encode()}),
    "default/map": Secret(type="Opaque", data={"ann": HASHES[1].encode()}),
    "default/clear": Secret(type="Opaque", data={"auth": b"ann:sesame"}),
}


@pytest.fixture
async def get() -> AsyncIterator[Callable[..., Any]]:
    """``get(annotations)`` requests a restricted path, next to an unrestricted Ingress for the same backend."""

    async def backend(request: web.BaseRequest) -> web.Response:
        return web.Response(text=request.headers.get("Authorization", "") + await request.text())

    listener = Listener("kube-system/ingress:80")
    state = ServerState()
    server = await asyncio.get_running_loop().create_server(lambda: ClientConnection(state, listener), "127.0.0.1", 0)
    async with server, RawTestServer(backend) as upstream, aiohttp.ClientSession() as session:

        async def request(annotations: dict[str, str], login: str = "", path: str = "/private") -> tuple[int, str]:
            config = ingress_plan([ingress(annotations), ingress({}, "/")], SECRETS)
            for target in config["targets"].values():
                target["backends"] = [["127.0.0.1", upstream.port]]
            state.follow(config)
            url = URL(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}{path}", encoded=True)
            headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
            async with session.post(url, headers=headers, data="body") as response:
                return response.status, response.headers.get("WWW-Authenticate") or await response.text()

        yield request
        await state.drain(0)


@pytest.mark.parametrize("hashed", HASHES)
def test_password_hashes_are_verified(hashed: str) -> None:
    assert ingress_annotations.PASSWORD_HASH.fullmatch(hashed)
    assert passwords.verify(b"sesame", hashed.encode())
    assert not any(passwords.verify(wrong, hashed.encode()) for wrong in (b"", b"Sesame", b"sesame\0x"))


async def test_basic_authentication(get: Callable[..., Any]) -> None:
    for _ in range(4):  # also once the credentials are cached
        assert await get(BASIC, "ann:sesame") == (200, "body")
        for login in ("", "ann:wrong", "bob:sesame", "ann"):
            assert await get(BASIC, login) == (401, 'Basic realm="Staff"')
    assert await get(BASIC, path="/public") == (200, "body")
    as_map = {**BASIC, "auth-secret": "default/map", "auth-secret-type": "auth-map"}
    assert await get(as_map, "ann:sesame") == (200, "body")


async def test_an_unnormalized_path_does_not_bypass_a_restriction(get: Callable[..., Any]) -> None:
    for path in ("/x/../private", "//private", "/./private/a", "/x/%2e%2e/private", "/x%23/../private", "/private%2Fa"):
        assert (await get(BASIC, path=path))[0] == 401, path
    for path in ("/private;a/b", "/;a/private", "/private%5Ca", "/x/..;/private", "/x%2F..%2Fprivate"):
        assert (await get(BASIC, path=path))[0] == 400, path
    for path in ("/x/../public", "/public;a/b%5Cc%2Fd", "/private/../public"):
        assert (await get(BASIC, path=path))[0] == 200, path
    assert (await get(BASIC, "ann:sesame", "/private/a;b/c%2Fd"))[0] == 200


async def test_source_ranges(get: Callable[..., Any]) -> None:
    for annotations, status in (
        ({"whitelist-source-range": "192.0.2.0/24"}, 403),
        ({"allowlist-source-range": "192.0.2.0/24, ::1, 127.0.0.1"}, 200),
        ({"denylist-source-range": "192.0.2.0/24"}, 200),
        ({"allowlist-source-range": "127.0.0.0/8", "denylist-source-range": "127.0.0.1/32"}, 403),
        ({**BASIC, "allowlist-source-range": "192.0.2.0/24"}, 403),
    ):
        assert (await get(annotations, "ann:sesame"))[0] == status, annotations


async def test_a_restriction_that_cannot_be_enforced_blocks_the_ingress(get: Callable[..., Any]) -> None:
    for annotations in (
        {"auth-url": "http://login.test"},
        {"auth-tls-secret": "default/ca"},
        {"configuration-snippet": "deny all;"},
        {"allowlist-source-range": "office"},
        {"auth-secret": "users"},
        {**BASIC, "auth-type": "digest"},
        *({**BASIC, "auth-secret": name} for name in ("missing", "other/users", "clear", "map")),
    ):
        assert (await get(annotations, "ann:sesame"))[0] == 503, annotations
    assert (await get({"proxy-body-size": "1m", "enable-modsecurity": "false"}))[0] == 200


@pytest.mark.parametrize("name", ["knarr", "nginx"])
def test_unsupported_annotations_cause_warnings(name: str) -> None:
    new = ingress({"enable-cors": "true", "auth-url": "x", "use-regex": "true"})
    new.spec.ingressClassName = name
    ignored, blocked = write_warnings(new, {name: IngressClass(spec={"controller": CONTROLLER})})
    assert "enable-cors is not supported" in ignored and "not served" in blocked and "auth-url" in blocked
    assert [*write_warnings(new, {})][1:] == [ignored, blocked]
    assert not [*write_warnings(new, {name: IngressClass(spec={"controller": "k8s.io/ingress-nginx"})})]


@pytest.mark.parametrize(
    ("name", "quiet", "warned"),
    [
        ("proxy-body-size", ["0", "1m", "50M", "1g", "2048k"], ["512k", "100", "big"]),
        ("proxy-read-timeout", ["60", "3600", "600s"], ["5"]),
        ("proxy-buffer-size", ["128k"], []),
        ("proxy-request-buffering", ["off"], ["on"]),
        ("canary", ["false"], ["true", "yes"]),
    ],
)
def test_only_a_value_that_would_matter_causes_a_warning(name: str, quiet: list[str], warned: list[str]) -> None:
    values = quiet + warned
    assert [value for value in values if any(ingress_annotations.ignored_annotations(ingress({name: value})))] == warned


def test_a_deny_list_applies_without_an_allow_list() -> None:
    access = Access({"deny": ["192.0.2.0/24"]})
    addresses = ["192.0.2.7", "::ffff:192.0.2.7", "unknown", "198.51.100.7"]
    assert [address for address in addresses if access.check_source(address) is None] == ["198.51.100.7"]


@pytest.mark.parametrize("hashed", [b"", b"!", b"*0", b"{SHA}a"])
@pytest.mark.parametrize("has_crypt", [True, False])
def test_no_password_matches_an_unusable_hash(hashed: bytes, has_crypt: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not has_crypt:
        monkeypatch.setattr(passwords, "crypt", Mock(side_effect=FileNotFoundError))
    assert not any(passwords.verify(password, hashed) for password in (b"", b"any", hashed))
