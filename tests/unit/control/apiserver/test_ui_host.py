"""The web UI shows Docker containers only to those who may open the engine's socket."""

import os
import socket
import stat
import struct
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from knarr.containers.engine_access import key_file, proof_of
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.ui.host import MULTIPLEXED, Host, summarize_details
from knarr.control.apiserver.ui.sessions import Sessions
from knarr.control.client import Client

ID = "a" * 64
CONTAINER = {
    "Id": ID,
    "Names": ["/shop-db-1"],
    "Image": "db",
    "ImageID": "sha256:1",
    "Mounts": [{"Name": "shop_data"}],
    "Command": "db",
    "State": "exited",
    "Status": "Exited (1) 2 minutes ago",
    "Labels": {"com.docker.compose.project": "shop", "password": "open-sesame"},
    "Ports": [{"PrivatePort": 5432, "Type": "tcp"}],
}
DETAILS = {
    "State": {"Status": "exited", "ExitCode": 1, "StartedAt": "2020-01-01T00:00:00.123456789Z"},
    "RestartCount": 0,
    "Config": {"Env": ["PASSWORD=open-sesame"]},
}


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
def engine_socket() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:  # the path of a socket must be short
        yield Path(directory, "docker.sock")


@pytest.fixture
async def engine_requests(engine_socket: Path) -> AsyncIterator[list[str]]:
    """The requests that a mock engine has received."""
    requests = []

    async def handle(request: web.BaseRequest) -> web.Response:
        requests.append(f"{request.method} {request.path.removeprefix('/v1.45')}")
        if request.path.endswith("/logs"):
            frames = (struct.pack(">BxxxI", 1, len(line)) + line for line in (b"Error: one\n", b"<b>\n"))
            return web.Response(body=b"".join(frames), content_type=MULTIPLEXED)
        if request.path.endswith("/volumes"):
            volume = {"Name": "shop_data", "Labels": None, "CreatedAt": "", "Options": {"o": "password=open-sesame"}}
            return web.json_response({"Volumes": [volume]})
        if request.path.endswith("/images/json"):
            return web.json_response([{"Id": "sha256:1", "RepoTags": None, "Size": 1, "Created": 1}])
        return web.json_response(DETAILS if ID in request.path else [CONTAINER])

    runner = web.ServerRunner(web.Server(handle))
    await runner.setup()
    await web.UnixSite(runner, str(engine_socket)).start()
    yield requests
    await runner.cleanup()


def test_the_key_is_readable_only_by_those_who_may_open_the_socket(engine_socket: Path) -> None:
    host = Host(engine_socket)
    key = key_file(engine_socket)
    host.publish_key()
    assert not key.exists() and not host.accepts("secret", proof_of(b"", "secret")), "there is no engine"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(engine_socket))
    os.chown(engine_socket, -1, group := 4321 if os.geteuid() == 0 else os.getegid())
    earlier = ""
    for socket_mode, key_mode in ((0o660, 0o440), (0o755, 0o400)):
        engine_socket.chmod(socket_mode)
        host.publish_key()
        assert (stat.S_IMODE(key.stat().st_mode), key.stat().st_gid) == (key_mode, group)
        assert not host.accepts("secret", earlier)
        assert host.accepts("secret", earlier := proof_of(key.read_bytes(), "secret"))


def test_the_panel_has_every_mount_and_the_events_that_the_engine_has_forgotten() -> None:
    mounts = [
        {"Type": "volume", "Name": "data", "Destination": "/data", "RW": True},
        {"Type": "bind", "Source": "/srv", "Destination": "/srv", "RW": False},
        {"Type": "tmpfs", "Source": "", "Destination": "/run", "RW": True},
    ]
    details = {
        "Created": "1970-01-01T00:00:01Z",
        "State": {"Status": "exited", "ExitCode": 0, "OOMKilled": False},
        "Mounts": mounts,
        "HostConfig": {"Tmpfs": {"/tmp": "", "/ro": "size=1m,ro"}, "AutoRemove": False, "NanoCpus": 0, "Memory": 0},
        "NetworkSettings": {"Networks": {}},
        "Knarr": {"WasStopped": True},
    }
    details["State"] |= {"StartedAt": "1970-01-01T00:00:02Z", "FinishedAt": "1970-01-01T00:00:03.000000001Z"}
    stats = {"memory_stats": {}, "cpu_stats": {"cpu_usage": {"total_usage": 0}}}
    for retained in ([], [{"timeNano": 3 * 10**9, "Action": "stop", "Actor": {"Attributes": {}}}]):
        summary = summarize_details(details, stats, retained)
        events = sorted((event["at"], event["action"]) for event in summary["events"])
        assert events == [(1000, "create"), (2000, "start"), (3000, "die"), (3000, "stop")]
    assert summary["mounts"] == [
        *("data → /data", "/srv → /srv (read-only)", "tmpfs → /run", "tmpfs → /tmp", "tmpfs → /ro (read-only)")
    ]


def test_engine_access_outlives_a_restart_as_it_was() -> None:
    before, after = Sessions(), Sessions()
    tickets = [before.enter(before.invite(User("ann")), 7, has_access) or "" for has_access in (True, False)]
    after.load(before.dump())
    sessions = [after.session_of(after.token_for(ticket, 7) or "") for ticket in tickets]
    assert [session.has_engine_access for session in sessions] == [True, False]


async def test_containers_need_a_proof_of_engine_access(
    store: Any, make_server: Any, engine_socket: Path, engine_requests: list[str]
) -> None:
    server = make_server(store.url, ui_listen="127.0.0.1:0", ui_engine_socket=engine_socket)
    await server.start()
    async with Client(server.address) as client:
        admin, other, owner = [await client.open_page() for _ in range(3)]
    proof = proof_of(key_file(engine_socket).read_bytes(), owner.secret)
    async with aiohttp.ClientSession(owner.address.removesuffix("/ui/")) as http:

        async def sign_in(secret: str, proof: str) -> dict[str, Any]:
            async with http.post("/ui/session", data=secret, headers={"Knarr-Engine-Proof": proof}) as response:
                return dict(await response.json())

        async def send(path: str, session: dict[str, Any], method: str = "GET") -> tuple[int, str]:
            headers = {"Authorization": f"Bearer {session['token']}"}
            async with http.request(method, f"/ui/host/{path}", headers=headers) as response:
                return response.status, await response.text()

        assert (await send("network", {"token": ""}))[0] == (await send("containers", {"token": ""}))[0] == 401
        first = await sign_in(admin.secret, "")
        renewed = await sign_in(first["ticket"], proof)
        for session in (first, renewed, await sign_in(other.secret, proof)):
            assert not session["engine"] and (await send("network", session))[0] == 200
            assert (await send("containers", session))[0] == (await send(f"containers/{ID}/log", session))[0] == 403
            assert (await send("images", session))[0] == (await send("volumes", session))[0] == 403
            assert (await send(f"containers/{ID}/details", session))[0] == 403
            assert (await send(f"containers/{ID}/stop", session, "POST"))[0] == 403
            with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                headers = {"Authorization": f"Bearer {session['token']}"}
                await http.ws_connect(f"/ui/host/containers/{ID}/exec?command=sh", headers=headers)
        assert not engine_requests

        session = await sign_in(owner.secret, proof)
        status, containers = await send("containers", session)
        assert status == 200 and '"project": "shop"' in containers and "open-sesame" not in containers
        assert '"health": "failing"' in containers and '"errorLine": "Error: one"' in containers
        assert await send(f"containers/{ID}/log", session) == (200, "Error: one\n<b>\n")
        assert (await send(f"containers/{ID}/log?since=yesterday", session))[0] == 400
        assert (await send(f"containers/{ID}/json", session))[0] == 404
        assert (await send("containers", session, "POST"))[0] >= 400
        assert engine_requests == [
            f"GET /containers/{path}" for path in ("json", f"{ID}/json", f"{ID}/logs", f"{ID}/logs")
        ]
        for path in ("images", "volumes"):
            status, items = await send(path, session)
            assert status == 200 and '"containers": ["shop-db-1"]' in items and "open-sesame" not in items

        async with http.post("/ui/session?readOnly=true", data=session["ticket"]) as response:
            read_only = await response.json()
        assert (await send(f"containers/{ID}/stop", read_only, "POST"))[0] == 403
        assert (await send(f"containers/{ID}/kill", session, "POST"))[0] == 404
        assert (await send(f"containers/{ID}/stop", session, "POST"))[0] == 200
        assert [request for request in engine_requests if "POST" in request] == [f"POST /containers/{ID}/stop"]
    await server.stop()
