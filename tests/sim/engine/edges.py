"""Connects the engine to the simulated host. These are all the places where its code would reach the real kernel."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, nullcontext
from functools import partial

from aiohttp import web
from sim.engine.host import Bridge, Host
from sim.runtime.processes import Kernel
from sim.world.world import World

from knarr.cri_runtime.engine import service, volumes
from knarr.cri_runtime.engine.api import app
from knarr.cri_runtime.engine.api.attach_clients import HijackedClient
from knarr.cri_runtime.engine.containers import attempts, containers, lifecycle
from knarr.cri_runtime.engine.model.record import Port
from knarr.cri_runtime.engine.networks import bridges, catalog, dns, iptables, member, ports
from knarr.cri_runtime.engine.streams import logs
from knarr.cri_runtime.network import host_routes
from knarr.linux import host_access, resolver
from knarr.linux.privileges import PRIVILEGES

ROUTER = app.application(None).router
"""The routes, which all engines share, because compiling them would take a tenth of each run."""


def install(world: World, host: Host, kernel: Kernel) -> None:
    """Patch the engine until the run ends."""

    def bind(port: Port, sockets: ExitStack) -> int:
        host.bind(port.host_port, sockets)
        return port.host_port

    replacements = {
        app: {"GROUPS": ()},
        service: {"application": _application},
        PRIVILEGES: {"is_confined": False, "has_subordinate_ids": False},
        containers: {"detect": lambda: host},
        lifecycle: {"detect": lambda: host, "compat": _ProcessDescriptors(kernel)},
        attempts: {"fill_volumes": host.fill_volumes},
        volumes: {"_mount": host.mount, "_unmount": host.unmount},
        bridges: {
            "BridgeNetwork": partial(Bridge, host),
            "allocation_lock": _allocation_lock,
            "_exists": host.devices.__contains__,
            "remove_user_bridge": host.remove_bridge,
            "repair_forever": lambda bridges: asyncio.Event().wait(),
        },
        host_routes: {"read": list},
        catalog: {"mtu_of": lambda device: 1500},
        member: {"_delete": lambda owner: None},
        member.Member: {"_route": lambda *args, **kwargs: None},
        dns: {"start": host.serve_dns},
        iptables: {"add_dns_rules": lambda *args: None},
        ports: {
            "Netlink": lambda family: None,
            "_bind": bind,
            **dict.fromkeys(("find_holder", "find_pod", "find_user"), lambda *args: None),
        },
        ports.hostports: {"list_host_ports": lambda netlink: host.forwarded_ports()},
        ports.Reservations: {"_relay": lambda self, owner, port, sockets: port.host_port},
        host_access: {"is_forwarded": lambda: False, "is_lima": lambda: False},
        resolver: {"read": lambda *path: "nameserver 192.0.2.1\n"},
        logs: {"_watch_directory": lambda directory: nullcontext(partial(asyncio.sleep, 5))},
        HijackedClient: {"_wait_until_headers_read": lambda self: asyncio.sleep(0), "wait_closed": HijackedClient.read},
    }
    for owner, attributes in replacements.items():
        for name, value in attributes.items():
            world.patch(owner, name, value)


def _application(engine: object) -> web.Application:
    application = app.application(engine)
    application._router = ROUTER
    return application


@asynccontextmanager
async def _allocation_lock() -> AsyncIterator[None]:
    await asyncio.to_thread(lambda: None)
    yield


class _ProcessDescriptors:
    """The system calls with which the engine signals a process."""

    def __init__(self, kernel: Kernel) -> None:
        self._processes = kernel.processes
        self._pids: dict[int, int] = {}

    def pidfd_open(self, pid: int) -> int:
        if pid not in self._processes:
            raise ProcessLookupError
        descriptor = os.open(os.devnull, os.O_RDONLY)  # the engine closes it
        self._pids[descriptor] = pid
        return descriptor

    def pidfd_send_signal(self, descriptor: int, number: int) -> None:
        if self._pids[descriptor] not in self._processes:
            raise ProcessLookupError
        self._processes[self._pids[descriptor]].signal(number)
