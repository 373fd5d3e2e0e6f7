"""How a component listens on the addresses of its cluster, and connects to them.

With namespaces, the kernel knows those addresses. Without namespaces, they must be translated (see ``loopback``). A
component's ``main`` chooses once with :func:`install`, and all other code calls :func:`addresses`.
"""

import argparse

from knarr.network.kernel_addresses import Addresses
lazy from knarr.network.loopback.host_sockets import HostSockets

_installed = Addresses()


def addresses() -> Addresses:
    """Return the addresses of this process's cluster. Do not call this at import, before ``main`` has chosen them."""
    return _installed


def addresses_for(table: str) -> Addresses:
    """Return the addresses of the cluster with this address table, or of a cluster with namespaces if it is empty."""
    return HostSockets(table) if table else Addresses()


def add_flag(parser: argparse.ArgumentParser) -> None:
    """Add the flag whose value :func:`install` takes."""
    parser.add_argument(
        "--address-table",
        metavar="DIR",
        default="",
        help="the runtime's table of addresses, if the cluster runs without namespaces",
    )


def install(table: str) -> None:
    """Use the result of :func:`addresses_for` in all of this process. Only ``main`` may do this."""
    global _installed
    _installed = addresses_for(table)
