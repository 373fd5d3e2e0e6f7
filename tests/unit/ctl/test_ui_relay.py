"""The requests that ``ctl ui`` sends to Kubernetes' API server for a browser."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from knarr.control.client.config import ActAs, Target
from knarr.control.client.http.login import Login
from knarr.ctl.ui.relay import serving, upstream_call
from knarr.streams.channels import RESIZE
from knarr.streams.resize import SizeReader

VIEWER = ActAs("viewer", ["guests"])
AS_VIEWER = [("impersonate-user", "viewer"), ("impersonate-group", "guests")]


def test_a_request_impersonates_the_user_of_the_flags_whatever_the_browser_sends():
    headers = {"Accept": "text/plain", "Impersonate-User": "admin", "Authorization": "Bearer session", "Cookie": "a=b"}
    assert upstream_call("GET", "/api", headers, b"", VIEWER).headers == [("Accept", "text/plain"), *AS_VIEWER]
    assert upstream_call("GET", "/api", headers, b"", ActAs()).headers == [("Accept", "text/plain")]


@pytest.fixture
async def received():
    """The method and the identifying headers of each request that has reached the API server."""
    return []


@pytest.fixture
async def browser(received):
    """The browser of an administrator who ran ``ctl ui --as viewer``, and the secret in its link."""

    async def api_server(request):
        headers = [(name.lower(), value) for name, value in request.headers.items()]
        received.append((request.method, [pair for pair in headers if pair[0].startswith(("imp", "auth"))]))
        socket = web.WebSocketResponse()
        if not socket.can_prepare(request):
            return web.Response()
        await socket.prepare(request)
        if "hangup" in request.query:
            await socket.send_bytes(await socket.receive_bytes())
        return socket

    async def review(obj):
        return obj

    @asynccontextmanager
    async def client(blocking):
        yield SimpleNamespace(create=review)

    async with RawTestServer(api_server) as server:
        url = f"http://127.0.0.1:{server.port}"
        target = Target(url, None, login=Login(url), act_as=VIEWER)
        async with serving(SimpleNamespace(target=lambda: target, client=client), None) as invite:
            address, secret = await invite(None)
            async with aiohttp.ClientSession(address.removesuffix("/ui/")) as http:
                yield http, secret


async def sign_in(http, secret, **parameters):
    async with http.post("/ui/session", data=secret, params=parameters) as response:
        return {"Authorization": f"Bearer {(await response.json())['token']}"}


async def status_of(http, method, path="/api/v1/pods", **options):
    async with http.request(method, path, **options) as response:
        return response.status


async def test_reads_writes_and_streams_all_act_as_that_user(browser, received):
    http, secret = browser
    headers = await sign_in(http, secret) | {"Impersonate-Group": "system:masters"}
    assert [await status_of(http, method, headers=headers) for method in ("GET", "DELETE")] == [200, 200]
    async with http.ws_connect("/api/v1/namespaces/a/pods/web/exec", headers=headers):
        assert received == [("GET", AS_VIEWER), ("DELETE", AS_VIEWER), ("GET", AS_VIEWER)]


async def test_the_relay_asks_for_the_hangup_of_a_terminal_without_waiting_for_the_browser(browser):
    http, secret = browser
    headers = await sign_in(http, secret)
    async with http.ws_connect("/api/v1/namespaces/a/pods/web/exec?hangup=true", headers=headers) as socket:
        echoed = await socket.receive_bytes(timeout=30)
    sizes = SizeReader()
    assert echoed[0] == RESIZE and sizes.feed(echoed[1:]) and sizes.wants_hangup


async def test_nothing_is_relayed_without_a_session(browser, received):
    http, secret = browser
    for headers in ({}, {"Authorization": f"Bearer {secret}"}):
        for method, path in (("GET", "/api/v1/pods"), ("DELETE", "/api/v1/pods"), ("GET", "/knarr/v1/why")):
            assert await status_of(http, method, path, headers=headers) == 401
        with pytest.raises(aiohttp.WSServerHandshakeError, match="401"):
            await http.ws_connect("/api/v1/pods", headers=headers)
    assert not received


async def test_a_read_only_token_and_another_host_name_are_refused(browser, received):
    http, secret = browser
    headers = await sign_in(http, secret, readOnly="true")
    assert [await status_of(http, method, headers=headers) for method in ("POST", "PUT", "PATCH", "DELETE")] == [
        403
    ] * 4
    assert await status_of(http, "GET", headers=headers | {"Host": "rebound.test"}) == 403
    assert not received


async def test_only_the_files_of_the_ui_are_served_without_a_session(browser):
    http, _ = browser
    paths = ["/ui/index.html", "/ui/..%2Fstatic%2Findex.html", "/ui/host/network"]
    assert [await status_of(http, "GET", URL(path, encoded=True)) for path in paths] == [200, 404, 401]
