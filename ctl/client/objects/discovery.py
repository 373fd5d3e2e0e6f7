"""Looks up custom kinds on the server when a command line or a manifest names a kind that is not built in."""

from knarr.control.api import errors
from knarr.control.api.kinds import KNOWN
from knarr.ctl.client.config import NoCluster
from knarr.ctl.client.context import Context
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.control.api.custom.definitions import kinds_of
lazy from knarr.control.api.gateway.names import GROUP
lazy from knarr.control.client import Client
lazy from knarr.control.client.http.discovery import synthesize_definitions
lazy from knarr.protos.k8s.apiregistration_v1_pb2 import APIService

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable


class KindDiscovery:
    """A context manager in which unknown kinds are looked up on the API server, once for each name."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._looked_up: set[str] = set()

    def __enter__(self) -> None:
        KNOWN.ask = self._look_up

    def __exit__(self, kind: object, err: object, trace: object) -> None:
        KNOWN.ask = None

    def _look_up(self, name: str) -> None:
        """Look up a kind on the server.

        Connection errors are ignored if the name looks like a typo for a known kind.
        """
        if name in self._looked_up:
            return
        self._looked_up.add(name)
        try:
            run_blocking(self._learn(name))
        except errors.Unavailable, NoCluster:
            if not KNOWN.similar(name):
                raise

    async def _learn(self, name: str) -> None:
        async with self._context.client(blocking=True) as client:
            if await client.learn(name) or not await _has_aggregated_apis(client):
                return
        login = self._context.http_login()
        if login is not None:
            async with Client("", login=login, blocking=True) as client:
                if await client.learn(name):  # gRPC does not reach the other servers
                    self._context.go_over_http(login)


async def discover_gateway_api(client: Client) -> None:
    """Register the server's Gateway API kinds."""
    await discover_kinds(client, lambda group: group == GROUP)


async def discover_kinds(client: Client, is_selected: Callable[[str], bool]) -> None:
    """Register the custom kinds of the selected API groups using discovery data, which is much smaller than CRDs."""
    served = [item for item in await client.resources() if is_selected(item.type.api_version.rpartition("/")[0])]
    for resource in served:
        resource.message = ""
    for definition in synthesize_definitions(served, KNOWN.defined()):
        KNOWN.define(definition.metadata.name, kinds_of(definition))


async def _has_aggregated_apis(client: Client) -> bool:
    """Whether a cluster accessed over gRPC has aggregated API services, whose kinds only its HTTP API serves."""
    if client.is_http:
        return False
    try:
        return any(service.spec.HasField("service") for service in (await client.list(APIService)).items)
    except errors.Forbidden:
        return False
