"""The event loop of the data path."""

import os
import select
import socket
from contextlib import ExitStack, closing

from knarr.proxy.userspace.reactor import Reactor


def test_no_event_of_a_closed_socket_reaches_a_new_socket_with_the_same_descriptor():
    """Two sockets are ready. The first handler closes the other socket and opens one that reuses its descriptor."""
    events = []
    with ExitStack() as stack:
        reactor = stack.enter_context(closing(Reactor()))
        pairs = [[stack.enter_context(sock) for sock in socket.socketpair()] for _ in range(3)]
        (one, one_peer), (two, two_peer), (silent, _) = pairs

        def first(other):
            reactor.forget(other)
            os.dup2(silent.fileno(), other)  # closes it, too
            reactor.add(other, select.EPOLLIN, events.append)
            reactor.stop()

        reactor.add(one.fileno(), select.EPOLLIN, lambda _: first(two.fileno()))
        reactor.add(two.fileno(), select.EPOLLIN, lambda _: first(one.fileno()))
        one_peer.send(b"x")
        two_peer.send(b"x")
        reactor.run()
    assert events == []
