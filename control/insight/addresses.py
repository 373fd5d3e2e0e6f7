"""Finds network addresses in log lines and in a container's configuration.

The input is untrusted, so the patterns only match host names that are safe to put in a shell command. This module is
pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.configuration import expanded, variables
from knarr.protos.k8s import core_v1_pb2 as core

HOST = r"(?P<host>[a-z0-9][-a-z0-9_.]{0,252})"
PORT = r"(?P<port>\d{1,5})\b"
LOOKUP_FAILED = re.compile(
    r"bad address|ENOTFOUND|EAI_AGAIN|no such host|unknown ?(mysql )?(server )?host|host not found|NXDOMAIN"
    r"|name or service not known|(n.t|not|failed to|unable to) (resolve|translate)"
    r"|name resolution|no address associated",
    re.IGNORECASE,
)
CONNECTION_FAILED = re.compile(
    r"refused|timed ?out|(i/o|connect|connection) ?timeout|unreachable|no route to host"
    r"|(n.t|not|failed to|unable to) connect|reset by peer",
    re.IGNORECASE,
)
UNRESOLVED = tuple(
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"(?:bad address|host name|host|upstream|resolve)[ =]['\"]{HOST}",
        rf"(?:ENOTFOUND|EAI_AGAIN|resolve host:|UnknownHostException:|n.t find) {HOST}",
        rf"lookup (?!failed:|error:){HOST}(?: on |: )",
        rf"connect(?:ing)? to (?:host )?{HOST}:\d",
        rf"\b(?!failed:|error:|getaddrinfo:){HOST}: "
        r"(?:name or service not known|unknown host|temporary failure in name)",
    )
)
"""Patterns that extract the host name from the DNS error messages of common programs."""
SOCKETS = tuple(
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"(?<![-\w.]){HOST}:{PORT}",
        rf"['\"]{HOST}['\"](?: \([^)]*\))?, (?:port[ =])?{PORT}",
        rf"(?<![-\w.]){HOST},? (?:on )?port:? {PORT}",
        r"\((?P<host>\d+\.\d+\.\d+\.\d+)(?P<port>)\)",
    )
)
CLIENT_FIELD = re.compile(
    r', (?:host|request): "[^"]*"|, client: [^,]*, server: [^,]*|\[(?:client|remote) [^]]*]'  # nginx and Apache
    r'|"request": ?\{[^}]*|"(?:GET|POST|PUT|HEAD) [^"]*" \d{3} .*'  # Caddy, and access logs
    r'|\b(?:referr?er|origin|(?:http|request)_?host|(?:remote|client)_?addr)"?[:=] ?"?[^\s",]*'
    r"|[\d.]+:\d+->",  # the local end of a connection in Go's errors
    re.IGNORECASE,
)
"""Matches the parts of a log line that describe a client and its request. The program does not connect to those."""
URL = re.compile(
    rf"\b(?!unix:|file:|s3:|gs:)(?P<scheme>[a-z]{{2,12}})://(?:[^/@\s]*@)?{HOST}(?::{PORT})?(?![^/\s]*@)", re.IGNORECASE
)
AWAITED = tuple(
    re.compile(pattern)
    for pattern in (
        rf"\b(?:nc|ncat)(?: +-w *\d+| +-[a-vx-z]+)* +{HOST} +{PORT}",
        rf"\b(?:nslookup|getent hosts) +{HOST}(?![^\s;])",
        rf"\b(?:pg_isready|mysqladmin|redis-cli)\b[^;]*? (?:-h *|--host[ =]){HOST}(?![^\s;])",
        rf"/dev/tcp/{HOST}/{PORT}",
        rf"\b(?:curl|wget)\b[^;]*?https?://{HOST}(?::{PORT})?(?![^\s;/'\"])",
        rf"\bwait-for[-\w.]* +{HOST}:{PORT}",
    )
)
"""Patterns that extract the address from shell commands that wait for a server, such as ``nc -z db 5432``."""
ADDRESS_VARIABLE = re.compile(r"(?<!^)(HOST|HOSTNAME|ADDR|ADDRESS|SERVER|ENDPOINT)$")
KEYWORDS = ("true", "false", "yes", "no", "on", "off", "enabled", "disabled", "none", "null", "auto")
"""Values that are not host names, as in ``LOG_HOSTNAME=false``."""
SCHEME_PORTS = {"http": 80, "https": 443, "postgres": 5432, "postgresql": 5432, "redis": 6379, "mysql": 3306}
USUAL_PORTS = {"POSTGRES": 5432, "MYSQL": 3306, "REDIS": 6379, "MONGO": 27017, "RABBITMQ": 5672}
NOT_A_SERVER = re.compile(r"LISTEN|BIND|ADVERTISE|PUBLIC|EXTERNAL|ORIGIN|CORS|REDIRECT|CALLBACK|ALLOWED|ROOT.URL|SITE")
"""Matches names of settings whose addresses the program does not connect to, such as LISTEN_ADDR or PUBLIC_URL."""
PLACEHOLDERS = ("$", "{", "%", "`", '"$', "'$")
"""The ways in which a part of a URL starts if a shell or the program still has to fill it in."""
VALUE_MAX = 2000


class Address(NamedTuple):
    """A host and a port. The port is 0 if it is unknown."""

    host: str
    port: int = 0


def _address(match: re.Match[str]) -> Address:
    groups = match.groupdict()
    return Address(
        match["host"].lower().rstrip("."), int(groups.get("port") or SCHEME_PORTS.get(groups.get("scheme", ""), 0))
    )


def _urls(text: str) -> Iterator[Address]:
    """Yield the addresses of the URLs in a text, without any host or port that depends on a variable."""
    for match in URL.finditer(text):
        rest = text[match.end() :].partition(" ")[0]
        # In a URL with an unescaped password, what looks like the host is a part of the credentials.
        if "@" in rest:
            continue
        if not rest.startswith((":", *PLACEHOLDERS)):
            yield _address(match)
        elif match["port"] or rest.startswith(":"):
            yield _address(match)._replace(port=0)


def unresolved_in(line: str) -> list[Address]:
    """Extract the host from a DNS error message. The result has at most one item."""
    line = CLIENT_FIELD.sub("", line)
    return [_address(match) for pattern in UNRESOLVED if (match := pattern.search(line))][:1]


def sockets_in(line: str) -> list[Address]:
    """Return everything in a line that looks like a host and port, including false matches such as ``main.go:42``."""
    line = CLIENT_FIELD.sub("", line)
    return [_address(match) for pattern in SOCKETS for match in pattern.finditer(line)]


def awaited(spec: core.Container) -> list[Address]:
    """Return the addresses that a container's command waits for with tools such as nc or curl."""
    command = " ".join((*spec.command, *spec.args))[:VALUE_MAX]
    return [_address(match) for pattern in AWAITED for match in pattern.finditer(command)]


def in_variable(name: str, values: Mapping[str, str]) -> list[Address]:
    """Return the addresses in an environment variable.

    For a variable such as DB_HOST, the port may come from DB_PORT.
    """
    value = values[name][:VALUE_MAX]
    found = list(_urls(value))
    is_address = ADDRESS_VARIABLE.search(name) and value.lower() not in KEYWORDS
    if is_address and (match := re.fullmatch(rf"{HOST}(?::{PORT})?", value, re.IGNORECASE)):
        address, port = _address(match), values.get(ADDRESS_VARIABLE.sub("PORT", name), "")
        has_own_port = address.port or not re.fullmatch(r"\d{1,5}", port)
        found.append(address if has_own_port else address._replace(port=int(port)))
        if found[-1] in (("localhost", 0), ("127.0.0.1", 0)):  # the variable's name suggests the usual port
            word = next((word for word in USUAL_PORTS if word in name.split("_")), "")
            found[-1] = address._replace(port=USUAL_PORTS.get(word, 0))
    return found


def configured(
    pod: core.Pod, spec: core.Container, cluster: ClusterView, clients_only: bool = False
) -> Iterator[Address]:
    """Yield the network addresses in a container's environment variables and arguments.

    To avoid revealing secrets, an address from a Secret is included only if it is localhost or an existing Service.
    ``clients_only`` skips addresses that the container probably does not connect to, such as listen addresses.
    """
    settings = variables(pod, spec, cluster)
    values = {name: setting.value[:VALUE_MAX].decode(errors="replace") for name, setting in settings.items()}
    for name in values:
        if clients_only and NOT_A_SERVER.search(name.upper()):
            continue
        found = in_variable(name, values)
        if found and settings[name].source.startswith("Secret "):
            public = cluster.cached(_public_names, pod.metadata.namespace)
            found = [address for address in found if address.host.partition(".svc")[0] in public]
        yield from found
    received = expanded(pod, spec, cluster)
    for text in (*received.command, *received.args):
        if clients_only and NOT_A_SERVER.search(text.upper()):
            continue
        yield from _urls(text[:VALUE_MAX])


def _public_names(cluster: ClusterView, namespace: str) -> set[str]:
    """Return the host names that are safe to show, namely localhost and the Services that the user may list."""
    names = {"localhost", "127.0.0.1"}
    for service in cluster.nearby("services", namespace):
        name = service.metadata.name
        names |= {name, f"{name}.{service.metadata.namespace}", *service.spec.clusterIPs}
    return names
