"""Facts about the network: addresses, routes, packet filters and name servers."""

import errno
import os
import shutil
import socket
from contextlib import suppress
from functools import cached_property
from ipaddress import IPv4Network
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.ctl.local.host import ports
from knarr.ctl.local.state import addresses
from knarr.ctl.local.state.components import components, proxy
from knarr.ctl.local.state.errors import AddressTaken
from knarr.ctl.local.state.ranges import NETWORKS
from knarr.ctl.local.state.reservations import is_reserved
from knarr.ctl.local.state.settings import PORTS, Settings
from knarr.linux import resolver
lazy from knarr.cri_runtime.engine import stored
lazy from knarr.cri_runtime.engine.networks.definition import Network as DockerNetwork
lazy from knarr.cri_runtime.network import host_routes
lazy from knarr.ctl.local.host import firewall, processes
lazy from knarr.ctl.local.host.converge import missing
lazy from knarr.ctl.local.host.port_conflicts import dead_redirects, forwarding_conflict, service_conflicts
lazy from knarr.ctl.local.host.port_forwarder.gateway import PROGRAMS
lazy from knarr.storage.stored_records import from_stored

if TYPE_CHECKING:
    from knarr.cri_runtime.linux.links import Prefix
    from knarr.ctl.local.host.port_conflicts import Conflict
    from knarr.linux.firewall.plan import Obstacle

from knarr.ctl.local.doctor.facts.installation import Program

CNI = Path("/etc/cni/net.d")


class Network(Program):
    """The features of the host's network that pods and services need."""

    @cached_property
    def ports_taken(self) -> list[AddressTaken]:
        """The ports that stopped components need, but that other programs are using."""
        stopped = missing(self.layout, components(self.cluster))
        by_port = {error.port: error for error in ports.taken_addresses(stopped)}
        return list(by_port.values())

    @cached_property
    def service_conflicts(self) -> list[Conflict] | None:
        """The Service ports that the proxy cannot open, or None if the proxy is stopped or unresponsive."""
        is_running = self.layout.settings.exists() and processes.find(proxy(self.cluster), self.layout)
        return service_conflicts(self.settings) if is_running else None

    @cached_property
    def dead_redirects(self) -> list[Conflict]:
        """The host's ports that are still redirected to a killed process of the cluster."""
        return dead_redirects(self.cluster) if self.layout.settings.exists() else []

    @cached_property
    def uplink_programs(self) -> list[str]:
        """The installed programs that can carry a rootless cluster's outgoing traffic."""
        return [name for name in PROGRAMS if shutil.which(name)]

    def forwarding_conflict(self, port: dict[str, str]) -> Conflict:
        """Explain why the port forwarder cannot open ``port``, an entry from its status report."""
        return forwarding_conflict(port)

    @cached_property
    def port_offset_command(self) -> str:
        """The command that starts the cluster on free ports."""
        offset = ports.free_shift()
        command = f"{self.ctl} up --port-offset {offset}"
        if self.settings.api_port and self._is_http_port_taken:  # the offset does not apply to an explicit port
            command += f" --apiserver-port {PORTS['rest'] + offset}"
        listeners = [component for component in components(self.cluster) if component.listens]
        is_running = any(processes.find(component, self.layout) for component in listeners)
        return f"{self.ctl} down && {command}" if is_running else command

    @cached_property
    def http_api_command(self) -> str:
        """The command that turns on the HTTP API if a port conflict has kept it off, or else an empty string."""
        if not self.settings.rest_postponed:
            return ""
        return self.port_offset_command if self._is_http_port_taken else f"{self.ctl} down && {self.ctl} up"

    @property
    def _is_http_port_taken(self) -> bool:
        """Whether a program other than this cluster's API server listens on the port of the HTTP API."""
        port = self.settings.port("rest")
        if self.settings.rest:
            return any(int(taken.port) == port for taken in self.ports_taken)
        return bool(ports.find_listener(port))

    @cached_property
    def unreserved_networks(self) -> list[int]:
        """The values of ``--network`` that no cluster on this host has reserved."""
        return [number for number in range(NETWORKS) if not is_reserved(Settings("", "", network=number).bridge)]

    @cached_property
    def routes(self) -> dict[IPv4Network, str]:
        """Maps the destination of each route, except for the cluster's own networks, to its interface."""
        return {route.network: route.card for route in addresses.routes()}

    @cached_property
    def all_routes(self) -> list[tuple[Prefix, str]]:
        """Like ``routes``, but including IPv6, and the other routing tables, which many VPNs use."""
        names = dict(socket.if_nameindex())
        routes = [(route.destination, names.get(route.device, "*")) for route in host_routes.read()]
        return [(network, device) for network, device in routes if device != "lo" and not device.startswith("knarr")]

    @cached_property
    def docker_networks(self) -> list[DockerNetwork]:
        """The Docker networks that users have created. They are read from disk, so that the engine need not start."""
        directory = self.layout.state_dir / "networks"
        networks = []
        for path in sorted(directory.iterdir()) if directory.exists() else ():  # glob would hide a PermissionError
            if path.suffix == ".json":
                with suppress(FileNotFoundError, stored.UnsupportedVersion, *stored.DAMAGED):  # see 'docker info'
                    networks.append(from_stored(DockerNetwork, stored.read(path)))
        return networks

    @cached_property
    def obstacles(self) -> list[Obstacle]:
        """The firewall rules that would drop pod or Service traffic. Raises PermissionError without root."""
        if os.geteuid() != 0:
            raise PermissionError(errno.EPERM, "the packet filter", "the packet filter")
        is_up = any(name == self.settings.bridge for _, name in socket.if_nameindex())
        return (firewall.obstacles if is_up else firewall.predict_obstacles)(self.settings)

    @cached_property
    def resolver(self) -> resolver.PodResolvConf:
        """The resolv.conf that pods get on this host."""
        return resolver.read_for_pods()

    @cached_property
    def cni_files(self) -> list[str]:
        """The file names of the CNI network configurations that are installed on the host."""
        return sorted(path.name for path in CNI.glob("*") if path.suffix in (".conf", ".conflist", ".json"))
