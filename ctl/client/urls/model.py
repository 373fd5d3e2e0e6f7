"""Data types for an object's addresses, and their formatting as URLs and curl commands.

This module is pure (it does no I/O).
"""

import re
import shlex
from dataclasses import dataclass
from typing import NamedTuple

from knarr.containers.interception import DEBUGGER_PORTS
from knarr.ctl.lib.errors import CtlError

DEFAULT_PORTS = {"http": 80, "https": 443}
OTHER_SCHEMES = {
    5432: "postgresql",
    6432: "postgresql",
    26257: "postgresql",
    3306: "mysql",
    1433: "sqlserver",
    6379: "redis",
    27017: "mongodb",
    7687: "bolt",
    5672: "amqp",
    1883: "mqtt",
    4222: "nats",
    22: "ssh",
    25: "smtp",
    587: "smtp",
    1025: "smtp",
    389: "ldap",
    **dict.fromkeys((1521, 2181, 9042, 9092, 11211), "tcp"),  # Oracle, ZooKeeper, Cassandra, Kafka, Memcached
}
"""The well-known ports of servers that do not speak HTTP."""
WEB_PORTS = frozenset([80, 443, 4000, 4200, 4321, 4567, 5000, 5001, 5173, 8443, 8501, 8888, 9292]).union(
    range(3000, 3010), range(8000, 8009), range(8080, 8091)
)
"""The ports that web servers use by default, and other servers rarely do."""
SCHEME_ALIASES = {"postgres": "postgresql", "mariadb": "mysql", "mongo": "mongodb", "mssql": "sqlserver"}


class NotReady(Exception):
    """The object has no URL yet. The message is a phrase such as "is restarting", to follow the object's name."""


class NeedsPortForwardError(CtlError):
    """This shell can reach a Service only through ``ctl port-forward``, so waiting does not help."""


class Socket(NamedTuple):
    """A TCP port at an IP address or a DNS name."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{_bracket(self.host)}:{self.port}"


@dataclass(frozen=True)
class Target:
    """The addresses and request details with which a client can reach an object.

    Attributes:
        sockets: the addresses inside the cluster, in order of preference.
        node_port: the NodePort, if any of the sockets is on a node's address.
        hostname: the required Host header, or "" if any host matches.
        path: the URL path, including the query.
        pattern: a regular expression that the request must match as well.
        backends: the ``namespace/name`` keys of the Services that receive the request.
        is_on_host: whether the proxy also listens on this port on the host's own addresses, if the port is free.
        is_provisional: whether a better address, such as a load balancer's, is expected soon.
        is_extra: whether the URL is hidden by default, because clients may not trust its certificate.
        internal_remedy: the advice to show if the target is a cluster IP that the user cannot reach.
        is_http: whether the port is known to speak HTTP. The scheme is "http" for unknown ports too.
        may_redirect: whether the server also has an HTTPS port, and so may redirect the client to HTTPS.
        is_listening: whether the server behind a host port listens. If set, no test connection is made.
        is_published: whether the sockets are published ports of a Docker container.
        cluster_ips: the socket addresses that are a Service's cluster IPs.
        external_ips: the socket addresses that a manifest specifies, which another cluster may also use.
    """

    scheme: str
    sockets: tuple[Socket, ...]
    hostname: str = ""
    path: str = ""
    node_port: int = 0
    method: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    pattern: str = ""
    is_grpc: bool = False
    backends: tuple[str, ...] = ()
    is_on_host: bool = False
    is_provisional: bool = False
    internal_remedy: str = ""
    is_listening: bool | None = None
    cluster_ips: tuple[str, ...] = ()
    external_ips: tuple[str, ...] = ()
    is_published: bool = False
    is_extra: bool = False
    is_http: bool = False
    may_redirect: bool = False


@dataclass(frozen=True)
class Url:
    """A URL for use on the user's host. ``is_named`` says whether its host name resolves to ``socket`` locally."""

    target: Target
    socket: Socket
    is_named: bool = False
    is_fallback: bool = False

    def __str__(self) -> str:
        return self._format(self.target.hostname if self.is_named else self.socket.host)

    @property
    def is_sufficient(self) -> bool:
        """Whether a plain request for the URL matches the route."""
        return not (self._needs_options or self.target.pattern)

    def notes(self) -> list[str]:
        """Return notes about any host name, method or headers that requests need in addition to the URL."""
        target = self.target
        notes = []
        if self._needs_options:
            needs = [f"the hostname {target.hostname}"] if self._needs_hostname else []
            if target.method not in ("", "GET"):
                needs.append(f"the method {target.method}")
            needs += [f"the header {name}" for name, _ in target.headers]
            command = self._grpcurl() if target.is_grpc else self._curl()
            notes.append(f"note: requests need {' and '.join(needs)}:\n  {shlex.join(command)}")
        if target.pattern:
            notes.append(f"note: requests must also match the regular expression {target.pattern}")
        return notes

    def with_command(self) -> str:
        """Return the URL, plus a curl or grpcurl command if requests need a special host name, method or header."""
        command = self._grpcurl() if self.target.is_grpc else self._curl()
        return f"{self} (use: {shlex.join(command)})" if self._needs_options else str(self)

    @property
    def _needs_hostname(self) -> bool:
        return bool(self.target.hostname) and not self.is_named

    @property
    def _needs_options(self) -> bool:
        return self._needs_hostname or bool(self.target.headers) or self.target.method not in ("", "GET")

    def _format(self, host: str) -> str:
        scheme = self.target.scheme
        port = self.socket.port
        path = self.target.path
        is_implied = port == DEFAULT_PORTS.get(scheme) and not self.target.is_grpc  # gRPC clients have other defaults
        if path.startswith("?"):
            path = f"/{path}"
        return f"{scheme}://{_bracket(host)}{'' if is_implied else f':{port}'}{'' if path == '/' else path}"

    def _header_options(self) -> list[str]:
        return [word for name, value in self.target.headers for word in ("-H", f"{name}: {value}")]

    def _curl(self) -> list[str]:
        target = self.target
        (host, port) = self.socket
        words = ["curl"]
        if self._needs_hostname:
            is_address = ":" in host or host.replace(".", "").isdecimal()
            option, to = ("--resolve", _bracket(host)) if is_address else ("--connect-to", str(self.socket))
            words += [option, f"{target.hostname}:{port}:{to}"]
        if target.method not in ("", "GET"):
            words += ["--head"] if target.method == "HEAD" else ["-X", target.method]
        return [*words, *self._header_options(), self._format(target.hostname or host)]

    def _grpcurl(self) -> list[str]:
        target = self.target
        words = ["grpcurl", *(["-plaintext"] if target.scheme == "http" else [])]
        words += ["-authority", target.hostname] if target.hostname else []
        return [*words, *self._header_options(), str(self.socket), target.path[1:] or "SERVICE/METHOD"]


def scheme_of(port: int, protocol: str = "", target_port: int = 0) -> str:
    """Guess a port's URL scheme from its numbers and from ``protocol``, which is its appProtocol or name."""
    word = "http" if protocol.endswith(("-exporter", "-metrics")) else protocol.lower().partition("-")[0]
    word = SCHEME_ALIASES.get(word, word)
    if word in DEFAULT_PORTS or (word in OTHER_SCHEMES.values() and word != "tcp"):
        return word
    if scheme := OTHER_SCHEMES.get(target_port or port):
        return scheme
    return "https" if {port, target_port} & {443, 8443} or word == "kubernetes.io/wss" else "http"


def speaks_http(port: int, protocol: str = "", target: int | str = 0) -> bool:
    """Guess from a port's numbers and names whether it speaks HTTP/1.

    ``protocol`` is the port's name or application protocol. ``target`` is the number or name of the container's port.
    """
    names = [name.lower() for name in (protocol, target) if isinstance(name, str)]
    words = {word for name in names for word in re.split("[-/]", name)}
    number = target if isinstance(target, int) and target else port
    if words & {"grpc", "h2c", "http2"} or number in DEBUGGER_PORTS:
        return False
    if scheme_of(port, protocol, number) not in DEFAULT_PORTS:
        return False
    return bool(words & {"http", "https", "web"}) or number in WEB_PORTS or port in DEFAULT_PORTS.values()


def _bracket(host: str) -> str:
    return f"[{host}]" if ":" in host else host
