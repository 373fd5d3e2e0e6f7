"""The typed client of the cluster API. It has one method per verb, takes and returns objects, and raises ApiError."""

import copy
import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from knarr.control.api.errors import MethodNotAllowed
from knarr.control.api.kinds import KNOWN, define
from knarr.control.client.config import ActAs, read_target
from knarr.control.client.insight import Insight
from knarr.control.client.messages import PROPAGATION as PROPAGATION
from knarr.control.client.messages import Page as Page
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
lazy from knarr.control.api.custom.definitions import kinds_of
lazy from knarr.control.api.pods.images import images_of, workload_kinds
lazy from knarr.control.client.connection import Connection
lazy from knarr.control.client.failover import BlockingFailover
lazy from knarr.control.client.http.connection import HttpConnection
lazy from knarr.control.client.http.login import Login
lazy from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
lazy from knarr.protos.knarr.cluster_pb2_grpc import ClusterStub


class Client(Objects, Subresources, Insight):
    """A client for the API server.

    Args:
        server: one or more ``host:port`` addresses, as a sequence or separated by commas. The client fails over
            between them.
        tls: the client's certificate and key and the cluster's CA, or None for plaintext.
        timeout_s: the timeout of each unary call, or None for no timeout.
        field_manager: the name of the writer in managedFields.
        act_as: the name and groups of a user to impersonate. The client's roles must allow impersonation.
        warn: a function that is called with each warning from the server.
        trace_id: a W3C trace ID (32 hexadecimal digits) to send with every request.
        login: the credentials for a cluster that has only Kubernetes' HTTP API. Overrides ``server`` and ``tls``.
        more_servers: a file with additional server addresses, one per line. It may change while the client is open.
        service: an existing implementation of the cluster API's methods. If set, the client opens no connection.
        blocking: if true, calls block the thread and need no event loop (see ``knarr.rpc.blocking_client``).
            A blocking client starts faster, but does not support exec, attach or port_forward.

    A parameter named ``cls`` takes the protobuf class of a kind, such as ``knarr.protos.k8s.core_v1_pb2.Pod``.
    Methods raise ``knarr.control.api.errors.ApiError``, such as Unavailable if the server cannot be reached.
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
        login: Login | None = None,
        trace_id: str = "",
        more_servers: Path | None = None,
        service: Any = None,
    ) -> None:
        servers = split_servers(server)
        self.server = login.server if login else ",".join(servers)
        self.is_http = login is not None
        """Whether the client uses Kubernetes' HTTP API instead of knarr's gRPC API."""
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
            self._connection = HttpConnection(login, blocking)
        elif blocking:
            self._service = _blocking_service(servers, tls)
        else:
            self._connection = Connection(servers, tls, more_servers)

    @property
    def _stub(self) -> ClusterStub:
        stub: ClusterStub = self._service or self._connection.stub
        return stub

    @classmethod
    def from_config(cls, path: Path, context: str | None = None) -> Self:
        """Create a client for a context of a kubeconfig file. Raises ConfigError or OSError."""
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

    def go_over_http(self, login: Login) -> None:
        """Use the cluster's HTTP API from now on. Active calls continue."""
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

    def without_warnings(self) -> Self:
        """Return a copy of the client that ignores the server's warnings."""
        other = copy.copy(self)
        other._warn = None
        return other

    def with_timeout(self, timeout_s: float) -> Self:
        """Return a copy of the client with a different timeout for unary calls."""
        other = copy.copy(self)
        other._timeout_s = timeout_s
        return other

    # -- the server ----------------------------------------------------------------------------------------------

    async def resources(self) -> list[pb.Resource]:
        """The kinds this server serves."""
        return list((await self._call(self._stub.Resources, pb.ResourcesRequest())).resources)

    async def learn(self, name: str = "") -> bool:
        """Fetch the CRDs that match ``name``, or all CRDs if it is empty. Return whether any were found.

        The custom kinds can then be used like built-in kinds. Their manifests can be decoded, and their protobuf
        classes are available from ``knarr.control.api.kinds``.
        """
        response = await self._call(self._stub.Definitions, pb.DefinitionsRequest(name=name))
        for packed in response.definitions:
            definition = unpack(CustomResourceDefinition, packed)
            define(definition.metadata.name, kinds_of(definition))
        return bool(response.definitions)

    async def read_elsewhere(self, path: str) -> Any:
        """GET a path from an aggregated API server, such as custom metrics, and return the decoded JSON.

        Raises NotFound if no server handles the path. Errors from that server are raised as ApiError.
        """
        return json.loads(await self.read_bytes(path))

    async def read_bytes(self, path: str) -> bytes:
        """GET a path from an aggregated API server, and return the raw response body."""
        return bytes((await self._call(self._stub.ReadElsewhere, pb.ReadElsewhereRequest(path=path))).body)

    async def version(self) -> pb.VersionResponse:
        """The server's version."""
        response: pb.VersionResponse = await self._call(self._stub.Version, pb.VersionRequest())
        return response

    async def workload_images(self, known: Sequence[str] | None = None) -> list[str]:
        """Return the sorted list of images that the cluster's workloads use.

        If ``known`` is given, wait up to 20 seconds for the list to differ from ``known``. Waiting is supported only
        over knarr's gRPC API.
        """
        if self.is_http:
            return await self._list_workload_images()
        request = pb.WorkloadImagesRequest(wait=known is not None, known=known)
        return list((await self._call(self._stub.WorkloadImages, request)).images)

    async def _list_workload_images(self) -> list[str]:
        await self.learn()
        served = {(resource.type.api_version, resource.type.kind) for resource in await self.resources()}
        images: set[str] = set()
        for kind in workload_kinds(KNOWN):
            if (kind.api_version, kind.kind) in served:
                with suppress(MethodNotAllowed):  # a kind of an aggregated API that cannot be listed
                    images.update(*map(images_of, (await self.list(kind.message)).items))
        return sorted(images)

    async def open_page(self, owner: int | None = None) -> pb.OpenPageResponse:
        """Get the web UI's URL and a single-use sign-in secret. Raises NotImplementedYet if there is no web UI.

        If ``owner`` is given, only a browser that runs under that Linux UID can sign in.
        """
        response: pb.OpenPageResponse = await self._call(self._stub.OpenPage, pb.OpenPageRequest(owner=owner))
        return response


def split_servers(server: str | Sequence[str]) -> list[str]:
    """The addresses in a comma-separated string or a sequence."""
    parts = server.split(",") if isinstance(server, str) else server
    return [part.strip() for part in parts if part.strip()]


def _blocking_service(servers: Sequence[str], tls: TLS | None) -> Any:
    """Return a cluster API stub whose methods are blocking calls."""
    methods = methods_of(pb.DESCRIPTOR.services_by_name["Cluster"])
    if len(servers) != 1:
        return BlockingFailover(servers, methods, tls)
    endpoint = target_of(servers[0])
    if tls is not None and not tls.go_rules:
        files: Any = Files(str(tls.cert), str(tls.key), str(tls.ca))
        # the fallback uses the ssl module, which works on every Python and reports unusable files clearly
        with suppress(OSError, AttributeError):
            return Service(endpoint, methods, files)
    return Service(endpoint, methods, tls)
