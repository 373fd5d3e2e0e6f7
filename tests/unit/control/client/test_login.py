"""Every kubeconfig authentication method for the Kubernetes HTTP API, against a server that checks credentials."""

import asyncio
import base64
import contextlib
import gc
import json
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import web
from support.reservations import free_port as another_port

from knarr.control.client import Client, errors
from knarr.control.client.config import read_target
from knarr.control.client.http import async_transport

pytestmark = pytest.mark.slow

NODES = {"kind": "NodeList", "apiVersion": "v1", "metadata": {"resourceVersion": "7"}, "items": []}


@pytest.fixture
async def asked(authority: Any, free_port: int) -> AsyncIterator[tuple[str, list[tuple[str, str]]]]:
    """A server's URL, and the Authorization header and certificate of each request. It rejects the token "old"."""
    requests: list[tuple[str, str]] = []

    async def handle(request: web.Request) -> web.Response:
        peer_certificate = request.transport.get_extra_info("peercert") if request.transport else None
        subject = dict(part[0] for part in (peer_certificate or {}).get("subject", ()))
        requests.append((request.headers.get("Authorization", ""), subject.get("commonName", "")))
        if request.headers.get("Authorization") == "Bearer old":
            return web.json_response({"kind": "Status", "apiVersion": "v1", "reason": "Unauthorized"}, status=401)
        return web.json_response(NODES, headers={"Warning": '299 - "say \\"please\\""'})

    app = web.Application()
    app.router.add_get("/{path:.*}", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    tls = authority.issue("http-api")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tls.ca)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.load_cert_chain(tls.cert, tls.key)
    await web.TCPSite(runner, "127.0.0.1", free_port, ssl_context=context).start()
    yield f"https://127.0.0.1:{free_port}", requests
    await runner.cleanup()


def config(path: Path, server: str, user: dict[str, Any], **cluster: Any) -> Path:
    context = {"name": "c", "context": {"cluster": "c", "user": "u"}}
    path.write_text(
        json.dumps(
            {
                "clusters": [{"name": "c", "cluster": {"server": server, **cluster}}],
                "users": [{"name": "u", "user": user}],
                "contexts": [context],
                "current-context": "c",
            }
        )
    )
    return path


def plugin(directory: Path, *tokens: str) -> dict[str, Any]:
    """An exec credential plugin that prints the next token on each run."""
    (directory / "tokens").write_text("\n".join(tokens) + "\n")
    script = directory / "login"
    script.write_text(
        'test "$WHO" = me || exit 1\ncd "$(dirname "$0")"\n'
        'printf \'{"kind": "ExecCredential", "status": {"token": "%s"}}\' "$(head -1 tokens)"\n'
        "sed -i 1d tokens\n"
    )
    return {"exec": {"command": "sh", "args": [str(script)], "env": [{"name": "WHO", "value": "me"}]}}


@pytest.mark.parametrize("blocking", [False, True])
async def test_each_kubeconfig_authentication_method_works(
    asked: tuple[str, list[tuple[str, str]]],
    authority: Any,
    tmp_path: Path,
    blocking: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server, requests = asked
    (tmp_path / "netrc").write_text("default login anonymous password for-ftp\n")  # must not be sent to the cluster
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    tls = authority.issue("ann", "developers")
    (tmp_path / "token").write_text("from-file\n")
    users: list[tuple[dict[str, Any], tuple[str, str]]] = [
        ({"client-certificate": str(tls.cert), "client-key": str(tls.key)}, ("", "ann")),
        ({"token": "t"}, ("Bearer t", "")),
        ({"tokenFile": "token"}, ("Bearer from-file", "")),
        ({"username": "ann", "password": "pä"}, ("Basic YW5uOnDDpA==", "")),
        (plugin(tmp_path, "old", "new"), ("Bearer new", "")),
        ({"auth-provider": {"name": "oidc", "config": {"id-token": "id"}}}, ("Bearer id", "")),
        ({}, ("", "")),
    ]
    for user, expected in users:
        path = config(tmp_path / "config", server, user, **{"certificate-authority": str(authority.ca)})
        login = read_target(path).login
        warnings = []
        assert login is not None
        async with Client("", login=login, blocking=blocking, warn=warnings.append) as client:
            await _list_nodes(client, blocking)
        assert requests[-1] == expected
        assert warnings == ['say "please"']


@pytest.mark.parametrize("blocking", [False, True])
async def test_a_renewed_certificate_is_used_without_a_restart(
    asked: tuple[str, list[tuple[str, str]]],
    authority: Any,
    tmp_path: Path,
    blocking: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The kubelet renews its node's certificate, which other programs on the host also use."""
    monkeypatch.setattr(async_transport, "CHECK_S", 0.0)
    server, requests = asked
    user = {"client-certificate": "node.crt", "client-key": "node.key"}
    path = config(tmp_path / "config", server, user, **{"certificate-authority": str(authority.ca)})
    async with contextlib.AsyncExitStack() as stack:
        client: Client | None = None
        for name in ("old", "new"):
            tls = authority.issue(name)
            (tmp_path / "node.key").write_bytes(tls.key.read_bytes())
            (tmp_path / "node.crt").write_bytes(tls.cert.read_bytes())
            if client is None:
                client = await stack.enter_async_context(Client("", login=read_target(path).login, blocking=blocking))
            await _list_nodes(client, blocking)
            await _list_nodes(client, blocking)
        assert [name for _, name in requests] == ["old", "old", "new", "new"]


@pytest.mark.parametrize("blocking", [False, True])
async def test_a_plugins_certificate_is_renewed_before_it_expires(
    asked: tuple[str, list[tuple[str, str]]],
    authority: Any,
    tmp_path: Path,
    blocking: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server, requests = asked
    user = {"exec": {"command": "cat", "args": [str(tmp_path / "issued")]}}
    path = config(tmp_path / "config", server, user, **{"certificate-authority": str(authority.ca)})
    async with Client("", login=read_target(path).login, blocking=blocking) as client:
        for name, year in (("old", 2100), ("new", 2200)):
            tls = authority.issue(name)
            status = {"clientCertificateData": tls.cert.read_text(), "clientKeyData": tls.key.read_text()}
            status["expirationTimestamp"] = f"{year}-01-01T00:00:00Z"
            (tmp_path / "issued").write_text(json.dumps({"kind": "ExecCredential", "status": status}))
            await _list_nodes(client, blocking)
            monkeypatch.setattr("knarr.control.client.http.login.time", SimpleNamespace(time=lambda: 5e9))  # in 2128
    assert [name for _, name in requests] == ["old", "new"]


@pytest.mark.parametrize("blocking", [False, True])
async def test_the_client_gives_up_after_a_token_is_rejected_twice(
    asked: tuple[str, list[tuple[str, str]]], authority: Any, tmp_path: Path, blocking: bool
) -> None:
    user = plugin(tmp_path, *["old"] * 5)
    path = config(tmp_path / "config", asked[0], user, **{"certificate-authority": str(authority.ca)})
    async with Client("", login=read_target(path).login, blocking=blocking) as client:
        with pytest.raises(errors.Unauthorized):
            await _list_nodes(client, blocking)
    assert len(asked[1]) == 2


async def test_the_first_requests_share_their_connections(
    asked: tuple[str, list[tuple[str, str]]], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = config(tmp_path / "config", asked[0], {}, **{"insecure-skip-tls-verify": True})
    async with Client.from_config(path) as client:
        await asyncio.gather(*(_list_nodes(client, False) for _ in range(5)))
    gc.collect()
    assert "Unclosed" not in caplog.text


async def _list_nodes(client: Client, blocking: bool) -> None:
    from knarr.protos.k8s import core_v1_pb2 as core

    async def request() -> None:
        assert (await client.list(core.Node)).resource_version == "7"

    if blocking:  # the test's server needs the event loop
        await asyncio.to_thread(asyncio.run, request())
    else:
        await request()


async def test_the_server_certificate_is_verified_by_ca_and_name(
    asked: tuple[str, list[tuple[str, str]]], authority: Any, tmp_path: Path
) -> None:
    ca = {"certificate-authority": str(authority.ca)}
    accepted: list[dict[str, Any]] = [{"insecure-skip-tls-verify": True}, {**ca, "tls-server-name": "localhost"}]
    rejected: list[dict[str, Any]] = [{}, {**ca, "tls-server-name": "elsewhere.test"}]
    for cluster in (*accepted, *rejected):
        login = read_target(config(tmp_path / "config", asked[0], {}, **cluster)).login
        for blocking in (False, True):
            async with Client("", login=login, blocking=blocking) as client:
                if cluster in accepted:
                    await _list_nodes(client, blocking)
                    continue
                with pytest.raises(errors.Unavailable, match="certificate verify failed"):
                    await _list_nodes(client, blocking)


async def test_a_failing_credential_plugin_reports_the_reason(
    asked: tuple[str, list[tuple[str, str]]], tmp_path: Path
) -> None:
    cases = [
        ({"command": "no-such-login", "installHint": "apt install it"}, "needs the program no-such-login.*apt install"),
        ({"command": "sh", "args": ["-c", "echo expired; exit 3", "secret"]}, "sh exited with code 3: expired$"),
        ({"command": "echo", "args": ["hello"]}, "echo printed no ExecCredential"),
    ]
    for settings, expected in cases:
        path = config(tmp_path / "config", asked[0], {"exec": settings}, **{"insecure-skip-tls-verify": True})
        async with Client.from_config(path) as client:
            with pytest.raises(errors.Unauthorized, match=expected):
                await _list_nodes(client, False)


# --- proxies ---------------------------------------------------------------------------------------------------------


@pytest.fixture(params=["http", "https", "socks5"])
async def proxy(
    request: pytest.FixtureRequest, authority: Any, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[str, list[str]]]:
    """The URL of an authenticating proxy, and the hosts requested from it. It resolves every host to localhost."""
    hosts: list[str] = []

    async def http(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> tuple[str, int] | None:
        head = await reader.readuntil(b"\r\n\r\n")
        is_known = base64.b64encode(b"ann:p@ss") in head
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" if is_known else b"HTTP/1.1 407 Who are you\r\n\r\n")
        host, port = head.split()[1].decode().split(":")
        return (host, int(port)) if is_known else None

    async def socks(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> tuple[str, int] | None:
        await reader.read(100)
        writer.write(b"\5\2")
        if await reader.read(100) != b"\1\3ann\4p@ss":
            return writer.write(b"\1\1")
        writer.write(b"\1\0")
        connect = await reader.read(300)
        writer.write(b"\5\0\0\1" + bytes(6))
        host = connect[5:-2].decode() if connect[3] == 3 else ".".join(map(str, connect[4:-2]))
        return host, int.from_bytes(connect[-2:])

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            if destination := await (socks if request.param == "socks5" else http)(reader, writer):
                hosts.append(destination[0])
                upstream_reader, upstream_writer = await asyncio.open_connection("127.0.0.1", destination[1])
                with contextlib.closing(upstream_writer):
                    await asyncio.gather(copy(reader, upstream_writer), copy(upstream_reader, writer))

    context = None
    port = another_port()
    if request.param == "https":
        tls = authority.issue("proxy")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tls.cert, tls.key)
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca))
    with contextlib.closing(await asyncio.start_server(serve, "127.0.0.1", port, ssl=context)):
        yield f"{request.param}://ann:p%40ss@127.0.0.1:{port}", hosts


@pytest.mark.parametrize("blocking", [False, True])
async def test_a_proxy_is_used_with_its_credentials_unless_no_proxy_matches(
    asked: tuple[str, list[tuple[str, str]]],
    proxy: tuple[str, list[str]],
    authority: Any,
    tmp_path: Path,
    blocking: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    url, hosts = proxy

    async def connect_to(host: str, **cluster: str) -> None:
        trust = {"certificate-authority": str(authority.ca), "tls-server-name": "localhost"}
        path = config(tmp_path / "config", asked[0].replace("127.0.0.1", host), {}, **trust, **cluster)
        async with Client("", login=read_target(path).login, blocking=blocking) as client:
            await _list_nodes(client, blocking)

    await connect_to("cluster.test", **{"proxy-url": url})
    monkeypatch.setenv("https_proxy", url)
    await connect_to("0.0.0.0")  # reaches this host, but is not a loopback address
    await connect_to("127.0.0.1")
    monkeypatch.setenv("no_proxy", "example.test, 0.0.0.0/8")
    await connect_to("0.0.0.0")
    assert hosts == ["cluster.test", "0.0.0.0"]
    for invalid_url, expected in (
        (url.replace("ss@", "secret@"), "through the proxy"),
        ("ftp://a:secret@b", "socks5://"),
    ):
        with pytest.raises(errors.Unavailable, match=expected) as raised:
            await connect_to("cluster.test", **{"proxy-url": invalid_url})
        assert "secret" not in str(raised.value)
