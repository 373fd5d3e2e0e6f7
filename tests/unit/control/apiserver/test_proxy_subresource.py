"""The proxy subresource: HTTP requests that go through the apiserver to pods, services and nodes."""

from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from yarl import URL

from knarr.control.apiserver.rest import link_rewriting

DEFAULT_NAMESPACE = "/api/v1/namespaces/default"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def backend(address: str) -> AsyncIterator[int]:
    """A web server that echoes each request."""

    async def handle(request: web.Request) -> web.StreamResponse:
        if request.path == "/socket":
            socket = web.WebSocketResponse(protocols=["chat"])
            await socket.prepare(request)
            async for message in socket:
                await socket.send_str(f"heard {message.data}")
            return socket
        if request.path == "/page":
            return web.Response(
                text='<a class=x href="/next?a=1">next</a> <a href="near">near</a>', content_type="text/html"
            )
        if request.path == "/moved":
            return web.Response(status=302, headers={"Location": "/elsewhere"})
        headers = {name: request.headers.get(name) for name in ("Authorization", "X-Forwarded-Uri", "X-Mine")}
        return web.json_response(
            {"method": request.method, "url": request.rel_url.raw_path_qs, "body": await request.text(), **headers},
            status=418 if request.path == "/teapot" else 200,
        )

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, address, 0)
    await site.start()
    yield runner.addresses[0][1]
    await runner.cleanup()


@pytest.fixture
async def http(store: Any, make_server: Any, free_port: int) -> AsyncIterator[aiohttp.ClientSession]:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as session:
        yield session
    await server.stop()


async def put(http: aiohttp.ClientSession, path: str, body: dict[str, Any]) -> None:
    async with http.post(path, json=body) as response:
        assert response.status == 201, await response.text()


@pytest.fixture
async def pod(http: aiohttp.ClientSession, backend: int, address: str) -> str:
    ports = [{"name": "web", "containerPort": backend}]
    spec = {"containers": [{"name": "c", "image": "i", "ports": ports}]}
    await put(http, f"{DEFAULT_NAMESPACE}/pods", {"metadata": {"name": "a"}, "spec": spec})
    merge = {"Content-Type": "application/merge-patch+json"}
    status = {"status": {"podIP": address, "phase": "Running"}}
    async with http.patch(f"{DEFAULT_NAMESPACE}/pods/a/status", json=status, headers=merge) as response:
        assert response.status == 200, await response.text()
    return f"{DEFAULT_NAMESPACE}/pods/a"


@pytest.mark.needs("ip")
async def test_a_request_reaches_the_pod_as_it_was_sent(http: aiohttp.ClientSession, pod: str, backend: int) -> None:
    for name in ("a", f"a:{backend}", "a:web", "http:a:"):
        path = f"{DEFAULT_NAMESPACE}/pods/{name}/proxy"
        url = URL(f"{path}/x%20y/?q=a%2Fb", encoded=True)
        for method in ("GET", "POST", "PUT", "PATCH", "DELETE"):
            headers = {"Authorization": "Bearer secret", "X-Mine": "kept"}
            async with http.request(method, url, data=b"body", headers=headers) as response:
                assert response.status == 200, await response.text()
                echo = await response.json()
            assert (echo["method"], echo["url"], echo["body"]) == (method, "/x%20y/?q=a%2Fb", "body")
            assert (echo["Authorization"], echo["X-Mine"], echo["X-Forwarded-Uri"]) == (None, "kept", path)
    async with http.get(f"{pod}/proxy/teapot") as response:
        assert response.status == 418


@pytest.mark.needs("ip")
async def test_links_and_redirects_are_rewritten_to_the_proxy_path(http: aiohttp.ClientSession, pod: str) -> None:
    async with http.get(f"{pod}/proxy/page") as response:
        text = await response.text()
        assert text == f'<a class=x href="{pod}/proxy/next?a=1">next</a> <a href="near">near</a>'
    async with http.get(f"{pod}/proxy/moved", allow_redirects=False) as response:
        assert (response.status, response.headers["Location"]) == (302, f"{pod}/proxy/elsewhere")
    async with http.get(f"{pod}/proxy?a=1", allow_redirects=False) as response:
        assert (response.status, response.headers["Location"]) == (301, f"{pod}/proxy/?a=1")


@pytest.mark.needs("ip")
async def test_a_websocket_reaches_the_pod(http: aiohttp.ClientSession, pod: str) -> None:
    async with http.ws_connect(f"{pod}/proxy/socket", protocols=["chat"]) as socket:
        assert socket.protocol == "chat"
        await socket.send_str("me")
        assert await socket.receive_str() == "heard me"


@pytest.mark.needs("ip")
async def test_a_service_is_reached_through_a_ready_endpoint(
    http: aiohttp.ClientSession, backend: int, address: str
) -> None:
    ports = [{"name": "web", "port": 80}, {"name": "other", "port": 81}]
    await put(http, f"{DEFAULT_NAMESPACE}/services", {"metadata": {"name": "s"}, "spec": {"ports": ports}})
    async with http.get(f"{DEFAULT_NAMESPACE}/services/s:web/proxy/") as response:
        assert response.status == 503 and 'no endpoints available for service \\"s\\"' in await response.text()
    slice_ = {
        "metadata": {"name": "s-1", "labels": {"kubernetes.io/service-name": "s"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [address]}, {"addresses": ["198.51.100.1"], "conditions": {"ready": False}}],
        "ports": [{"name": "web", "port": backend}],
    }
    await put(http, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", slice_)
    for name in ("s:web", "s:80", "http:s:web"):
        async with http.get(f"{DEFAULT_NAMESPACE}/services/{name}/proxy/here") as response:
            assert (await response.json())["url"] == "/here"
    async with http.get(f"{DEFAULT_NAMESPACE}/services/s:99/proxy/") as response:
        assert response.status == 503 and "no service port 99" in await response.text()


@pytest.mark.needs("ip")
async def test_requests_that_cannot_be_proxied_report_the_reason(
    http: aiohttp.ClientSession, pod: str, address: str
) -> None:
    merge = {"Content-Type": "application/merge-patch+json"}
    for pod_ip, status, message in (
        ("127.0.0.1", 400, "address not allowed"),
        (address, 503, "error trying to reach pod"),
    ):
        async with http.patch(f"{pod}/status", json={"status": {"podIP": pod_ip}}, headers=merge) as response:
            assert response.status == 200
        async with http.get(f"{pod}:1/proxy/") as response:
            assert (response.status, message in await response.text()) == (status, True)
    async with http.get(f"{DEFAULT_NAMESPACE}/pods/ftp:a:1/proxy/") as response:
        assert response.status == 400
    async with http.get(f"{DEFAULT_NAMESPACE}/pods/none/proxy/") as response:
        assert response.status == 404


def test_only_links_to_the_same_server_are_rewritten() -> None:
    page = """<!doctype html>\n<script>if (a < b) { x = '<a href="/no">' }</script>
<img src='/a.png'><a title="/a" href="http://server/b&amp;c">x</a><a href=http://other/d>y</a>\n"""
    rewritten = link_rewriting.rewrite(page, "/p/", "server")
    assert rewritten == page.replace("'/a.png'", "'/p/a.png'").replace("http://server/b&amp;c", "/p/b&amp;c")
