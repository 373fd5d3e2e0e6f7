"""Connects to Services, and describes what an application would notice."""

import itertools
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

from support.traffic_twin.objects import CLIENT, CLOSED_PORT, NODES, STARTING_POD, Case

ATTEMPTS_PER_ENDPOINT = 20
"""kube-proxy chooses at random. With this many attempts, it misses a backend less than once in 10**8 times."""
TIMEOUT_S = 2.5
SLOW_S = 0.9
"""Linux sometimes notices kube-proxy's rejection only when it retransmits the SYN, which takes a second."""

_source_ports = itertools.cycle(range(10000, 30000))
"""A UDP client that reused a recent port would continue that port's flow."""


class Probe(NamedTuple):
    """One client's view of one address of a Service. ``traits`` lets the known differences refer to the Service."""

    client: str
    role: str
    protocol: str
    target: tuple[str, int]
    attempts: int = 1
    traits: tuple[str, ...] = ()


def probes(case: Case) -> Iterator[Probe]:
    spec = case.spec
    addresses = {endpoint["addresses"][0] for endpoint in case.endpoints}
    conditions = {
        "affinity": spec["sessionAffinity"] == "ClientIP",
        "internal-local": spec["internalTrafficPolicy"] == "Local",
        "external-local": spec.get("externalTrafficPolicy") == "Local",
        "source-ranges": spec.get("loadBalancerSourceRanges"),
        "closed": any(port["port"] == CLOSED_PORT for item in case.slices for port in item["ports"]),
        "starting-pod": STARTING_POD in addresses,
        "own-backend": CLIENT in addresses,
        "host-backend": NODES["b"] in addresses,
    }
    traits = (case.name, *(trait for trait, applies in conditions.items() if applies))
    attempts = max(2, ATTEMPTS_PER_ENDPOINT * len(addresses))
    for port in spec["ports"]:
        targets = {
            "ClusterIP": (spec["clusterIP"], port["port"]),
            "ExternalIP": (spec.get("externalIPs", [""])[0], port["port"]),
            "LoadBalancer": (case.load_balancer, port["port"]),
            "NodePort": (NODES["a"], port.get("nodePort")),
        }
        for role, target in targets.items():
            for client in ("pod", "host" if role == "ClusterIP" else "outside") if all(target) else ():
                yield Probe(client, role, port["protocol"], target, attempts, traits)


def observe_all(batch: list[Probe]) -> dict[Probe, str]:
    """Run the probes concurrently, in the network namespace of the calling thread."""
    with ThreadPoolExecutor(16) as threads:
        return dict(zip(batch, threads.map(observe, batch), strict=True))


def observe(probe: Probe) -> str:
    """Return the different outcomes of the probe's attempts."""
    outcomes = set()
    for _ in range(probe.attempts):
        started = time.monotonic()
        outcome = _attempt(probe)
        if outcome == "timeout":  # a busy host can cause a single timeout
            outcome = _attempt(probe)
        is_slow_refusal = outcomes == {outcome} == {"refused"} and time.monotonic() - started > SLOW_S
        outcomes.add(outcome)
        if outcome == "timeout" or (is_slow_refusal and "starting-pod" not in probe.traits):
            break
    if "affinity" in probe.traits and len(outcomes) == 1 and ":" in outcome:
        return "one backend"
    return ", ".join(sorted(outcomes))


def _attempt(probe: Probe) -> str:
    with socket.socket(type=socket.SOCK_STREAM if probe.protocol == "TCP" else socket.SOCK_DGRAM) as sock:
        sock.settimeout(TIMEOUT_S)
        if probe.protocol == "UDP":
            sock.bind(("", next(_source_ports)))
        try:
            sock.connect(probe.target)
            if probe.protocol == "UDP":
                with suppress(PermissionError):  # the packet filter of this host has dropped or rejected it
                    sock.send(b"?")
            backend, _, seen = sock.recv(99).decode().partition(" ")
        except ConnectionRefusedError:
            return "refused"
        except ConnectionResetError:
            return "accepted and reset"
        except TimeoutError:
            return "timeout"
        # Kubernetes promises the client's address only in these two cases.
        is_internal = (probe.client, probe.role) == ("pod", "ClusterIP")
        is_promised = is_internal or (probe.client == "outside" and "external-local" in probe.traits)
        return f"{backend} masqueraded" if is_promised and seen != sock.getsockname()[0] else backend


def tell_addresses(server: socket.socket) -> None:
    """Respond to one client with the server's address and the client's."""
    address, port = server.getsockname()
    if server.type == socket.SOCK_DGRAM:
        _, client = server.recvfrom(9)
        server.sendto(f"{address}:{port} {client[0]}".encode(), client)
        return
    connection, client = server.accept()
    with connection:
        connection.send(f"{address}:{port} {client[0]}".encode())


@contextmanager
def responding(servers: Iterable[socket.socket], respond: Callable[[socket.socket], None]) -> Iterator[None]:
    """During the block, call ``respond`` in a thread whenever a socket has a client. Then close the sockets."""
    stop = threading.Event()

    def serve() -> None:
        while not stop.is_set():
            for key, _ in selector.select(0.1):
                with suppress(OSError):
                    respond(key.fileobj)

    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for server in servers:
            selector.register(stack.enter_context(server), selectors.EVENT_READ)
        serving = stack.enter_context(ThreadPoolExecutor(1)).submit(serve)
        stack.callback(stop.set)
        yield
    serving.result()
