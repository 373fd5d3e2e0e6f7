"""Reads the Services, Ingresses, Gateways and routes that determine an object's URLs."""

import json
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.control.api import meta
from knarr.control.api.gateway import names
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.api.networking import ingress
from knarr.control.client import Client, errors
from knarr.control.insight import gatewayapi
from knarr.ctl.client.urls import targets
from knarr.ctl.client.urls.listeners import is_listening
from knarr.ctl.client.urls.model import DEFAULT_PORTS, NotReady, Target
from knarr.ctl.client.urls.published import service_name
from knarr.ctl.local.state.layout import Layout
from knarr.network import service_ports
from knarr.protos.k8s.core_v1_pb2 import Node, Pod, Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.knarr.custom_pb2 import CustomObject

NODES_PAGE = 20


def has_url(kind: Kind) -> bool:
    """Whether the objects of a kind have URLs."""
    return kind.native in ("Service", "Ingress") or kind.resource in (names.GATEWAYS, *names.ROUTES.values())


async def withdraw_stale_requests(client: Client, report_dir: Path) -> None:
    """Make the port forwarder forget the ports of Services that no longer exist."""
    # Read the requests first, because a later request may be for a Service that the list lacks.
    if requests := service_ports.requested(report_dir):
        with suppress(errors.Forbidden):
            specs = [service.spec for service in (await client.list(Service, "")).items]
            existing = {(address, port.port) for spec in specs for address in spec.clusterIPs for port in spec.ports}
            for port in (port for port in requests if (port.address, port.number) not in existing):
                service_ports.withdraw(report_dir, port)


def _has_loopback_node_ports(state_dir: Path) -> bool:
    """Return whether the cluster was started with ``--node-ports loopback``."""
    with suppress(OSError, ValueError):  # parse the file directly, because read_settings is slow to import
        return bool(json.loads(Layout(state_dir).settings.read_text()).get("node_ports") == "loopback")
    return False


class ClusterObject:
    """A Service, Ingress, Gateway or route whose URLs are being looked up.

    ``server`` is the API server's host, which is used if the nodes cannot be listed. ``runtime`` is the first node's
    CRI endpoint, if known. ``state_dir`` is the cluster's state directory, if it has one on this host.
    """

    def __init__(
        self,
        client: Client,
        kind: Kind,
        key: str,
        server: str,
        runtime: str = "",
        state_dir: Path | None = None,
    ) -> None:
        self._state_dir = state_dir
        self._runtime = runtime
        self._client = client
        self._kind = kind
        self._key = key
        self._server = server
        self._invalid_reference = ""

    async def targets(self) -> list[Target]:
        """Return the addresses at which the object is currently served. Raises NotReady, CtlError or ApiError."""
        obj = await self._get(self._kind.message, self._key)
        nodes = await self._node_addresses()
        if self._kind.native == "Service":
            services = await self._publishing_services(obj) or [obj]
            found = [target for service in services for target in await self._service_targets(service, nodes)]
            return sorted(found, key=lambda target: target.scheme not in DEFAULT_PORTS)
        if self._kind.native == "Ingress":
            return targets.ingress_targets(obj, await self._find_service(f"{ingress.NAMESPACE}/{ingress.NAME}"), nodes)
        if self._kind.resource == names.GATEWAYS:
            return [target for _, target in await self._listeners(obj, gatewayapi.listeners_of(obj), nodes)]
        return await self._route_targets(obj, nodes)

    async def check_backends(self, target: Target) -> str:
        """Describe a problem with the target's backends, such as "has no ready pods", or return an empty string."""
        for key in target.backends:
            namespace, name = meta.split_key(key)
            try:
                if not (await self._get(Service, key)).spec.selector:
                    continue
                selector = f"kubernetes.io/service-name={name}"
                slices = (await self._client.list(EndpointSlice, namespace, label_selector=selector)).items
            except errors.NotFound:
                return f"leads to Service {name}, which does not exist"
            except errors.Forbidden:
                continue
            states = [endpoint.conditions for item in slices for endpoint in item.endpoints]
            if not any(state.ready or not state.HasField("ready") for state in states):
                is_own = self._kind.native == "Service"
                return "has no ready pods" if is_own else f"leads to Service {name}, which has no ready pods"
        return self._invalid_reference and f"has an invalid reference: {self._invalid_reference}"

    async def _service_targets(self, service: Service, nodes: list[str]) -> list[Target]:
        found = targets.service_targets(service, nodes)
        if all(target.is_listening is None for target in found):
            return found
        selector = ",".join(f"{key}={value}" for key, value in service.spec.selector.items())
        pods = (await self._client.list(Pod, service.metadata.namespace, label_selector=selector)).items
        pods = [pod for pod in pods if not meta.is_deleting(pod)]
        for index, target in enumerate(found):
            if target.is_listening is not None:
                states = [await is_listening(pod, target.sockets[0].port, self._runtime) for pod in pods]
                found[index] = replace(target, is_listening=any(states))
        return found

    async def _publishing_services(self, service: Service) -> list[Service]:
        """Given the headless Service of a Compose service, return the Services that publish its TCP ports."""
        if service.spec.ports or not (workload := service.spec.selector.get("app")):
            return []
        keys = (f"{service.metadata.namespace}/{service_name(workload, for_public)}" for for_public in (True, False))
        others = [await self._find_service(key) for key in keys]
        return [
            other
            for other in others
            if other is not None
            and other.spec.selector == service.spec.selector
            and any(port.protocol in ("", "TCP") for port in other.spec.ports)
        ]

    async def _route_targets(self, route: CustomObject, nodes: list[str]) -> list[Target]:
        """Return a route's addresses on all its ready Gateways. If no Gateway is ready, raise the first error."""
        result = []
        failures = []
        self._invalid_reference = ""
        for parent in (parent for parent in gatewayapi.parents_of(route) if parent.is_gateway):
            try:
                result += await self._parent_targets(route, parent, nodes)
                self._invalid_reference = self._invalid_reference or parent.status.failure("ResolvedRefs")
            except (NotReady, errors.Forbidden) as err:
                failures.append(err)
        if not result:
            raise failures[0] if failures else NotReady("has no rules, or no Gateway in its parentRefs")
        return result

    async def _parent_targets(self, route: CustomObject, parent: gatewayapi.Parent, nodes: list[str]) -> list[Target]:
        name = gatewayapi.name_from(route, parent.target)
        try:
            gateway = await self._get(by_name(names.GATEWAYS).message, parent.target.key)
        except errors.NotFound as err:
            raise NotReady(f"refers to {name}, which does not exist") from err
        targets.require_accepted(route, parent)
        try:
            listeners = await self._listeners(gateway, gatewayapi.candidate_listeners(route, parent, gateway), nodes)
        except NotReady as err:
            raise NotReady(f"is attached to {name}, which {err}") from err
        return targets.route_targets(route, listeners)

    async def _listeners(
        self, gateway: CustomObject, listeners: list[gatewayapi.Listener], nodes: list[str]
    ) -> list[tuple[gatewayapi.Listener, Target]]:
        service = await self._find_service(gatewayapi.service_key(gateway))
        is_owned = service is not None and meta.is_controlled_by(service, gateway)
        return targets.listener_targets(gateway, listeners, service if is_owned else None, nodes)

    async def _get[ObjectT: ApiObject](self, message: type[ObjectT], key: str) -> ObjectT:
        namespace, name = meta.split_key(key)
        return await self._client.get(message, name, namespace=namespace)

    async def _find_service(self, key: str) -> Service | None:
        with suppress(errors.NotFound, errors.Forbidden):
            service: Service = await self._get(Service, key)
            return service
        return None

    async def _node_addresses(self) -> list[str]:
        if self._state_dir and _has_loopback_node_ports(self._state_dir):
            return ["127.0.0.1"]
        try:
            return targets.node_addresses((await self._client.list(Node, limit=NODES_PAGE)).items)
        except errors.Forbidden:
            return [self._server]
