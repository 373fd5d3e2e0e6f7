"""Connects containers to networks, both when they start and stop, and when an API client requests it."""

import asyncio
import json
import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import cast

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine.errors import (
    EXPECTED_ERRORS,
    BadRequest,
    Conflict,
    EngineError,
    Forbidden,
    NotFound,
    Unsupported,
)
from knarr.cri_runtime.engine.events import Events
from knarr.cri_runtime.engine.model.docker_types import Endpoint
from knarr.cri_runtime.engine.model.record import Container, Port
from knarr.cri_runtime.engine.model.response_types import NetworkSettings
from knarr.cri_runtime.engine.model.translate import SandboxConnections
from knarr.cri_runtime.engine.networks import endpoints, files, ports
from knarr.cri_runtime.engine.networks.bridges import Bridges
from knarr.cri_runtime.engine.networks.catalog import Catalog, translate_network_errors
from knarr.cri_runtime.engine.networks.definition import (
    BRIDGE,
    HOST,
    HOST_BINDING,
    NONE,
    POD_NETWORKS,
    Network,
)
from knarr.cri_runtime.engine.networks.member import Member
from knarr.cri_runtime.engine.networks.names import Names
from knarr.cri_runtime.engine.retries import Retries
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.network.relay import Hop
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.shim.supervisor import NETNS
from knarr.formats.go_json import decode
from knarr.linux import resolver
from knarr.protos.cri import runtime_pb2 as cri
from knarr.storage.files import overwrite_file

log = logging.getLogger(__name__)


class Networks:
    """Connects containers to networks, and manages their published ports and DNS.

    Callers must hold the lock of any container that they pass. Methods raise EngineError, CallFailed, OSError.
    """

    _bridges_type: type[Bridges] = Bridges
    _member_type: type[Member] = Member

    def __init__(
        self, runtime: Runtime, state_dir: Path, table: dict[str, Container], events: Events, tasks: TaskSet
    ) -> None:
        self._runtime = runtime
        self._table = table
        self.catalog = Catalog(runtime, state_dir / "networks", events, tasks, self._bridges_type)
        self._members: dict[str, Member] = {}  # by the id of the container
        self._held: list[Network] = []
        """Networks that count as in use until a container's change is saved, as a failure would undo the change."""
        self._names = Names(runtime, self.catalog, table, self._members)
        self.members = self._names.members
        self.host_gateway = self._names.host_gateway
        self._reserved = self._make_reservations(runtime)
        self._retries = Retries(self._restore, tasks)
        # CNI plugins cannot change a sandbox's network, so its ports are set when it is created.
        self._uses_cni = bool(runtime.config["cni_conf_dir"])

    # --- the lifecycle of containers

    def check(self, container: Container) -> list[str]:
        """Validate and normalize the network settings of a new container. Return the warnings."""
        host = container.host
        endpoints.check_settings(container)
        if container.joined:
            host["NetworkMode"] = f"container:{getattr(self._names.find(container.joined), 'id', container.joined)}"
        container.endpoints = self._by_name(endpoints.normalize(container))
        endpoints.check_combination([*container.endpoints])
        for name, endpoint in container.endpoints.items():
            try:
                self._check(endpoint, name)
            except BadRequest as err:
                raise BadRequest(f"invalid config for network {name}: {err}") from None
        for name, _ in self._names.links(container):
            if self._names.find(name) is None:
                raise BadRequest(f"could not get container for {name}: No such container: {name}")
        requested = ports.requested_ports(container.config, host)
        if requested and (mode := host["NetworkMode"]) in (HOST, NONE):
            return [f"Published ports are discarded when using {mode} network mode"]
        warnings = ports.shift_warnings(requested, self._reserved.lowest_port()) if requested else []
        if [*container.endpoints] == [BRIDGE] and not host["Dns"] and (missing := isolation().resolv_conf().missing):
            warnings.append(f"{missing}, or use --dns")
        return warnings

    def _by_name(self, requested: dict[str, Endpoint]) -> dict[str, Endpoint]:
        """Key the endpoints by network name. A request may identify a network by its ID."""
        named: dict[str, Endpoint] = {}
        for name, endpoint in requested.items():
            with suppress(NotFound):  # the network needs to exist only when the container starts
                name = self.catalog.find(name).name
            earlier = named.get(name, endpoint)
            named[name] = cast(Endpoint, {field: value or earlier.get(field) for field, value in endpoint.items()})
        return named

    def _check(self, endpoint: Endpoint, name: str) -> None:
        endpoints.check(endpoint, self.catalog.get(name))
        self.catalog.bridges.check(endpoint)
        is_customized = (
            endpoint["MacAddress"] or endpoints.sysctls(endpoint) or any((endpoint["IPAMConfig"] or {}).values())
        )
        if self._uses_cni and (is_customized or name not in (BRIDGE, HOST, NONE)):
            self._refuse_with_cni(f"network {name}" + (" with these settings" if is_customized else ""))

    def _refuse_with_cni(self, feature: str) -> None:
        raise Unsupported(f"{feature} requires the runtime's built-in bridge, but this runtime uses CNI plugins")

    def defers_sandbox(self, container: Container) -> bool:
        """Return whether the container's sandbox must wait until start, because it needs other containers or ports."""
        has_ports = container.host["PortBindings"] or container.host["PublishAllPorts"]
        return bool(container.joined or self._names.links(container) or (self._uses_cni and has_ports))

    async def sandbox_connections(self, container: Container) -> SandboxConnections:
        """Return the network configuration for the container's next sandbox."""
        if container.joined:
            target = self._network_donor(container)
            container.config["Hostname"] = target.config["Hostname"]
            network = HOST if HOST in target.endpoints else target.sandbox_id
            return SandboxConnections(network, files=_etc_mounts(target))
        for name in files.NAMES:
            (container.directory / name).touch(0o644)
        hostname = container.directory / "hostname"  # programs find their id in its path
        overwrite_file(hostname, f"{container.config['Hostname']}\n")
        if HOST in container.endpoints:
            network = HOST
        elif container.endpoints.keys() & POD_NETWORKS:
            network = ""
        else:
            network = NONE
        env = [
            line
            for alias, target, ip in self._names.resolve_links(container)
            for line in files.link_variables(container, alias, target, ip)
        ]
        container.state.ports = []
        if self._uses_cni and not network:
            await self._choose_ports(container, None)
        return SandboxConnections(
            network, ports.nat_ports(container.state.ports), files=_etc_mounts(container), env=env
        )

    def _network_donor(self, container: Container) -> Container:
        """Return the container that has created the network namespace which ``container`` joins. Raises EngineError."""
        try:
            while name := container.joined:
                donor = self.require_running(name, "cannot join network namespace of a non running container")
                container.host["NetworkMode"] = f"container:{donor.id}"  # a name could later mean another container
                container = donor
        except NotFound as err:
            raise EngineError(f"joining network namespace of container: {err}") from None
        return container

    async def attach(self, container: Container) -> None:
        """Connect the sandbox of a container that is about to start."""
        member = self._members[container.id] = await self._member(container)
        container.endpoints = self._by_name(container.endpoints)
        networks = [self.catalog.find(name) for name in container.endpoints]
        for network in networks:
            endpoints.check(container.endpoints[network.name], network)
        await self._converge(member, networks)
        member.is_announced = True
        for network in networks:
            self.catalog.announce(network, "connect", container=container.id)

    async def detach(self, container: Container) -> None:
        """Release a container's network resources. The runtime does this for the pod network. Idempotent."""
        self._reserved.release(container.id)
        if member := self._members.get(container.id):
            if member.dns:
                await member.dns.aclose()
            for network in list(member.networks):
                await member.leave(network)
                if member.is_announced:
                    self.catalog.announce(network, "disconnect", container=container.id)
            del self._members[container.id]

    def is_attached(self, container: Container) -> bool:
        """Return whether this engine has connected a container's sandbox, or has adopted its connections."""
        return container.id in self._members

    async def recover(self) -> None:
        """Adopt the running containers, and release the resources of those that have exited in the meantime."""
        await self.catalog.load()
        for container in self._table.values():
            container.endpoints = {name: decode(endpoint, Endpoint) for name, endpoint in container.endpoints.items()}
        running = cri.ContainerFilter(state=cri.ContainerStateValue(state=cri.CONTAINER_RUNNING))
        response = await self._runtime.cri.ListContainers(cri.ListContainersRequest(filter=running))
        ids = {container.id for container in response.containers}
        members = [await self._member(container) for container in self._table.values() if container.cri_id in ids]
        for network in filter(self.catalog.bridges.has_members, self.catalog.all()):
            live = {member.owner(network) for member in members if network.name in member.container.endpoints}
            with _log_errors(network.name), translate_network_errors():
                await (await self.catalog.bridge_of(network)).reconcile(live)
        for member in members:
            self._members[member.container.id] = member
            member.is_announced = True
            self._reserved.restore(member.container.id, member.container.state.ports)
        for member in members:
            with _log_errors(member.container.name):
                member.adopt(list(filter(None, map(self.catalog.get, member.container.endpoints))))
                if member.netns and _had_dns(member):
                    await member.serve_names(member.netns, partial(self._names.view, member))
                member.files = self._names.render_files(member)
                with self._retries.after_failure(member.container):
                    await self._restore(member.container)

    async def _restore(self, container: Container) -> None:
        """Connect a running container to the networks in its record, after a change has failed or was interrupted."""
        if member := self._members.get(container.id):
            await self._converge(member, list(filter(None, map(self.catalog.get, container.endpoints))))

    @property
    def is_needed(self) -> bool:
        """Whether the engine must keep running to serve DNS or to hold published ports."""
        return self._reserved.is_listening or any(member.dns for member in self._members.values())

    async def _member(self, container: Container) -> Member:
        request = cri.PodSandboxStatusRequest(pod_sandbox_id=container.sandbox_id, verbose=True)
        response = await self._runtime.cri.PodSandboxStatus(request)
        is_shared = container.joined or HOST in container.endpoints
        netns = None if self._uses_cni or is_shared else Path(json.loads(response.info["info"])["state"], NETNS)
        pod = response.status.network
        ips = [] if is_shared or not pod.ip else [pod.ip, *(address.ip for address in pod.additional_ips)]
        return self._member_type(container, netns, ips, self.catalog, self._runtime)

    async def _converge(self, member: Member, networks: list[Network]) -> None:
        """Connect a running container to exactly these networks, and update its ports, DNS and files to match."""
        container = member.container
        await member.move_to(networks)
        if member.netns and not member.gateway:
            container.state.ports = []
            self._reserved.release(container.id)
        elif member.netns and not container.state.ports:
            await self._choose_ports(container, member.gateway)
        await member.publish(ports.nat_ports(container.state.ports))
        if member.netns and not member.dns and any(map(endpoints.has_dns, networks)):
            await member.serve_names(member.netns, partial(self._names.view, member))
            await member.add_iptables_rules(member.netns)
        for name, text in self._names.render_files(member).items():
            files.update(container.directory / name, member.files.get(name), text)
            member.files[name] = text

    async def _choose_ports(self, container: Container, gateway: Network | None) -> None:
        requested = ports.requested_ports(
            container.config, container.host, gateway.options.get(HOST_BINDING, "") if gateway else ""
        )
        try:
            container.state.ports = self._reserved.choose(container.id, requested, self._reserved.lowest_port())
        except EngineError as err:
            holder = self._table.get(self._reserved.holder(err.port)) if isinstance(err, ports.PortAllocated) else None
            cause = f'{err}, to container "{holder.name}"' if holder else str(err)
            if isinstance(err, ports.PortAllocated) and not holder:
                user = await asyncio.to_thread(ports.find_other_user, self._runtime.endpoint, err.port)
                cause += f", to {user.name}: publish another port, or {user.remedy}"
            text = f"driver failed programming external connectivity on endpoint {container.name} ({container.id})"
            raise EngineError(f"{text}: {cause}") from err
        if requested:
            container.save_state()

    def _make_reservations(self, runtime: Runtime) -> ports.Reservations:
        return ports.Reservations(self._hop_to)

    def _hop_to(self, container_id: str, port: Port) -> Hop:
        """Return the route by which the engine connects to a container's port. Raises OSError."""
        if not (member := self._members.get(container_id)):
            raise ConnectionRefusedError
        return member.hop_to(port)

    def require_running(self, name: str, message: str) -> Container:
        """Look up a running container. Raises NotFound, or Conflict with ``message`` if the container is stopped."""
        if (container := self._names.find(name)) is None:
            raise NotFound(f"No such container: {name}")
        if not container.is_running:
            raise Conflict(f"{message}: container {container.name} is {container.state.status}")
        return container

    # --- the API

    def is_dangling(self, network: Network) -> bool:
        """Return whether a network is user-defined and is not used by any running container or cluster node."""
        if self.catalog.clusters_in(network):
            return False
        is_used = network in self._held or any(network in member.networks for member in self._members.values())
        return not (network.is_predefined or is_used) and self.catalog.get(network.name) is network

    async def remove(self, name: str) -> None:
        """Remove a network that has no running container."""
        network = self.catalog.find(name)
        if not (network.is_predefined or self.is_dangling(network)):
            names = [member.container.name for member in self.members(network)]
            names += [node for cluster in self.catalog.clusters_in(network) for node in cluster.addresses]
            users = ", ".join(f'name:"{user}"' for user in names)
            text = f"network {network.name} id {network.id} has active endpoints ({users})"
            raise Forbidden(f"error while removing network: {text}")
        await self.catalog.remove(network)

    async def connect(self, container: Container, name: str, endpoint: Endpoint) -> None:
        """Connect a container to a network. If the container is stopped, the network need not exist yet."""
        if container.joined:
            raise BadRequest(endpoints.IS_SHARED)
        try:
            network = self.catalog.find(name)
        except NotFound:
            if container.id in self._members:
                raise
            endpoints.check_combination([*(container.endpoints | {name: endpoint})])
            self._check(endpoint, name)
            await self._change(container, container.endpoints | {name: endpoint}, None, "connect")
            return
        self._check(endpoint, network.name)
        if network.name in container.endpoints and container.id in self._members:
            raise Forbidden(f"endpoint with name {container.name} already exists in network {network.name}")
        if network.name == HOST:
            raise BadRequest(endpoints.HOST_IS_FIXED)
        endpoints.check_combination([*(container.endpoints | {network.name: endpoint})])
        await self._change(container, container.endpoints | {network.name: endpoint}, network, "connect")

    async def disconnect(self, container: Container, name: str, force: bool = False) -> None:
        """Disconnect a container from a network.

        The network need not exist if the container is stopped or ``force`` is set.
        """
        try:
            network = self.catalog.get(name) if name in container.endpoints else self.catalog.find(name)
        except NotFound:
            if container.is_running and not force:
                raise
            network = None
        name = network.name if network else name
        if name == HOST and name in container.endpoints:
            raise BadRequest(endpoints.HOST_IS_FIXED)
        if name not in container.endpoints:
            article = "" if container.is_running and network else "the "  # clients match on both of Docker's messages
            raise EngineError(f"container {container.id} is not connected to {article}network {name}")
        rest = {other: endpoint for other, endpoint in container.endpoints.items() if other != name}
        await self._change(container, rest, network, "disconnect")

    async def _change(
        self, container: Container, new: dict[str, Endpoint], network: Network | None, action: str
    ) -> None:
        member = self._members.get(container.id)
        old = container.endpoints
        if member and self._uses_cni:
            self._refuse_with_cni("changing the networks of a running container")
        if member and network:
            self._held.append(network)
        try:
            container.endpoints = new
            if member:
                await self._converge(member, [*map(self.catalog.find, new)])
            container.save_settings()
        except EXPECTED_ERRORS:
            container.endpoints = old
            with self._retries.after_failure(container):
                await self._restore(container)
            raise
        finally:
            if member and network:
                self._held.remove(network)
        if member and network:
            self.catalog.announce(network, action, container=container.id)

    def unlink(self, container: Container, alias: str) -> None:
        """Remove a ``--link``. A running container keeps the link's environment variables and /etc/hosts entry."""
        links = container.host["Links"] or []
        remaining = [text for text in links if endpoints.links([text])[0][1] != alias]
        if remaining == links:
            raise NotFound(f"No such container: {container.name}/{alias}")
        container.host["Links"] = remaining or None
        container.save_settings()

    def settings(self, container: Container) -> NetworkSettings:
        """Return the container's NetworkSettings for ``docker inspect``."""
        member = self._members.get(container.id)
        settings = {}
        for name, endpoint in container.endpoints.items():
            network = self.catalog.get(name)
            ips = member.ips(network) if member and network else []
            settings[name] = endpoints.endpoint_settings(container, endpoint, network, ips)
            if ips and self._uses_cni:
                settings[name]["Gateway"] = self._names.node_address(ips)
        if not (member and any(map(member.ips, member.networks))):
            return endpoints.network_settings(settings, [], [], "")
        exposed = ports.exposed([*(container.config["ExposedPorts"] or ()), *container.host["PortBindings"]])
        if all(network.is_internal for network in member.networks):
            exposed = []
        return endpoints.network_settings(settings, exposed, container.state.ports, str(member.netns or ""))


def _etc_mounts(container: Container) -> dict[str, str]:
    return {
        f"/etc/{name}": str(path)
        for name in (*files.NAMES, "hostname")
        if (path := container.directory / name).exists()
    }


def _had_dns(member: Member) -> bool:
    """Return whether the container was using the embedded DNS server before the engine restarted."""
    # Checking resolv.conf is not enough, because kind nodes replace the address in that file.
    if any(map(endpoints.has_dns, member.networks)):
        return True
    return files.DNS_ADDRESS in resolver.servers(resolver.read(member.container.directory / "resolv.conf"))


@contextmanager
def _log_errors(name: str) -> Iterator[None]:
    """Log and suppress recovery errors, so that one broken network or container cannot block the engine's startup."""
    try:
        yield
    except EXPECTED_ERRORS as err:
        log.warning("cannot take over a network", extra={"of": name, "cause": str(err)})
