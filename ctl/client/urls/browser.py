"""Formats URLs for a browser, with ``localhost`` instead of 127.0.0.1.

Applications that check the host name, such as Django, usually accept ``localhost``, and often nothing else. ``ctl url``
still prints 127.0.0.1, because programs read its output, and some of them resolve ``localhost`` only to ::1.
"""

import socket
from dataclasses import replace
from functools import lru_cache

from knarr.ctl.client.urls.model import DEFAULT_PORTS, Socket, Url
from knarr.linux.port_holder import Server, process_of, servers
from knarr.network.forwarded_ports import ANY, LOCALHOST, LOCALHOST6


class HttpUrl(str):
    """A URL whose port is known to speak HTTP, so that it is safe to send a request to it."""

    __slots__ = ()


def browser_url(url: Url) -> str:
    """Format a URL for a browser, with ``localhost`` instead of 127.0.0.1 where that is safe.

    The result is an ``HttpUrl`` if the port is known to speak HTTP, and otherwise a plain string.
    """
    host, port = url.socket
    # Only HTTP and HTTPS URLs are changed. MySQL's client, for example, takes "localhost" to mean a Unix socket.
    if host == LOCALHOST and url.target.scheme in DEFAULT_PORTS and not is_taken_on_ipv6(port):
        url = replace(url, socket=Socket("localhost", port))
    return HttpUrl(url) if url.target.is_http and not url.target.is_grpc else str(url)


def is_taken_on_ipv6(port: int) -> bool:
    """Return whether [::1]:port is served by a program that does not also serve 127.0.0.1:port.

    Browsers try ::1 first, so a ``localhost`` URL would then reach the wrong program.
    """
    listeners = [server for server in servers(socket.IPPROTO_TCP) if server.port == port]
    ipv6 = next((server for server in listeners if server.address in (LOCALHOST6, "::")), None)
    ipv4 = next((server for server in listeners if server.address in (LOCALHOST, ANY)), None)
    if ipv6 is None:
        return False
    if ipv4 is None:  # a socket on "::" may serve both families
        return ipv6.address == LOCALHOST6
    return not _have_same_owner(ipv4, ipv6)


@lru_cache(maxsize=256)  # finding a socket's process takes a scan of /proc
def _have_same_owner(first: Server, second: Server) -> bool:
    return first.uid == second.uid and process_of({first.inode}) == process_of({second.inode})
