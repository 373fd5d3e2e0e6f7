"""Connects containers to networks: the hooks of their lifecycle, and the operations of the API that involve both."""

import json
import logging
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cri_runtime.engine.containers.record import Container, Document
from cri_runtime.engine.containers.translate import Wiring
from cri_runtime.engine.errors import FAILURES, BadRequest, Conflict, EngineError, Forbidden, NotFound, Unsupported
from cri_runtime.engine.events import Events
from cri_runtime.engine.networks import endpoints, files, ports
from cri_runtime.engine.networks.catalog import Catalog, worded
from cri_runtime.engine.networks.definition import BRIDGE, CLUSTER, HOST, HOST_BINDING, NONE, OF_PODS, Network
from cri_runtime.engine.networks.member import Member
from cri_runtime.engine.runtime import Runtime
from cri_runtime.engine.shapes import conform
from cri_runtime.pod.files import LOCALHOST, write
from cri_runtime.shim.supervisor import NETNS, SHARED
from knarr.linux import resolver
from protos.cri import runtime_pb2 as cri

if TYPE_CHECKING:
    from cri_runtime.engine.networks.names import View

log = logging.getLogger(__name__)


class Networks:
    """The caller holds the lock of the container that it passes. All raise EngineError, CallFailed, OSError."""

    def __init__(self, runtime: Runtime, state_dir: Path, table: dict[str, Container], events: Events) -> None:
        self._runtime, self._table = runtime, table
        self.catalog = Catalog(runtime, state_dir / "networks", events)
        self._members: dict[str, Member] = {}  # by the id of the container
        self._reserved = ports.Reservations()
        # CNI plugins cannot change a sandbox's network: it gets its ports when it is made.
        self._is_fixed = bool(runtime.config["cni_conf_dir"])

    # --- the lifecycle of containers

    def check(self, container: Container) -> list[str]:
        """Check and complete the network settings of a new container; returns warnings."""
        host = container.host
        endpoints.check_settings(container)
        if container.joined:
            host["NetworkMode"] = f"container:{getattr(self._find(container.joined), 'id', container.joined)}"
        container.endpoints = self._by_name(endpoints.completed(container))
        endpoints.check_together([*container.endpoints])
        for name, endpoint in container.endpoints.items():
            try:
                self._check(endpoint, name)
            except BadRequest as err:
                raise BadRequest(f"invalid config for network {name}: {err}") from None
        for name, _ in self._links(container):
            if self._find(name) is None:
                raise BadRequest(f"could not get container for {name}: No such container: {name}")
        if ports.wanted(container.config, host) and (mode := host["NetworkMode"]) in (HOST, NONE):
            return [f"Published ports are discarded when using {mode} network mode"]
        if [*container.endpoints] == [BRIDGE] and not host["Dns"] and (missing := resolver.read_for_pods().missing):
            return [f"{missing}, or use --dns"]
        return []

    def _by_name(self, given: dict[str, Document]) -> dict[str, Document]:
        """Endpoints by the names of their networks, which a request may give by id."""
        named: dict[str, Document] = {}
        for name, endpoint in given.items():
            with suppress(NotFound):  # it need only exist at the start
                name = self.catalog.find(name).name
            named[name] = {field: value or named.get(name, endpoint)[field] for field, value in endpoint.items()}
        return named

    def _check(self, endpoint: Document, name: str) -> None:
        endpoints.check(endpoint, self.catalog.get(name))
        is_tuned = endpoint["MacAddress"] or endpoints.sysctls(endpoint) or any((endpoint["IPAMConfig"] or {}).values())
        if self._is_fixed and (is_tuned or name not in (BRIDGE, HOST, NONE)):
            self._refuse_fixed(f"network {name}" + (" with these settings" if is_tuned else ""))

    def _refuse_fixed(self, feature: str) -> None:
        raise Unsupported(f"{feature} needs the runtime's own bridge, and this one uses CNI plugins")

    def is_late(self, container: Container) -> bool:
        """Whether its sandbox depends on other containers or on free ports, and so must be made at the start."""
        has_ports = container.host["PortBindings"] or container.host["PublishAllPorts"]
        return bool(container.joined or self._links(container) or (self._is_fixed and has_ports))

    async def wiring(self, container: Container) -> Wiring:
        """The network of the sandbox that is made next."""
        if container.joined:
            target = self.require_running(container.joined, "cannot join network namespace of a non running container")
            while target.joined:
                target = self.require_running(target.joined, "cannot join network namespace of a non running container")
            return Wiring(target.sandbox_id, files=_mounted(target))
        for name in files.NAMES:
            (container.folder / name).touch(0o644)
        write(container.folder / "hostname", f"{container.config['Hostname']}\n")  # programs find their id in its path
        network = HOST if HOST in container.endpoints else "" if container.endpoints.keys() & OF_PODS else NONE
        env = [
            line
            for alias, target, ip in self._linked(container)
            for line in files.link_variables(container, alias, target, ip)
        ]
        container.state.ports = []
        if self._is_fixed and not network:
            self._choose_ports(container, None)
        return Wiring(network, container.state.ports, files=_mounted(container), env=env)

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
        """Free what a container had in its networks. The runtime does so for the pod network. Idempotent."""
        self._reserved.release(container.id)
        if member := self._members.get(container.id):
            if member.dns:
                await member.dns.aclose()
            for network in list(member.networks):
                await member.leave(network)
                if member.is_announced:
                    self.catalog.announce(network, "disconnect", container=container.id)
            del self._members[container.id]

    async def recover(self) -> None:
        """Take over the running containers, and free what those that have ended meanwhile had."""
        await self.catalog.load()
        for container in self._table.values():
            container.endpoints = {
                name: conform(each, endpoints.ENDPOINT) for name, each in container.endpoints.items()
            }
        running = cri.ContainerFilter(state=cri.ContainerStateValue(state=cri.CONTAINER_RUNNING))
        listed = await self._runtime.cri.ListContainers(cri.ListContainersRequest(filter=running))
        ids = {each.id for each in listed.containers}
        members = [await self._member(each) for each in self._table.values() if each.cri_id in ids]
        for network in filter(self.catalog.bridges.has_members, self.catalog.all()):
            live = {each.owner(network) for each in members if network.name in each.container.endpoints}
            with _going_on(network.name), worded():
                await (await self.catalog.bridge_of(network)).reconcile(live)
        for member in members:
            self._members[member.container.id], member.is_announced = member, True
            self._reserved.restore(member.container.id, member.container.state.ports)
        for member in members:
            with _going_on(member.container.name):
                member.adopt(list(filter(None, map(self.catalog.get, member.container.endpoints))))
                if member.netns and files.DNS_ADDRESS in resolver.servers(resolver.read(_file(member, "resolv.conf"))):
                    await self._serve_names(member, member.netns)
                member.files = self._texts(member)
                await self._converge(member, list(member.networks))

    @property
    def is_needed(self) -> bool:
        """Whether the engine is the DNS server of a container."""
        return any(member.dns for member in self._members.values())

    async def _member(self, container: Container) -> Member:
        request = cri.PodSandboxStatusRequest(pod_sandbox_id=container.sandbox_id, verbose=True)
        answer = await self._runtime.cri.PodSandboxStatus(request)
        is_shared = container.joined or HOST in container.endpoints
        netns = None if self._is_fixed or is_shared else Path(json.loads(answer.info["info"])["state"], NETNS)
        pod = answer.status.network
        ips = [] if is_shared or not pod.ip else [pod.ip, *(each.ip for each in pod.additional_ips)]
        return Member(container, netns, ips, self.catalog, self._runtime)

    async def _converge(self, member: Member, networks: list[Network]) -> None:
        """Give a running container exactly these networks, with the ports, names and files that follow from them."""
        container = member.container
        await member.move_to(networks)
        if member.netns and not member.gateway:
            container.state.ports = []
            self._reserved.release(container.id)
        elif member.netns and not container.state.ports:
            self._choose_ports(container, member.gateway)
        await member.publish(container.state.ports)
        if member.netns and not member.dns and any(map(endpoints.has_names, networks)):
            await self._serve_names(member, member.netns)
        for name, text in self._texts(member).items():
            files.update(_file(member, name), member.files.get(name), text)
            member.files[name] = text

    async def _serve_names(self, member: Member, netns: Path) -> None:
        from cri_runtime.engine.networks import names

        member.dns = await names.start(netns, partial(self._view, member))

    def _choose_ports(self, container: Container, gateway: Network | None) -> None:
        asked = ports.wanted(container.config, container.host, gateway.options.get(HOST_BINDING, "") if gateway else "")
        try:
            container.state.ports = self._reserved.choose(container.id, asked)
        except EngineError as err:
            holder = self._table.get(self._reserved.holder(err.port)) if isinstance(err, ports.Taken) else None
            cause = f'{err}, to container "{holder.name}"' if holder else str(err)
            text = f"driver failed programming external connectivity on endpoint {container.name} ({container.id})"
            raise EngineError(f"{text}: {cause}") from err
        if asked:
            container.save_state()

    # --- other containers, and names

    def _find(self, name: str) -> Container | None:
        name = name.removeprefix("/")
        named = [each for each in self._table.values() if each.name == name]
        matches = named or [each for each in self._table.values() if name and each.id.startswith(name)]
        return matches[0] if len(matches) == 1 else None

    def require_running(self, name: str, refusal: str) -> Container:
        """The container whose namespace another one joins. Raises NotFound, and Conflict with ``refusal``."""
        if (container := self._find(name)) is None:
            raise NotFound(f"No such container: {name}")
        if not container.is_running:
            raise Conflict(f"{refusal}: container {container.name} is {container.state.status}")
        return container

    @staticmethod
    def _links(container: Container) -> list[tuple[str, str]]:
        """The links of a container in the default network. In others, a link is only a name."""
        return endpoints.links(container.host["Links"]) if BRIDGE in container.endpoints else []

    def _linked(self, container: Container, is_strict: bool = True) -> Iterator[tuple[str, Container, str]]:
        """The alias, the container and the address of each link. ``is_strict``: raise for those that have none."""
        for name, alias in self._links(container):
            target = self._find(name)
            member = self._members.get(target.id) if target else None
            if member and (ips := member.ips(self.catalog.find(BRIDGE))):
                yield alias, member.container, ips[0]
            elif is_strict and member:
                raise EngineError(f"Cannot link to /{name}, as it does not belong to the default network")
            elif is_strict:
                raise EngineError(f"Cannot link to a non running container: /{name} AS /{container.name}/{alias}")

    def _texts(self, member: Member) -> dict[str, str]:
        container = member.container
        if container.joined:
            return {}
        ips = [*dict.fromkeys(ip for network in member.networks for ip in member.ips(network))]
        more = [
            (name, self.host_gateway(ips) if ip == endpoints.HOST_GATEWAY else ip)
            for name, ip in endpoints.extra_hosts(container)
        ]
        for alias, target, ip in self._linked(container, is_strict=False):
            more.append((" ".join(dict.fromkeys((alias, target.config["Hostname"], target.name))), ip))
        is_host = HOST in container.endpoints
        base = (resolver.read(Path("/etc/hosts")) if is_host else "") or LOCALHOST
        node = resolver.read() if is_host else resolver.read_for_pods().text
        texts = files.hosts(container, base, ips, more), files.resolv_conf(container.host, node, bool(member.dns))
        return dict(zip(files.NAMES, texts, strict=True))

    def host_gateway(self, ips: list[str]) -> str:
        """The machine's address in the default network, or else the one from which it reaches the container."""
        if pools := self.catalog.find(BRIDGE).pools:
            return str(pools[0]["Gateway"])
        with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((ips[0] if ips else "127.0.0.1", 9))  # sends nothing
            return str(probe.getsockname()[0])
        return ""

    def _view(self, asking: Member) -> "View":
        from cri_runtime.engine.networks import names

        container = asking.container

        def hosts(network: Network) -> Iterator[names.Host]:
            wishes = container.endpoints.get(network.name) or {}
            links = endpoints.links([*(wishes.get("Links") or ()), *(container.host["Links"] or ())])
            for member in self.members(network):
                known = endpoints.dns_names(member.container, member.container.endpoints[network.name])
                yield names.Host([*known, *(alias for name, alias in links if name in known)], member.ips(network))

        named = {each.name: partial(hosts, each) for each in asking.networks if endpoints.has_names(each)}
        cluster_dns = self._runtime.config.get("cluster_dns", "") if CLUSTER in named else ""
        return names.View(named, container.host["Dns"] or (), asking.gateway is None, cluster_dns)

    # --- the API

    def members(self, network: Network) -> list[Member]:
        """The running containers of a network."""
        everyone = self._members.values()
        return [each for each in everyone if network in each.networks and network.name in each.container.endpoints]

    def is_dangling(self, network: Network) -> bool:
        """Whether it is a user's network that exists, and that no container runs in, joins or leaves."""
        is_used = any(network in member.networks for member in self._members.values())
        return not (network.is_predefined or is_used) and self.catalog.get(network.name) is network

    async def remove(self, name: str) -> None:
        """Remove a network that has no running container."""
        network = self.catalog.find(name)
        if not (network.is_predefined or self.is_dangling(network)):
            users = ", ".join(f'name:"{each.container.name}"' for each in self.members(network))
            text = f"network {network.name} id {network.id} has active endpoints ({users})"
            raise Forbidden(f"error while removing network: {text}")
        await self.catalog.remove(network)

    async def connect(self, container: Container, name: str, endpoint: Document) -> None:
        """Add a network to a container, whether it runs or not. ``endpoint`` has the shape ENDPOINT."""
        network = self.catalog.find(name)
        if container.joined:
            raise BadRequest(endpoints.IS_SHARED)
        if network.name in container.endpoints and container.id in self._members:
            raise Forbidden(f"endpoint with name {container.name} already exists in network {network.name}")
        if network.name == HOST:
            raise BadRequest(endpoints.HOST_IS_FIXED)
        endpoints.check_together([*(container.endpoints | {network.name: endpoint})])
        self._check(endpoint, network.name)
        await self._change(container, container.endpoints | {network.name: endpoint}, network, "connect")

    async def disconnect(self, container: Container, name: str) -> None:
        """Take a network from a container, whether it runs or not. A stopped one may name a network that is gone."""
        network = self.catalog.get(name) if name in container.endpoints else self.catalog.find(name)
        name = network.name if network else name
        if name == HOST:
            raise BadRequest(endpoints.HOST_IS_FIXED)
        if name not in container.endpoints:
            article = "" if container.is_running else "the "  # clients compare Docker's two texts
            raise EngineError(f"container {container.id} is not connected to {article}network {name}")
        rest = {other: endpoint for other, endpoint in container.endpoints.items() if other != name}
        await self._change(container, rest, network, "disconnect")

    async def _change(
        self, container: Container, new: dict[str, Document], network: Network | None, action: str
    ) -> None:
        member, old = self._members.get(container.id), container.endpoints
        if member and self._is_fixed:
            self._refuse_fixed("changing the networks of a running container")
        try:
            container.endpoints = new
            if member:
                await self._converge(member, [*map(self.catalog.find, new)])
            container.save_settings()
        except FAILURES:
            container.endpoints = old
            if member:
                await self._converge(member, [*map(self.catalog.find, old)])
            raise
        if member and network:
            self.catalog.announce(network, action, container=container.id)

    def unlink(self, container: Container, alias: str) -> None:
        """Remove a link. A running container keeps its variables and its line in /etc/hosts."""
        links = container.host["Links"] or []
        kept = [text for text in links if endpoints.links([text])[0][1] != alias]
        if kept == links:
            raise NotFound(f"No such container: {container.name}/{alias}")
        container.host["Links"] = kept or None
        container.save_settings()

    def settings(self, container: Container) -> Document:
        """The NetworkSettings of inspect."""
        member, shown = self._members.get(container.id), {}
        for name, endpoint in container.endpoints.items():
            network = self.catalog.get(name)
            ips = member.ips(network) if member and network else []
            shown[name] = endpoints.shown(container, endpoint, network, ips)
            if ips and self._is_fixed:
                shown[name]["Gateway"] = self.host_gateway(ips)
        if not (member and any(map(member.ips, member.networks))):
            return endpoints.network_settings(shown, [], [], "")
        exposed = ports.exposed([*(container.config["ExposedPorts"] or ()), *container.host["PortBindings"]])
        return endpoints.network_settings(shown, exposed, container.state.ports, str(member.netns or ""))


def _mounted(container: Container) -> dict[str, str]:
    return {
        f"/etc/{name}": str(path) for name in (*files.NAMES, "hostname") if (path := container.folder / name).exists()
    }


def _file(member: Member, name: str) -> Path:
    """Where one of ``files.NAMES`` is. A container that an earlier version has started has the runtime's files."""
    own = member.container.folder / name
    return own if own.exists() or not member.netns else member.netns.parent / SHARED / name


@contextmanager
def _going_on(name: str) -> Iterator[None]:
    """One network or container must not keep the engine from starting."""
    try:
        yield
    except FAILURES as err:
        log.warning("cannot take over a network", extra={"of": name, "cause": str(err)})
