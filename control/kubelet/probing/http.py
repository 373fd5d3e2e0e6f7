"""The kubelet's HTTP client for probes, hooks and runtime streams.

aiohttp is imported on first use, because it takes a lot of memory and many nodes never need it.
"""

from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

lazy import aiohttp

from knarr.network.cluster_addresses import addresses
lazy from knarr.network.http_client import create_session

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager


PAGE_S = 10.0
"""The timeout for an HTTP request to the container runtime, in seconds."""


class Http:
    """An HTTP client without connection limits, pooling or decompression. Use it as an async context manager.

    ``host_netns`` is the network namespace of hostNetwork pods, if that differs from the kubelet's namespace.
    """

    def __init__(self, host_netns: Path | None = None) -> None:
        self.host_netns = host_netns
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, err: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._session is not None:
            await self._session.close()

    def get(self, url: str, **options: Any) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Send a GET request, with the options and exceptions of aiohttp's ``ClientSession.get``."""
        return self._get_session().get(url, **options)

    def ws_connect(self, url: str, **options: Any) -> AbstractAsyncContextManager[aiohttp.ClientWebSocketResponse]:
        """Open a WebSocket, with the options and exceptions of aiohttp's ``ClientSession.ws_connect``."""
        return self._get_session().ws_connect(url, **options)

    def _get_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            connector = aiohttp.TCPConnector(limit=0, force_close=True, socket_factory=addresses().open_socket)
            self._session = create_session(connector=connector, auto_decompress=False)
        return self._session


async def fetch_page(endpoint: str, path: str) -> str:
    """Fetch an HTTP path from the runtime's Unix socket, and return the body. Raises OSError on failure."""
    connector = aiohttp.UnixConnector(endpoint.removeprefix("unix:").removeprefix("//"))
    timeout = aiohttp.ClientTimeout(total=PAGE_S)
    try:
        async with (
            aiohttp.ClientSession(connector=connector, timeout=timeout, raise_for_status=True) as session,
            session.get(f"http://localhost{path}") as response,
        ):
            return await response.text()
    except aiohttp.ClientError as err:
        raise OSError(f"the runtime at {endpoint} has no page {path}: {err}") from err
