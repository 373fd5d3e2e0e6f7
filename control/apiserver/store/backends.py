"""Find and verify the servers behind a service, for requests that the apiserver itself sends."""

import random
import ssl
from collections.abc import AsyncIterator
from typing import Any, Protocol

from knarr.control.api import errors
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of, prefix_of
from knarr.formats.units import is_number
from knarr.rpc.tls import default_context

SERVICES = by_name("services")
SLICES = by_name("endpointslices")
SERVICE_LABEL = "kubernetes.io/service-name"


class ExtensionServers(Protocol):
    """The extension API servers behind API services."""

    def empty(self, namespace: str) -> AsyncIterator[tuple[str, list[dict[str, Any]]]]:
        """Delete a namespace's objects on the extension API servers, and yield (resource, remaining objects)."""

    async def read(self, path: str, user: User) -> bytes:
        """GET a path from an extension API server on behalf of ``user``. Raises ApiError."""

    async def measured(self, kind: Kind) -> list[Any] | None:
        """Fetch all NodeMetrics or PodMetrics, or return None if no extension API server provides them."""

    def extend(self, document: dict[str, Any]) -> dict[str, Any]:
        """Add the extension API servers' groups to a discovery document."""


def load_ca_bundle(bundle: bytes) -> ssl.SSLContext:
    """A client's TLS context that trusts a ``caBundle``, or the system's CAs if it is empty. Raises ValueError.

    Like Go, this skips whatever is not a readable certificate, such as comments and keys.
    """
    if not bundle:
        return default_context()
    try:
        return default_context(cadata=bundle.decode(errors="replace"))
    except ssl.SSLError as err:
        raise ValueError("unable to load root certificates: the caBundle has no certificate in PEM format") from err


def service_address(feed: Feed, namespace: str, name: str, port: int) -> tuple[str, int]:
    """The host and port of a webhook or extension API server behind a service. Raises NotFound, Unavailable."""
    service = feed.cache(SERVICES).get(key_of(SERVICES, namespace, name))
    if service is not None and service.spec.type == "ExternalName":
        return service.spec.externalName, port
    return ready_endpoint(feed, namespace, name, str(port))


def ready_endpoint(feed: Feed, namespace: str, name: str, port: str) -> tuple[str, int]:
    """The address and port of a random ready endpoint. Raises NotFound, Unavailable.

    ``port`` is the name or number of a port of the service.
    """
    service = feed.cache(SERVICES).get(key_of(SERVICES, namespace, name))
    if service is None:
        raise errors.not_found(SERVICES, name)
    if is_number(port):
        numbered = next((service_port for service_port in service.spec.ports if service_port.port == int(port)), None)
        if numbered is None:
            raise errors.Unavailable(f'no service port {port} found for service "{name}"')
        port = numbered.name
    endpoints = [
        (address, slice_port.port)
        for item in feed.cache(SLICES).items(prefix_of(SLICES, namespace))
        if item.obj.metadata.labels.get(SERVICE_LABEL) == name
        for slice_port in item.obj.ports
        if slice_port.name == port
        for endpoint in item.obj.endpoints
        if endpoint.conditions.ready or not endpoint.conditions.HasField("ready")
        for address in endpoint.addresses
    ]
    if not endpoints:
        raise errors.Unavailable(f'no endpoints available for service "{name}"')
    return random.choice(endpoints)
