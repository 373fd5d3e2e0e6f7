"""HTTP probes follow redirects on the same host, and warn about others."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from knarr.control.kubelet.probing.http import Http
from knarr.control.kubelet.probing.probes import Prober


@pytest.fixture
async def port() -> AsyncIterator[int]:
    """A server: ``/CODE?to=LOCATION`` returns that status and location; ``/named`` succeeds only for ``shop.test``."""

    async def handle(request: web.Request) -> web.Response:
        if request.path == "/named":
            return web.Response(status=200 if request.host == "shop.test" else 500)
        headers = {"Location": request.query["to"]} if "to" in request.query else {}
        return web.Response(status=int(request.path[1:]), headers=headers, text="body")

    app = web.Application()
    app.router.add_get("/{path:.*}", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    yield runner.addresses[0][1]
    await runner.cleanup()


@pytest.mark.parametrize(
    ("path", "ready", "failure", "warning"),
    [
        ("/200", True, "", ""),
        ("/302?to=/500", False, "statuscode: 500", ""),
        ("/302?to=/200", True, "", ""),
        ("/307?to=http://127.0.0.1:PORT/301?to=/404", False, "statuscode: 404", ""),
        ("/302?to=/named", True, "", ""),
        ("/302?to=http://127.0.0.1:PORT/named", False, "statuscode: 500", ""),
        ("/302?to=http://localhost:PORT/500", True, "", "Probe terminated redirects, Response body: body"),
        ("/302", True, "", "Probe terminated redirects, Response body: body"),
        ("/304?to=/500", True, "", "Probe terminated redirects, Response body: "),
    ],
)
async def test_redirects(
    pod: Any, container: Any, port: int, path: str, ready: bool, failure: str, warning: str
) -> None:
    get = {
        "path": path.replace("PORT", str(port)),
        "port": port,
        "httpHeaders": [{"name": "Host", "value": "shop.test"}],
    }
    spec = {"name": "main", "readinessProbe": {"httpGet": get, "failureThreshold": 1, "timeoutSeconds": 30}}
    probed = asyncio.Event()
    failures: list[str] = []
    warnings: list[str] = []

    def record_in(messages: list[str]) -> Any:
        return lambda spec, kind, message: (messages.append(message), probed.set())

    async with Http() as client, asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        prober = Prober(None, client, probed.set, record_in(failures), record_in(warnings))  # type: ignore[arg-type]
        prober.sync(pod(spec), {"main": container("main", "running")}, "127.0.0.1", tasks)
        await probed.wait()
        await asyncio.sleep(0)
        assert prober.results["main-0"].ready is ready
        prober.stop()
    assert (failure in "".join(failures), bool(failures)) == (True, not ready)
    assert warnings == ([warning] if warning else [])


async def test_a_probe_fails_on_a_redirect_loop(pod: Any, container: Any) -> None:
    async def redirect(request: web.Request) -> web.Response:
        raise web.HTTPFound("/")

    app = web.Application()
    app.router.add_get("/", redirect)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    probe = {"httpGet": {"port": runner.addresses[0][1]}, "failureThreshold": 1, "timeoutSeconds": 30}
    failed: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    async with Http() as client, asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        on_failure = lambda spec, kind, message: failed.set_result(message)  # noqa: E731
        prober = Prober(None, client, lambda: None, on_failure)  # type: ignore[arg-type]
        prober.sync(
            pod({"name": "main", "livenessProbe": probe}), {"main": container("main", "running")}, "127.0.0.1", tasks
        )
        assert "stopped after 10 redirects" in await failed
        prober.stop()
    await runner.cleanup()
