"""The typed client of the cluster API. It has one method per verb, takes and returns objects, and raises ApiError."""

import copy
import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from knarr.control.api.errors import MethodNotAllowed
from knarr.control.api.kinds import KNOWN, define
from knarr.control.client.config import ActAs, read_target
from knarr.control.client.insight import Insight
from knarr.control.client.messages import PROPAGATION as PROPAGATION
from knarr.control.client.messages import Page as Page
from knarr.control.client.messages import T as T
from knarr.control.client.messages import WatchEvent as WatchEvent
from knarr.control.client.messages import unpack
from knarr.control.client.objects import PATCH_TYPES as PATCH_TYPES
from knarr.control.client.objects import TIMEOUT_S, Objects
from knarr.control.client.subresources import Subresources
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.rpc.blocking_client import Service, methods_of
from knarr.rpc.lite_tls import Files
from knarr.rpc.targets import target_of
from knarr.rpc.tls import TLS

if TYPE_CHECKING:
    from knarr.control.client.http.login import Login
    from knarr.protos.knarr.cluster_pb2_grpc import ClusterStub


class Client(Objects, Subresources, Insight):
    """A connection to the apiserver.

    Args:
        server: ``host:port``, or several, as a sequence or separated by commas. The client uses any that responds.
        tls: the client's certificate and key, and the cluster's CA; None for plaintext.
        timeout_s: timeout of each unary call; None for no timeout.
        field_manager: the name of the writer in managedFields.
        act_as: the name and groups of a user to impersonate. The client's roles must allow it.
        warn: called with each warning that the server returns.
        trace_id: the W3C trace id that all requests of the client carry, 32 hexadecimal digits.
        login: the credentials for a cluster that has only Kubernetes' HTTP API. Overrides ``server`` and ``tls``.
        more_servers: a file with additional server addresses, one per line. It may change while the client is open.
        service: an existing implementation of the cluster API's methods. If set, the client opens no connection.
        blocking: calls block the thread and need no event loop (see ``knarr.rpc.blocking_client``). Such a client
            starts faster,
            which suits short commands, but has no exec, attach and port_forward.

    Every method raises ``knarr.control.api.errors.ApiError``; Unavailable when the server cannot be reached.
    """

    def __init__(
        self,
        server: str | Sequence[str],
        tls: TLS | None = None,
        timeout_s: float | None = TIMEOUT_S,
        field_manager: str = "",
        act_as: ActAs | tuple[str, Sequence[str]] | None = None,
        blocking: bool = False,
        warn: Callable[[str], None] | None = None,
        login: "Login | None" = None,
        trace_id: str = "",
        more_servers: Path | None = None,
        service: Any = None,
    ) -> None:
        servers = split_servers(server)
        self.server = login.server if login else ",".join(servers)
        self.is_http = login is not None
        self._warn = warn
        self._timeout_s = timeout_s
        self._field_manager = field_manager
        self._metadata = ActAs(*act_as or ()).headers()
        if trace_id:
            self.set_trace_id(trace_id)
        self._service = service
        self._connection: Any = None
        self._previous_connection: Any = None
        self._check: Callable[[], None] | None = None
        if service is not None:
            return
        if login is not None:
            from knarr.control.client.http.connection import HttpConnection

            self._connection = HttpConnection(login, blocking)
        elif blocking:
            self._service = _blocking_service(servers, tls)
        else:
            from knarr.control.client.connection import Connection

            self._connection = Connection(servers, tls, more_servers)

    @property
    def _stub(self) -> "ClusterStub":
        stub: ClusterStub = self._service or self._connection.stub
        return stub

    @classmethod
    def from_config(cls, path: Path, context: str | None = None) -> Self:
        """A client for a context of a config file. Raises ConfigError, OSError."""
        target = read_target(path, context)
        return cls(target.server, target.tls, login=target.login, act_as=target.act_as)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, err: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close the connection. This terminates active calls and watches."""
        if self._connection is None:
            self._service.close()
        else:
            await self._connection.aclose()
        if self._previous_connection is not None:
            await self._previous_connection.aclose()

    def set_trace_id(self, trace_id: str) -> None:
        """Send this trace id with all later requests. ``ctl undo`` treats the writes of one trace as one change."""
        others = [header for header in self._metadata if header[0] != "traceparent"]
        self._metadata = (*others, ("traceparent", f"00-{trace_id}-{trace_id[:15]}1-01"))

    def go_over_http(self, login: "Login") -> None:
        """Use the cluster's HTTP API from now on. Active calls continue."""
        from knarr.control.client.http.connection import HttpConnection

        if self.is_http:
            return
        if self._service is not None:
            self._service.close()
        self._previous_connection = self._connection
        self._connection = HttpConnection(login, blocking=self._service is not None)
        self._service = None
        self.server = login.server
        self.is_http = True

    def checked(self, check: Callable[[], None]) -> Self:
        """A copy of the client that runs ``check`` before each call. ``check`` can raise to prevent the call."""
        other = copy.copy(self)
        other._check = check
        return other

    def with_timeout(self, timeout_s: float) -> Self:
        """A copy of the client with another timeout for each unary call."""
        other = copy.copy(self)
        other._timeout_s = timeout_s
        return other

    # -- the server ----------------------------------------------------------------------------------------------

    async def resources(self) -> list[pb.Resource]:
        """The kinds this server serves."""
        return list((await self._call(self._stub.Resources, pb.ResourcesRequest())).resources)

    async def learn(self, name: str = "") -> bool:
        """Load the definitions of the custom kinds with this name, or of all, from the server.

        Afterwards they work like built-in kinds: their manifests can be decoded, and ``control/api/kinds.py`` has the
        protobuf classes that the other methods take. Returns whether there are any.
        """
        from knarr.control.api.custom.definitions import kinds_of
        from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition

        response = await self._call(self._stub.Definitions, pb.DefinitionsRequest(name=name))
        for packed in response.definitions:
            definition = unpack(CustomResourceDefinition, packed)
            define(definition.metadata.name, kinds_of(definition))
        return bool(response.definitions)

    async def read_elsewhere(self, path: str) -> Any:
        """Get the document that an aggregated API server serves at a path of Kubernetes' HTTP API, such as custom
        metrics.

        Returns the decoded JSON. Raises NotFound if there is no such server, or the error that the server returns.
        """
        return json.loads(await self.read_bytes(path))

    async def read_bytes(self, path: str) -> bytes:
        """Like ``read_elsewhere``, but return the body as it is."""
        return bytes((await self._call(self._stub.ReadElsewhere, pb.ReadElsewhereRequest(path=path))).body)

    async def version(self) -> pb.VersionResponse:
        """The server's version."""
        response: pb.VersionResponse = await self._call(self._stub.Version, pb.VersionRequest())
        return response

    async def workload_images(self, known: Sequence[str] | None = None) -> list[str]:
        """The images that workloads use, sorted. With ``known``, wait up to 20 seconds for them to differ from it.

        Only knarr's gRPC API can wait. Over HTTP, the client lists the workloads itself.
        """
        if self.is_http:
            return await self._list_workload_images()
        request = pb.WorkloadImagesRequest(wait=known is not None, known=known)
        return list((await self._call(self._stub.WorkloadImages, request)).images)

    async def _list_workload_images(self) -> list[str]:
        from knarr.control.api.pods.images import images_of, workload_kinds

        await self.learn()
        served = {(resource.type.api_version, resource.type.kind) for resource in await self.resources()}
        images: set[str] = set()
        for kind in workload_kinds(KNOWN):
            if (kind.api_version, kind.kind) in served:
                with suppress(MethodNotAllowed):  # a kind of an aggregated API that cannot be listed
                    images.update(*map(images_of, (await self.list(kind.message)).items))
        return sorted(images)

    async def open_page(self, owner: int | None = None) -> pb.OpenPageResponse:
        """Let one browser sign in to the web UI. ``owner`` is the Linux user who runs the browser; None for any.

        Raises NotImplementedYet if the cluster has no web UI.
        """
        response: pb.OpenPageResponse = await self._call(self._stub.OpenPage, pb.OpenPageRequest(owner=owner))
        return response


def split_servers(server: str | Sequence[str]) -> list[str]:
    """The addresses in a comma-separated string or a sequence."""
    parts = server.split(",") if isinstance(server, str) else server
    return [part.strip() for part in parts if part.strip()]


def _blocking_service(servers: Sequence[str], tls: TLS | None) -> Any:
    """The methods of the cluster API as blocking calls."""
    methods = methods_of(pb.DESCRIPTOR.services_by_name["Cluster"])
    if len(servers) != 1:
        from knarr.control.client.failover import BlockingFailover

        return BlockingFailover(servers, methods, tls)
    endpoint = target_of(servers[0])
    if tls is not None and not tls.go_rules:
        files: Any = Files(str(tls.cert), str(tls.key), str(tls.ca))
        with suppress(OSError, AttributeError):  # ssl names an unusable file, and works with every Python
            return Service(endpoint, methods, files)
    return Service(endpoint, methods, tls)
