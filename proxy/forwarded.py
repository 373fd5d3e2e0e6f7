"""Reports Service ports that could not be opened on the host when the cluster runs without root."""

import asyncio
import json
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from knarr.concurrency.clock import until_tick
from knarr.control.api import meta
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.proxy.planning.services import plan_listeners
from knarr.proxy.userspace.conflicts import Report

POLL_S = 2.0
REPEAT_S = 30.0

Endpoint = tuple[str, str, int]


def find_blocked(ports: Iterable[Mapping[str, str]]) -> dict[Endpoint, str]:
    """Return an error message for each Service address that could not be forwarded from any host port.

    ``ports`` holds the entries of the port forwarder's status file.
    """
    causes: dict[Endpoint, str] = {}
    for port in ports:
        address, _, number = port["cluster"].removesuffix("/udp").rpartition(":")
        endpoint = "UDP" if port["cluster"].endswith("/udp") else "TCP", address, int(number)
        remedy = "'ctl doctor' names the program that has it: stop that, or choose another port for this Service"
        if not port["problem"]:
            causes[endpoint] = ""
        else:
            causes.setdefault(endpoint, f"{port['problem']} on the host, at {port['machine']}; {remedy}")
    return {endpoint: cause for endpoint, cause in causes.items() if cause}


async def follow(path: Path, services: Callable[[], Iterable[Service]], report: Report) -> None:
    """Poll the port forwarder's status file, and call ``report`` for Service ports that are blocked or recover."""
    reported: dict[Endpoint, str] = {}
    reported_at = 0.0
    while True:
        await asyncio.sleep(until_tick(POLL_S))
        blocked = _read_blocked(path)
        if blocked == reported and not (blocked and time.monotonic() - reported_at >= REPEAT_S):
            continue
        changes = {**dict.fromkeys(reported, ""), **blocked}
        for service in services():
            for listener in plan_listeners(service, ()):
                endpoints = {listener.endpoint}
                if listener.role == "NodePort":  # with --node-ports=loopback, node ports are on 127.0.0.1
                    endpoints.add((listener.protocol, "127.0.0.1", listener.port))
                for endpoint in endpoints & changes.keys():
                    report(meta.key(service), endpoint, changes[endpoint])
        reported = blocked
        reported_at = time.monotonic()


def _read_blocked(path: Path) -> dict[Endpoint, str]:
    try:
        return find_blocked(json.loads(path.read_bytes())["ports"])
    except OSError, ValueError, KeyError:  # the forwarder has not written it yet
        return {}
