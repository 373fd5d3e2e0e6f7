"""An HTTPS proxy for the API server, which injects a fault into the first attempt of each write.

The proxy forwards requests with the user's credentials. It therefore listens only on loopback, and requires a random
token, which the program reads from a private kubeconfig.
"""

import json
import secrets
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import aiohttp
from aiohttp import web
from yarl import URL

from knarr.control.api import errors
from knarr.control.api.serialization.encode import to_json
from knarr.control.api.status import to_status
from knarr.control.client.config import ActAs
from knarr.control.client.http.login import Credentials, Login
from knarr.control.tunnel import NOT_SENT, HijackedResponse, Unreachable, tunnel, wants_upgrade
from knarr.ctl.local.state.pki import issue_loopback
from knarr.ctl.testkit.faults.writes import Attempts, Write, identify
from knarr.network.http_client import create_session
from knarr.storage.temporary import plain_temp_dir

AUTOMATIC_HEADERS = ("Accept", "Accept-Encoding", "Content-Type", "User-Agent")
"""The headers that aiohttp would add to a request that lacks them, which would change the server's response."""


class FaultProxy:
    """Injects the fault ``mode``, and calls ``on_fault`` before the client can notice it.

    For a crash, ``on_fault`` must kill the program.
    """

    def __init__(self, login: Login, act_as: ActAs, mode: str, on_fault: Callable[[Write], None]) -> None:
        self._server = login.server.partition(",")[0]
        self._credentials = Credentials(login)
        self._tls = self._credentials.context()
        self._act_as = act_as
        self._mode = mode
        self._on_fault = on_fault
        self._token = secrets.token_hex()
        self._attempts = Attempts()
        self._crashes = 0

    @asynccontextmanager
    async def serving(self, namespace: str) -> AsyncIterator[Path]:
        """Listen during the block, and yield a kubeconfig for the proxy with the default ``namespace``."""
        async with AsyncExitStack() as stack:
            directory = Path(stack.enter_context(TemporaryDirectory(prefix="knarr-fault-", dir=plain_temp_dir())))
            issue_loopback(directory, "proxy")
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(directory / "proxy.crt", directory / "proxy.key")
            self._session = create_session(
                connector=aiohttp.TCPConnector(limit=0, ssl=self._tls),
                timeout=aiohttp.ClientTimeout(),  # a watch has no time limit
                skip_auto_headers=AUTOMATIC_HEADERS,
                auto_decompress=False,
            )
            stack.push_async_callback(self._session.close)
            server = web.Server(self._handle, handler_cancellation=True, auto_decompress=False, max_line_size=1 << 20)
            runner = web.ServerRunner(server, shutdown_timeout=0.1)
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
            yield self._write_kubeconfig(directory, runner.addresses[0][1], namespace)

    def _write_kubeconfig(self, directory: Path, port: int, namespace: str) -> Path:
        """Write a kubeconfig for the proxy. It omits the gRPC address, which would let knarr's client bypass it."""
        ca = b64encode((directory / "ca.crt").read_bytes()).decode()
        entries = {
            "cluster": {"server": f"https://127.0.0.1:{port}", "certificate-authority-data": ca},
            "user": {"token": self._token},
            "context": {"cluster": "fault", "user": "fault", "namespace": namespace},
        }
        sections = {f"{key}s": [{"name": "fault", key: entry}] for key, entry in entries.items()}
        path = directory / "kubeconfig"
        path.touch(0o600)
        path.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "fault", **sections}))
        return path

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        token = request.headers.get("Authorization", "").partition(" ")[2]
        if not (token.isascii() and secrets.compare_digest(token, self._token)):
            return _error_response(errors.Unauthorized("Unauthorized"))
        url = self._server + request.rel_url.raw_path_qs
        try:
            credentials = [*self._credentials.headers().items(), *self._act_as.headers()]
            if wants_upgrade(request):
                return await tunnel(request, url, self._tls, credentials=credentials)
            return await self._forward(request, URL(url, encoded=True), [*_forwarded(request.headers), *credentials])
        except errors.ApiError as err:
            return _error_response(err)
        except (aiohttp.ClientConnectorError, Unreachable) as err:
            return _error_response(errors.Unavailable(f"the fault proxy cannot reach the API server: {err}"))
        except aiohttp.ClientError, OSError:  # either side has disconnected
            return _disconnect(request)

    async def _forward(self, request: web.BaseRequest, url: URL, headers: list[tuple[str, str]]) -> web.StreamResponse:
        crashes_before = self._crashes
        body = await request.content.read()
        is_spared = self._mode == "lose" and _is_kopf_finalizer_patch(request, body)
        write = None if is_spared else identify(request.method, request.path, body, bool(request.query.get("dryRun")))
        if write:
            self._attempts.record(write)
        if self._mode == "refuse" and self._inject(write):
            raise errors.InternalError(f"knarr refused to {write}, as the test requested")
        call = self._session.request(request.method, url, headers=headers, data=body or None, allow_redirects=False)
        async with call as upstream:
            # A write keeps its fault for the next attempt if the server rejected it, or if its sender is already dead.
            if self._mode != "refuse" and upstream.ok and self._crashes == crashes_before and self._inject(write):
                return _disconnect(request)
            response = web.StreamResponse(status=upstream.status, headers=_forwarded(upstream.headers))
            response.content_length = upstream.content_length
            await response.prepare(request)
            async for chunk in upstream.content.iter_any():
                await response.write(chunk)
            return response

    def _inject(self, write: Write | None) -> bool:
        """Decide whether to inject a fault into ``write``. If so, call ``on_fault`` and return True."""
        if write is None or not self._attempts.claim_fault(write):
            return False
        if self._mode == "crash":
            self._crashes += 1
        self._on_fault(write)
        return True


def _is_kopf_finalizer_patch(request: web.BaseRequest, body: bytes) -> bool:
    """Return whether kopf is changing finalizers. If that response is lost, kopf 1.45 stalls before any handler."""
    return request.headers.get("User-Agent", "").startswith("kopf/") and b'"/metadata/finalizers' in body


def _forwarded(headers: Mapping[str, str]) -> list[tuple[str, str]]:
    return [(name, value) for name, value in headers.items() if name.lower() not in NOT_SENT]


def _error_response(error: errors.ApiError) -> web.Response:
    return web.json_response(to_json(to_status(error)), status=error.code)


def _disconnect(request: web.BaseRequest) -> web.Response:
    if request.transport is not None:
        request.transport.close()
    return HijackedResponse()
