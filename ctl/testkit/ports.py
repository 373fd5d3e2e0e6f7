"""Chooses the ports of a test cluster without containers, and keeps them free until its servers listen."""

import errno
import random
import socket

from knarr.ctl.lib.errors import CtlError
from knarr.installation import portable

NON_EPHEMERAL_PORTS = range(20_000, 30_000)
"""Ports outside the kernel's default ephemeral range, so that they are never assigned automatically."""


def reserve_port(host: str) -> socket.socket:
    """Return a socket that reserves its port until it is closed, but lets a TCP server listen there.

    Raises CtlError, OSError.
    """
    if not portable.CAN_RESERVE_PORTS:
        return _claim_port(host)
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind((host, 0))
    return reservation


def _claim_port(host: str) -> socket.socket:
    """Find a free TCP port, and hold the UDP port with the same number so that other test clusters skip it.

    The TCP port stays unbound until the server has started. If it were ephemeral, any connection could take it first.
    """
    for port in random.sample(NON_EPHEMERAL_PORTS, len(NON_EPHEMERAL_PORTS)):
        claim = socket.socket(type=socket.SOCK_DGRAM)
        try:
            claim.bind((host, port))
            with socket.socket() as probe:
                probe.bind((host, port))
        except OSError as err:
            claim.close()
            if err.errno != errno.EADDRINUSE:
                raise
        else:
            return claim
    first, last = NON_EPHEMERAL_PORTS[0], NON_EPHEMERAL_PORTS[-1]
    raise CtlError(f"all ports from {first} to {last} are in use on {host}: stop a program that uses them")
