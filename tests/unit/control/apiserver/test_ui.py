"""The web UI's listener: sign-in, sessions, and the content that it serves."""

import asyncio
import base64
import json
import os
import socket
import time
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest

from knarr.control.apiserver.identity import User
from knarr.control.apiserver.ui import server as ui_server
from knarr.control.apiserver.ui.sessions import INVITATION_S, SESSION_S, Sessions
from knarr.control.client import Client, errors
from knarr.linux.socket_owner import find_owner, owner_of
from knarr.streams import bearer

ANN = User("ann", ("staff",))
PODS = "/api/v1/pods"


def test_a_sign_in_secret_is_single_use_and_expires() -> None:
    now = [0.0]
    sessions = Sessions(lambda: now[0])
    secret = sessions.invite(ANN)
    late = sessions.invite(ANN)
    token = sessions.token_for(sessions.enter(secret, 7) or "", 7)
    assert token is not None and sessions.user_of(token) == ANN
    assert sessions.enter(secret, 7) is None and sessions.user_of(secret) is None
    now[0] = INVITATION_S
    assert sessions.enter(late, 7) is None
    now[0] = SESSION_S - 1
    assert sessions.user_of(token) == ANN
    now[0] = SESSION_S
    assert sessions.user_of(token) is None


def test_signing_out_revokes_the_session() -> None:
    sessions = Sessions()
    ticket = sessions.enter(sessions.invite(ANN), 7) or ""
    token, other_tab = (sessions.token_for(ticket, 7) or "" for _ in range(2))
    sessions.leave(token)
    sessions.leave("never there")
    assert (sessions.user_of(token), sessions.user_of(other_tab), sessions.token_for(ticket, 7)) == (None, None, None)
    assert not Sessions().load(sessions.dump())


def test_setting_the_clock_back_does_not_prolong_a_session() -> None:
    now = [1e9]
    sessions = Sessions(lambda: now[0])
    token = sessions.token_for(sessions.enter(sessions.invite(ANN), 7) or "", 7) or ""
    assert sessions.user_of(token) == ANN
    now[0] -= 86400
    assert sessions.user_of(token) is None


def test_after_a_restart_only_the_same_linux_user_gets_a_token_for_a_ticket() -> None:
    before = Sessions()
    after = Sessions()
    user = User("bob", ("staff",), asker=ANN, valid_from_s=5.0)
    ticket, ownerless = (before.enter(before.invite(user), owner) or "" for owner in (7, None))
    token = before.token_for(ticket, 7) or ""
    assert ticket not in before.dump() and after.load(before.dump())
    assert after.user_of(token) is None and after.user_of(ticket) is None
    assert (after.token_for(ticket, 8), after.token_for(ticket, None), after.token_for(ownerless, None)) == (None,) * 3
    resumed = after.user_of(after.token_for(ticket, 7) or "")
    assert resumed == user and (resumed.asker, resumed.valid_from_s) == (ANN, 5.0)


def test_a_bearer_token_is_extracted_from_websocket_subprotocols() -> None:
    token = "0_-~" * 11
    protocol = bearer.PREFIX + base64.urlsafe_b64encode(token.encode()).decode().rstrip("=")
    assert bearer.split(f"v1.watch, {protocol},v2") == (["v1.watch", "v2"], token)
    assert bearer.split("v1.watch") == (["v1.watch"], None)
    assert bearer.split(f"{bearer.PREFIX}!") == ([], "")


def test_the_owner_of_a_connection_is_the_owner_of_the_client_socket() -> None:
    lines = [
        "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode",
        "   0: 0100007F:1D38 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        0 1 1",
        "   1: 0100007F:C350 0100007F:1D38 01 00000000:00000000 00:00000000 00000000  1000        0 2 1",
    ]
    assert find_owner(lines, ("127.0.0.1", 50000), ("127.0.0.1", 7480)) == 1000
    assert find_owner(lines, ("127.0.0.1", 50001), ("127.0.0.1", 7480)) is None


def test_the_owner_of_a_live_connection_is_read_from_the_kernel() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        served, _ = server.accept()
        with served:
            assert owner_of(client.getsockname(), served.getsockname()) == os.geteuid()
            endpoints = client.getsockname(), served.getsockname()
            client.close()
            assert owner_of(*endpoints) is None, "the kernel shows a closed socket as root's"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def client(store: Any, make_server: Any) -> AsyncIterator[Client]:
    server = make_server(store.url, ui_listen="127.0.0.1:0")
    await server.start()
    async with Client(server.address) as client:
        yield client
    await server.stop()


async def test_a_browser_signs_in_once_and_has_its_users_permissions(client: Client) -> None:
    me = os.geteuid()
    invited = await client.open_page(owner=me)
    other = await client.open_page(owner=me + 1)
    async with aiohttp.ClientSession(invited.address.removesuffix("/ui/")) as http:

        async def send(method: str, path: str, data: str | None = None, **headers: str) -> tuple[int, str]:
            async with http.request(method, path, data=data, headers=headers) as response:
                assert "frame-ancestors 'none'" in response.headers["Content-Security-Policy"]
                assert "Access-Control-Allow-Origin" not in response.headers and not response.cookies
                return response.status, await response.text()

        assert (await send("GET", "/"))[1].startswith("<!doctype html>")
        assert (await send("GET", "/ui/main.js"))[0] == 200
        assert (await send("GET", "/ui/..%2Fserver.py"))[0] == 404
        assert (await send("GET", "/ui/", Host="attacker.test"))[0] == 403
        assert (await send("GET", PODS))[0] == 401
        assert (await send("GET", PODS, Authorization=f"Bearer {invited.secret}"))[0] == 401

        assert (await send("POST", "/ui/session", invited.secret, Origin="http://attacker.test"))[0] == 403
        assert (await send("POST", "/ui/session", other.secret))[0] == 403, "it is for the browser of another user"
        status, body = await send("POST", "/ui/session", invited.secret)
        assert status == 200
        assert (await send("POST", "/ui/session", invited.secret))[0] == 401, "it works once"

        token = json.loads(body)["token"]
        status, pods = await send("GET", PODS, Authorization=f"Bearer {token}")
        assert status == 200 and json.loads(pods)["kind"] == "PodList"
        await _check_watch(http, token, json.loads(pods)["metadata"]["resourceVersion"])

        reader = json.loads((await send("POST", "/ui/session?readOnly=true", json.loads(body)["ticket"]))[1])["token"]
        settings = "/api/v1/namespaces/default/configmaps/settings"
        for method in ("POST", "PUT", "PATCH", "DELETE"):
            status, text = await send(method, settings, "{}", Authorization=f"Bearer {reader}")
            assert status == 403 and "Allow changes" in text
        assert (await send("DELETE", settings, Authorization=f"bearer  {reader}"))[0] == 403
        assert (await send("GET", settings, Authorization=f"Bearer {reader}"))[0] == 200

        assert (await send("DELETE", "/ui/session", Authorization=f"Bearer {token}"))[0] == 204
        assert (await send("GET", PODS, Authorization=f"Bearer {token}"))[0] == 401


@pytest.mark.parametrize("end", ["sign-out", "expiry"])
async def test_the_streams_of_a_session_close_when_it_ends(
    end: str, store: Any, make_server: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    skipped_s = 0.0
    monkeypatch.setattr(ui_server, "Sessions", lambda: Sessions(lambda: time.time() + skipped_s))
    monkeypatch.setattr("knarr.control.apiserver.ui.sessions.CLOCK_CHECK_S", 0.05 if end == "expiry" else 1e6)
    server = make_server(store.url, ui_listen="127.0.0.1:0")
    await server.start()
    async with Client(server.address) as client, aiohttp.ClientSession() as http, asyncio.timeout(30):

        async def watch_pods() -> tuple[str, dict[str, str], aiohttp.ClientWebSocketResponse]:
            page = await client.open_page()
            async with http.post(f"{page.address}session", data=page.secret) as response:
                token = (await response.json())["token"]
            login = bearer.PREFIX + base64.urlsafe_b64encode(token.encode()).decode().rstrip("=")
            origin = page.address.removesuffix("/ui/")
            watch = await http.ws_connect(f"{origin}{PODS}?watch=true", protocols=["v1.watch", login])
            return origin, {"Authorization": f"Bearer {token}"}, watch

        origin, headers, watch = await watch_pods()
        plain = await http.get(f"{origin}{PODS}?watch=true", headers=headers)
        skipped_s = 3600
        *_, other_watch = await watch_pods()
        if end == "expiry":
            skipped_s = SESSION_S
        else:
            assert (await http.delete(f"{origin}/ui/session", headers=headers)).status == 204
        assert [message async for message in watch] == []
        with pytest.raises(aiohttp.ClientError):
            await plain.read()
        assert (await http.delete(f"{origin}/ui/session", headers=headers)).status == 401
        with pytest.raises(TimeoutError):
            await other_watch.receive(timeout=0.1)
        await other_watch.close()
    await server.stop()


async def _check_watch(http: aiohttp.ClientSession, token: str, version: str) -> None:
    """A browser's WebSocket passes its token as a subprotocol, and receives one message per event."""
    login = bearer.PREFIX + base64.urlsafe_b64encode(token.encode()).decode().rstrip("=")
    path = f"/api/v1/configmaps?watch=true&resourceVersion={version}"
    async with http.ws_connect(path, protocols=["v1.watch", login]) as socket:
        assert socket.protocol == "v1.watch"
        settings = {"metadata": {"name": "settings"}}
        headers = {"Authorization": f"Bearer {token}"}
        async with http.post("/api/v1/namespaces/default/configmaps", json=settings, headers=headers) as response:
            assert response.status == 201
        event = await socket.receive_json(timeout=30)
        assert (event["type"], event["object"]["metadata"]["name"]) == ("ADDED", "settings")
    with pytest.raises(aiohttp.WSServerHandshakeError):
        await http.ws_connect(path, protocols=["v1.watch", login[:-3]])


async def test_an_apiserver_without_a_web_ui_suggests_the_flag(store: Any, make_server: Any) -> None:
    server = make_server(store.url)
    await server.start()
    async with Client(server.address) as client:
        with pytest.raises(errors.ApiError, match="--ui-listen"):
            await client.open_page()
    await server.stop()


async def test_a_read_only_session_gets_verdicts(client: Client) -> None:
    page = await client.open_page()
    subject = {"apiVersion": "v1", "plural": "pods", "object": {"status": {"phase": "Succeeded"}}}
    async with aiohttp.ClientSession(page.address.removesuffix("/ui/")) as http:
        async with http.post("/ui/verdicts", json={"subjects": [subject]}) as response:
            assert response.status == 401
        async with http.post("/ui/session?readOnly=true", data=page.secret) as response:
            http.headers["Authorization"] = f"Bearer {(await response.json())['token']}"
        async with http.post("/ui/verdicts", json={"subjects": [subject]}) as response:
            assert (await response.json())["verdicts"][0]["health"] == "completed"
        async with http.post("/ui/verdicts", data="{") as response:
            assert response.status == 400
