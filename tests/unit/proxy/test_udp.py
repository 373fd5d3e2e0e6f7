"""Limits of the UDP data path, on real loopback sockets. There is no loop: the test calls the handlers directly."""

import random
import socket
import time
from contextlib import ExitStack

import pytest

from knarr.proxy.planning.balancer import Backend, Balancer
from knarr.proxy.userspace.reactor import Reactor
from knarr.proxy.userspace.tcp import DataPath
from knarr.proxy.userspace.udp import DatagramListener, bind


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def path(stack):
    reactor = Reactor()
    stack.callback(reactor.close)
    return DataPath(reactor, 0)


def udp(stack):
    sock = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    sock.bind(("127.0.0.1", 0))
    sock.settimeout(10)
    return sock


def test_a_service_with_many_clients_leaves_room_for_another(stack, path):
    path.flows_max = 4
    services = []
    for _ in range(2):
        pod, sock, balancer = udp(stack), bind("127.0.0.1", 0), Balancer(time.monotonic, random.Random(1))
        balancer.update([Backend(*pod.getsockname())])
        address, listener = sock.getsockname(), DatagramListener(path, balancer, sock)
        stack.callback(listener.close)
        services.append((address, listener, pod))

    def send(service, text):
        address, listener, pod = service
        udp(stack).sendto(text, address)
        listener.on_events(0)
        assert pod.recv(100) == text

    for _ in range(6):
        send(services[0], b"crowd")
    for _ in range(3):
        send(services[1], b"few")
    assert path.flows == 4


def test_a_burst_waits_until_the_proxy_reads_it(stack):
    sock, client = stack.enter_context(bind("127.0.0.1", 0)), udp(stack)
    sock.settimeout(10)
    datagrams = [b"%d" % number for number in range(350)]  # more than the default buffer holds
    for datagram in datagrams:
        client.sendto(datagram, sock.getsockname())
    assert {sock.recv(9) for _ in datagrams} == set(datagrams)
