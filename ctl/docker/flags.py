"""Parses Docker's flag values into Engine API values. Malformed values raise CtlError."""

import csv
import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any
lazy from ipaddress import ip_address

from knarr.ctl.lib.console.envfiles import env_lines
from knarr.ctl.lib.errors import fail
from knarr.formats import units
from knarr.formats.text import decode_text
from knarr.formats.units import is_number
from knarr.storage.user_files import read_repeatably

NUMBER_MAX = (1 << 63) - 1
PROTOCOLS = ("tcp", "udp", "sctp")
CDI_NAME = re.compile(r"[a-zA-Z][\w.-]*/[a-zA-Z][\w.-]*=[\w.:-]+")


def parse_ports(texts: Iterable[str]) -> dict[str, list[dict[str, str]]]:
    """Parse ``[[IP:]HOST:]CONTAINER[/PROTOCOL]`` specs into PortBindings.

    HOST and CONTAINER may be ranges of equal length. If only HOST is a range, any port in that range may be used.
    """
    bindings: dict[str, list[dict[str, str]]] = {}
    for text in texts:
        address, protocol = _protocol(text)
        if not (match := re.fullmatch(r"(?:(?:(\[.*\]|[^:]*):)?([^:]*):)?([^:]*)", address)):
            fail(f"invalid publish spec {text}: write [[IP:]HOST:]CONTAINER[/PROTOCOL], an IPv6 address in brackets")
        ip, host_part, container_part = match.groups("")
        if (ip := ip.strip("[]")) and not _is_address(ip):
            fail(f"invalid publish spec {text}: {ip} is not an IP address")
        ports = _range(container_part, text)
        host_ports = [*map(str, _range(host_part, text))] if host_part else []
        if len(ports) == 1 or not host_part:
            host_ports = [host_part] * len(ports)
        if len(host_ports) != len(ports):
            fail(f"invalid publish spec {text}: the ranges of ports differ in length")
        for port, host_port in zip(ports, host_ports, strict=True):
            bindings.setdefault(f"{port}/{protocol}", []).append({"HostIp": ip, "HostPort": host_port})
    return bindings


def _protocol(text: str) -> tuple[str, str]:
    """Split ``PORTS[/PROTOCOL]`` into the ports and the protocol, which defaults to TCP."""
    ports, slash, protocol = text.partition("/")
    if protocol.lower() not in PROTOCOLS and slash:
        fail(f"invalid publish spec {text}: unknown protocol {protocol}: use tcp, udp or sctp")
    return ports, protocol.lower() or "tcp"


def parse_exposed(texts: Iterable[str]) -> list[str]:
    """Expand ``PORT[-PORT][/PROTOCOL]`` specs to ``PORT/PROTOCOL``."""
    exposed = []
    for text in texts:
        ports, protocol = _protocol(text)
        exposed += [f"{port}/{protocol}" for port in _range(ports, text)]
    return exposed


def _range(text: str, spec: str) -> range:
    first, _, last = text.partition("-")
    if not (is_number(first) and is_number(last or first)):
        fail(f"invalid publish spec {spec}: {text!r} is not a port")
    ports = range(int(first), int(last or first) + 1)
    if not ports or ports[-1] > 65535 or (ports[0] == 0 and len(ports) > 1):
        fail(f"invalid publish spec {spec}: ports must be 1 to 65535, and ranges must be ascending")
    return ports


def parse_size(text: str, flag: str) -> int:
    """Parse a size such as ``512m`` into bytes. An empty string means 0."""
    try:
        size = units.parse_size(text or "0")
    except ValueError as err:
        fail(f'invalid argument "{text}" for "{flag}": {err}')
    if size > NUMBER_MAX:
        fail(f'invalid argument "{text}" for "{flag}": the value is too large')
    return size


def parse_duration(text: str, flag: str) -> int:
    """Parse a duration such as ``1m30s`` into nanoseconds. An empty string means 0."""
    try:
        return units.parse_duration(text or "0")
    except ValueError as err:
        fail(f'invalid argument "{text}" for "{flag}": {err}')


def parse_cpus(text: str) -> int:
    """Parse ``--cpus`` into billionths of a CPU. An empty string means no limit."""
    try:
        cpus = float(text or 0)
    except ValueError:
        fail(f'invalid argument "{text}" for "--cpus": expected a number such as 1.5')
    if not (cpus == 0 or cpus >= 0.01):
        fail(f"--cpus {text}: must be at least 0.01, or 0 for no limit")
    if cpus > 1_000_000:
        fail(f"--cpus {text}: the value is too large")
    return round(cpus * 1e9)


def parse_policy(text: str) -> dict[str, Any]:
    """Parse ``--restart`` into a Docker API RestartPolicy."""
    name, colon, number = text.partition(":")
    if colon and not is_number(number.removeprefix("-")):
        fail("invalid restart policy format: maximum retry count must be an integer")
    return {"Name": name or "no", "MaximumRetryCount": int(number or 0)}


def parse_env(texts: Iterable[str], files: Iterable[Path], environment: Mapping[str, str] = os.environ) -> list[str]:
    """Return ``NAME=VALUE`` from all files, then from the flags. A bare NAME takes its value from the environment, if
    it is set."""
    variables: dict[str, str] = {}
    for text in [*(line for file in files for line in _env_lines(file)), *texts]:
        name, equals, value = text.partition("=")
        if not name:
            fail(f"invalid environment variable: {text!r}: expected NAME=VALUE")
        if equals:
            variables[name] = value
        elif name in environment:
            variables[name] = environment[name]
    return [f"{name}={value}" for name, value in variables.items()]


def _env_lines(file: Path, flag: str = "--env-file") -> list[str]:
    """Read the lines of an env file. As in Docker, names with whitespace (``export A=1``) raise CtlError."""
    try:
        lines = list(env_lines(read_repeatably(file)))
    except (OSError, ValueError) as err:
        fail(f"{flag} {file}: {err.strerror if isinstance(err, OSError) else err}")
    for line in lines:
        name = line.partition("=")[0]
        if not name:
            fail(f"{flag} {file}: no variable name on line '{line}'")
        if name.split() != [name]:
            hint = ": remove the 'export'" if name.startswith("export ") else ""
            fail(f"{flag} {file}: variable '{name}' contains whitespaces{hint}")
    return lines


def parse_pairs(texts: Iterable[str], flag: str) -> dict[str, str]:
    """Parse ``NAME=VALUE`` or ``NAME`` items."""
    pairs = [text.partition("=") for text in texts]
    if any(not name for name, _, _ in pairs):
        fail(f"{flag}: a name is missing before =")
    return {name: value for name, _, value in pairs}


def parse_labels(texts: Iterable[str], files: Iterable[Path]) -> dict[str, str]:
    """Merge the labels from ``--label-file`` and ``--label``, with ``--label`` taking precedence."""
    return parse_pairs([*(line for file in files for line in _env_lines(file, "--label-file")), *texts], "--label")


def parse_fields(text: str) -> list[tuple[str, str]]:
    """Parse a CSV line of ``KEY[=VALUE]`` fields into pairs with lowercase keys."""
    fields = (field.partition("=") for field in next(csv.reader([re.sub("[\r\n]", " ", text)])))
    return [(key.strip().lower(), value) for key, _, value in fields]


def parse_device(text: str) -> dict[str, str]:
    """Parse ``HOST[:CONTAINER[:rwm]]`` into a Docker API DeviceMapping."""
    host, _, rest = text.partition(":")
    container_path, _, permissions = rest.partition(":")
    if set(container_path) <= set("rwm") and container_path and not permissions:
        container_path, permissions = "", container_path
    if not set(permissions) <= set("rwm"):
        fail(f"invalid device {text}: permissions must be a combination of r, w and m")
    return {"PathOnHost": host, "PathInContainer": container_path or host, "CgroupPermissions": permissions or "rwm"}


def parse_gpus(text: str) -> dict[str, Any]:
    """Parse ``--gpus`` into a Docker API DeviceRequest."""
    fields = {key if value else "count": value or key for key, value in parse_fields(text)}
    count = fields.get("count", "0" if "device" in fields else "1")
    if fields.keys() - {"count", "device", "driver", "capabilities"} or not (count == "all" or is_number(count)):
        fail(f"""invalid argument "{text}" for "--gpus": write all, a number, device=ID or '"device=ID,ID"'""")
    return {
        "Driver": fields.get("driver", ""),
        "Count": -1 if count == "all" else int(count),
        "DeviceIDs": fields["device"].split(",") if "device" in fields else None,
        "Capabilities": [[*filter(None, fields.get("capabilities", "").split(",")), "gpu"]],
    }


def parse_security(text: str) -> str:
    """Parse ``--security-opt``, replacing the path of a seccomp profile with its content, as the API requires."""
    if not (match := re.fullmatch("seccomp[=:](.+)", text)) or match[1] in ("unconfined", "builtin"):
        return text
    try:
        return f"seccomp={decode_text(read_repeatably(match[1]))}"
    except (OSError, ValueError) as err:
        fail(f"--security-opt {text}: {err.strerror if isinstance(err, OSError) else 'it is not text'}")


def parse_ulimit(text: str) -> dict[str, Any]:
    """Parse a ulimit of the form ``NAME=SOFT[:HARD]``, where -1 means no limit."""
    if not (match := re.fullmatch(r"(\w+)=(-1|[0-9]+)(?::(-1|[0-9]+))?", text)):
        fail(f"invalid argument {text!r} for --ulimit: write NAME=SOFT[:HARD], with numbers or -1 for no limit")
    soft, hard = int(match[2]), int(match[3] or match[2])
    if hard != -1 and (soft == -1 or soft > hard):
        fail(f"ulimit soft limit must be less than or equal to hard limit: {soft} > {hard}")
    return {"Name": match[1], "Soft": soft, "Hard": hard}


def parse_host(text: str) -> str:
    """Validate an ``--add-host`` value and normalize it to ``HOST:IP``."""
    host, _, address = text.partition("=" if "=" in text else ":")
    address = address.removeprefix("[").removesuffix("]")
    if not host or not (address == "host-gateway" or _is_address(address)):
        fail(f'invalid argument "{text}" for "--add-host": expected HOST:IP, where IP is an address or host-gateway')
    return f"{host}:{address}"


def _is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def parse_addresses(texts: Iterable[str], flag: str) -> list[str]:
    """Check that all values are IP addresses, and return them as a list."""
    addresses = list(texts)
    for text in addresses:
        if not _is_address(text):
            fail(f'invalid argument "{text}" for "{flag}": expected an IP address')
    return addresses
