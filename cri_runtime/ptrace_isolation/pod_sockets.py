"""Lets the runtime open TCP sockets for a pod, with the same translation and checks as the pod's tracer."""

import errno
import os
import random
import socket
from contextlib import ExitStack, closing
from pathlib import Path

from knarr.cri_runtime.network.pod_sockets import PodSockets
from knarr.cri_runtime.ptrace_isolation.network import Router, is_local
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.addresses import FROM_LOCALHOST, FROM_NETWORK, LOOPBACK, Endpoint
from knarr.network.loopback.connections import Connections


class RoutedSockets(PodSockets):
    """The sockets of the pod with the directory ``netns``, or of the host's network if that is None."""

    def __init__(self, netns: Path | None, table: Path) -> None:
        super().__init__(None)
        self._table = str(table)
        self._router = Router(os.path.realpath(netns) if netns else "", self._table)

    def listen(self, port: int) -> socket.socket:
        if self._router.is_host:
            return super().listen(port)
        addresses.write_link(addresses.scope_link(self._router.netns, 4, port, socket.SOCK_STREAM), str(LOOPBACK))
        return socket.create_server(addresses.endpoint(self._router.site, port, LOOPBACK))

    def admits(self, client: Endpoint, server: Endpoint) -> bool:
        with closing(Connections(self._table)) as connections:
            return self._router.is_host or connections.admits(client, server)

    def outward_address(self) -> str:
        if self._router.is_host:
            return super().outward_address()
        return next((own.ip for own in addresses.read_addresses(self._router.netns) if not own.is_internal), "")

    def _open(self, ip: str, port: int, owner: ExitStack) -> tuple[socket.socket, Endpoint]:
        require(self._router.is_allowed(ip, port, socket.SOCK_STREAM), errno.EACCES)
        if not (server := self._router.route(ip, port, socket.SOCK_STREAM)):
            return super()._open(ip, port, owner)
        require(not addresses.scope_of(server) or accounts.may_reach(server, socket.SOCK_STREAM), errno.ECONNREFUSED)
        sock = owner.enter_context(socket.socket())
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        origin = FROM_LOCALHOST if is_local(ip) else FROM_NETWORK
        site = self._router.site
        sock.bind(addresses.pod_source(site, random.getrandbits(24), origin) if site else addresses.host_source())
        with closing(Connections(self._table)) as connections:
            connections.vouch(sock.getsockname(), server)
        return sock, server
