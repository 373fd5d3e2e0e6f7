"""Parses docker's flags. Pure, but for the environment and files that the user names. Raises CtlError."""

import os
import re
import signal
from collections.abc import Iterable, Mapping
from decimal import Decimal, InvalidOperation
from pathlib import Path

from ctl.console.envfiles import env_lines
from ctl.container.spec import PROTOCOLS, Mount, Port
from ctl.container.volumes import DATA, check_volume_name
from ctl.errors import fail
from ctl.parsing.words import BOOLEANS
from knarr import units

MEMORY_MIN = 6 << 20
NUMBER_MAX, ID_MAX = (1 << 63) - 1, (1 << 32) - 2
LIMITS = (
    *("core", "cpu", "data", "fsize", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio", "rttime"),
    *("sigpending", "stack"),
)
TMPFS_SIZES, TMPFS_FLAGS = (
    ("size", "mode", "uid", "gid", "nr_inodes", "nr_blocks"),
    ("rw", "ro", "exec", "noexec", "nosuid", "nodev", "relatime", "noatime"),
)
MOUNT_ADVICE = {
    "volume-opt": "volumes have no options: mount it on this node, and use type=bind",
    "volume-subpath": "a part of a volume cannot be mounted: mount all of it",
    "bind-recursive": "mounts below a bind mount always come along: leave bind-recursive out",
    "bind-nonrecursive": "mounts below a bind mount always come along: leave bind-nonrecursive out",
    "image-subpath": "files of an image cannot be mounted: use 'ctl container cp', or COPY --from in a Dockerfile",
}
"""By option of ``--mount`` that docker has."""
PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")


def parse_ports(texts: Iterable[str]) -> list[Port]:
    """``[[IP:]HOST:]CONTAINER[/PROTOCOL]`` each; HOST and CONTAINER may be ranges of one length. Host port 0: any."""
    return [port for text in texts for port in _ports(text)]


def _ports(text: str) -> list[Port]:
    address, protocol = _protocol(text)
    if "[" in address:
        fail(f"invalid publish spec {text}: only IPv4 addresses can be published on")
    if address.count(":") > 2:
        fail(f"invalid publish spec {text}: write [[IP:]HOST:]CONTAINER[/PROTOCOL], IP an IPv4 address")
    *host, inside = address.split(":")
    ip, outside = (host[0], host[1]) if len(host) == 2 else ("", host[0] if host else "")
    if ip and not re.fullmatch(r"(\d{1,3}\.){3}\d{1,3}", ip):
        fail(f"invalid publish spec {text}: {ip} is no IPv4 address")
    container_ports, host_ports = _range(inside, text), _range(outside, text) if outside else []
    if len(host_ports) > 1 and len(container_ports) == 1:
        fail(f"invalid publish spec {text}: name one host port, or none to get any that is free: -p {inside}")
    if host_ports and len(host_ports) != len(container_ports):
        fail(f"invalid publish spec {text}: the ranges of ports differ in length")
    pairs = zip(container_ports, host_ports or [0] * len(container_ports), strict=True)
    return [Port(inner, outer, ip, protocol) for inner, outer in pairs]


def _protocol(text: str) -> tuple[str, str]:
    """Ports and protocol of ``PORTS[/PROTOCOL]``."""
    ports, slash, protocol = text.partition("/")
    if protocol.lower() not in PROTOCOLS and slash:
        fail(f"invalid publish spec {text}: unknown protocol {protocol}: use tcp, udp or sctp")
    return ports, protocol.lower() or "tcp"


def parse_exposed(texts: Iterable[str]) -> list[str]:
    """``PORT[-PORT][/PROTOCOL]`` each, as ``PORT/PROTOCOL``."""
    exposed = []
    for text in texts:
        ports, protocol = _protocol(text)
        exposed += [f"{port}/{protocol}" for port in _range(ports, text)]
    return exposed


def _range(text: str, whole: str) -> list[int]:
    first, _, last = text.partition("-")
    if not (first.isdecimal() and (last or first).isdecimal()):
        fail(f"invalid publish spec {whole}: {text!r} is no port")
    ports = list(range(int(first), int(last or first) + 1))
    if not ports or ports[0] < 0 or ports[-1] > 65535 or (ports[0] == 0 and len(ports) > 1):
        fail(f"invalid publish spec {whole}: ports are 1 to 65535, ranges ascend")
    return ports


def parse_size(text: str, flag: str) -> int:
    """``512m``, ``1.5g``, ``1073741824`` as bytes."""
    try:
        size = units.parse_size(text)
    except ValueError as err:
        fail(f'invalid argument "{text}" for "{flag}": {err}')
    if size > NUMBER_MAX:
        fail(f'invalid argument "{text}" for "{flag}": it is more than any machine has')
    return size


def parse_memory(text: str) -> int:
    """``--memory``; docker's minimum is 6 MB. Empty is no limit."""
    size = parse_size(text, "--memory") if text else 0
    if 0 < size < MEMORY_MIN:
        fail("Minimum memory limit allowed is 6MB")
    return size


def parse_swap(text: str, memory: int) -> int:
    """``--memory-swap``: memory and swap together; -1 is no limit of swap, left out means as much swap as memory."""
    if text in ("", "-1"):
        return -1 if text else 2 * memory
    size = parse_size(text, "--memory-swap")
    if not memory or size < memory:
        fail("Minimum memoryswap limit should be larger than memory limit, see usage: --memory-swap needs --memory")
    return size


def parse_cpus(text: str) -> int:
    """``--cpus`` in billionths of a CPU; empty is no limit."""
    try:
        cpus = Decimal(text or 0)
    except InvalidOperation:
        fail(f'invalid argument "{text}" for "--cpus": a number such as 1.5 is expected')
    if not cpus.is_finite() or cpus < 0 or 0 < cpus < Decimal("0.01"):
        fail(f"--cpus {text}: at least 0.01 of a CPU, or 0 for no limit")
    if cpus > 1_000_000:
        fail(f"--cpus {text}: it is more than any machine has")
    return int(cpus * 1_000_000_000)


def parse_env(texts: Iterable[str], files: Iterable[Path], environment: Mapping[str, str] = os.environ) -> list[str]:
    """``NAME=VALUE`` of all files, then of the flags. A NAME alone gets its value from our environment, if it is
    there."""
    variables: dict[str, str] = {}
    for text in [*(line for file in files for line in _env_lines(file)), *texts]:
        name, equals, value = text.partition("=")
        if not name:
            fail(f"invalid environment variable: {text!r}: NAME=VALUE is expected")
        if equals:
            variables[name] = value
        elif name in environment:
            variables[name] = environment[name]
    return [f"{name}={value}" for name, value in variables.items()]


def _env_lines(file: Path, flag: str = "--env-file") -> list[str]:
    """As docker reads them: a name has no blanks, so ``export A=1`` is refused. Raises CtlError."""
    try:
        lines = list(env_lines(file.read_bytes()))
    except (OSError, ValueError) as err:
        fail(f"{flag} {file}: {err.strerror if isinstance(err, OSError) else err}")
    for line in lines:
        name = line.partition("=")[0]
        if not name:
            fail(f"{flag} {file}: no variable name on line '{line}'")
        if name.split() != [name]:
            hint = ": leave the 'export' out" if name.startswith("export ") else ""
            fail(f"{flag} {file}: variable '{name}' contains whitespaces{hint}")
    return lines


def parse_pairs(texts: Iterable[str], flag: str) -> dict[str, str]:
    """``NAME=VALUE`` or ``NAME`` each."""
    pairs = [text.partition("=") for text in texts]
    if any(not name for name, _, _ in pairs):
        fail(f"{flag}: a name is missing before =")
    return {name: value for name, _, value in pairs}


def parse_labels(texts: Iterable[str], files: Iterable[Path]) -> dict[str, str]:
    """The labels of all files, then of the flags."""
    return parse_pairs([*(line for file in files for line in _env_lines(file, "--label-file")), *texts], "--label")


def parse_volume(text: str, volumes: Path) -> Mount:
    """``[SOURCE:]TARGET[:OPTIONS]``. SOURCE is a path of the host, which is made when it is missing, or the name of a
    volume. Without SOURCE the volume is anonymous, and the caller names it."""
    parts = text.split(":")
    if not all(parts):
        fail(f"invalid spec: {text}: empty section between colons")
    if len(parts) > 3:
        fail(f"invalid spec: {text}: too many colons")
    source, target, options = parts[0] if len(parts) > 1 else "", parts[1] if len(parts) > 1 else parts[0], ""
    if len(parts) == 3:
        options = parts[2]
    words = [word for word in options.split(",") if word]
    for word in words:
        if word not in ("ro", "rw", "z", "Z", "nocopy", "cached", "delegated", "consistent", *PROPAGATIONS):
            fail(f"invalid spec: {text}: invalid mode: {word}")
    propagation = next((word for word in words if word in PROPAGATIONS), "rprivate")
    if source.startswith((".", "~")):
        source = os.path.abspath(os.path.expanduser(source))  # noqa: PTH100, PTH111 (pathlib fails for an unknown user)
    _check_target(target, text)
    if source.startswith("/"):
        if "nocopy" in words:
            fail(f"invalid spec: {text}: nocopy is for volumes: nothing is copied into a directory of the host")
        return Mount("bind", target, source, "ro" in words, propagation=propagation)
    return _volume(target, source, volumes, "ro" in words, "nocopy" in words)


def _volume(
    target: str, name: str, volumes: Path, readonly: bool, nocopy: bool, labels: dict[str, str] | None = None
) -> Mount:
    """A mount of the volume ``name``. Raises DaemonError for an invalid name."""
    place = str(volumes / check_volume_name(name) / DATA) if name else ""
    return Mount("volume", target, place, readonly, name, nocopy=nocopy, labels=labels or {}, is_kept=bool(name))


def _check_target(target: str, text: str) -> None:
    if not target.startswith("/") or os.path.normpath(target) == "/":
        fail(f"invalid mount {text}: the target must be an absolute path in the container, and not /")


def parse_mount(text: str, volumes: Path) -> Mount:
    """``type=bind|volume|tmpfs,source=...,target=...[,readonly]``: the long form of ``--volume`` and ``--tmpfs``."""
    pairs = [(key.strip().lower(), value) for key, _, value in (word.partition("=") for word in text.split(","))]
    labels = parse_pairs([value for key, value in pairs if key == "volume-label"], f"--mount {text}")
    words = {key: value for key, value in pairs if key not in ("volume-label", "consistency")}
    if words.get("bind-recursive") == "enabled":
        del words["bind-recursive"]
    kind = words.pop("type", "volume")
    target = _first(words, "target", "destination", "dst")
    source = _first(words, "source", "src")
    if source.startswith("."):
        source = str(Path(source).absolute())
    readonly, nocopy = _flag(words, "readonly") or _flag(words, "ro"), _flag(words, "volume-nocopy")
    creates_source = _flag(words, "bind-create-src")
    propagation = words.pop("bind-propagation", "rprivate")
    options = _tmpfs_options(words)
    if kind not in ("bind", "volume", "tmpfs"):
        fail(f"--mount {text}: type {kind} is not supported: use bind, volume or tmpfs")
    if (driver := words.pop("volume-driver", "local")) != "local":
        fail(f"--mount {text}: there is no volume driver {driver}: volumes are directories of this node")
    if (nocopy or labels) and kind != "volume":
        fail(f"--mount {text}: options of volumes are not for type {kind}")
    if not target:
        fail(f"--mount {text}: target is required")
    if words:
        name = next(iter(words))
        fail(f"--mount {text}: {MOUNT_ADVICE.get(name) or f'unknown option {name}'}")
    if propagation not in PROPAGATIONS:
        fail(f"--mount {text}: unknown propagation {propagation}")
    _check_target(target, text)
    if kind == "tmpfs":
        return Mount("tmpfs", target, readonly=readonly, options=options)
    if kind == "volume":
        return _volume(target, source, volumes, readonly, nocopy, labels)
    if not source.startswith("/") or not (creates_source or Path(source).exists()):
        fail(f'invalid mount config for type "bind": bind source path does not exist: {source}')
    return Mount("bind", target, source, readonly, propagation=propagation)


def _first(words: dict[str, str], *names: str) -> str:
    return next((words.pop(name) for name in names if name in words), "")


def _flag(words: dict[str, str], name: str) -> bool:
    value = words.pop(name, "false")
    if value and value not in BOOLEANS:
        fail(f"--mount: invalid value for {name}: {value}: it is true or false")
    return BOOLEANS.get(value, True)


def _tmpfs_options(words: dict[str, str]) -> str:
    names = {"tmpfs-size": "size", "tmpfs-mode": "mode"}
    return ",".join(f"{short}={words.pop(name)}" for name, short in names.items() if name in words)


def parse_tmpfs(text: str) -> Mount:
    """``TARGET[:OPTIONS]``."""
    target, _, options = text.partition(":")
    _check_target(target, text)
    for option in filter(None, options.split(",")):
        name, equals, _ = option.partition("=")
        if name not in (TMPFS_SIZES if equals else TMPFS_FLAGS):
            fail(f"invalid tmpfs option {option!r}: use {'=, '.join(TMPFS_SIZES)}=, {', '.join(TMPFS_FLAGS)}")
    return Mount("tmpfs", target, options=options, readonly="ro" in options.split(","))


def parse_device(text: str) -> list[str]:
    """``HOST[:CONTAINER[:rwm]]``."""
    host, _, rest = text.partition(":")
    inside, _, permissions = rest.partition(":")
    if set(inside) <= set("rwm") and inside and not permissions:
        inside, permissions = "", inside
    if not set(permissions) <= set("rwm"):
        fail(f"invalid device {text}: permissions are of r, w and m")
    return [host, inside or host, permissions or "rwm"]


def parse_workdir(text: str) -> str:
    """``--workdir``."""
    if text and not text.startswith("/"):
        fail(f"the working directory '{text}' is invalid, it needs to be an absolute path")
    return text


def parse_security(texts: Iterable[str]) -> tuple[bool, str]:
    """``--security-opt``: (no new privileges, seccomp: default, unconfined or a file)."""
    no_new, seccomp = False, "default"
    for text in texts:
        key, _, value = text.replace(":", "=", 1).partition("=")
        if key == "no-new-privileges":
            no_new = value in ("", "true")
        elif key == "seccomp" and value:
            seccomp = (
                value if value == "unconfined" else "default" if value == "builtin" else str(Path(value).absolute())
            )
        elif text.replace(":", "=", 1) not in ("label=disable", "apparmor=unconfined"):  # accepted, without effect
            fail(f"--security-opt {text} is not supported: use no-new-privileges or seccomp=unconfined|FILE")
    return no_new, seccomp


def parse_ulimits(texts: Iterable[str]) -> dict[str, list[int]]:
    """``NAME=SOFT[:HARD]`` each, as {NAME: [SOFT, HARD]}; -1 means no limit."""
    limits: dict[str, list[int]] = {}
    for text in texts:
        name, _, numbers = text.partition("=")
        soft, _, hard = numbers.partition(":")
        if name not in LIMITS:
            fail(f"invalid argument {text!r} for --ulimit: NAME=SOFT[:HARD], NAME one of {', '.join(LIMITS)}")
        if not all(re.fullmatch(r"-1|\d+", number) for number in (soft, hard or soft)):
            fail(f"invalid argument {text!r} for --ulimit: SOFT and HARD are numbers, -1 for no limit")
        pair = [int(soft), int(hard or soft)]
        if pair[1] != -1 and (pair[0] == -1 or pair[0] > pair[1]):
            fail(f"ulimit soft limit must be less than or equal to hard limit: {pair[0]} > {pair[1]}")
        limits[name] = pair
    return limits


def parse_log_options(texts: Iterable[str]) -> tuple[int, int]:
    """``max-size=SIZE`` and ``max-file=N``: size (0: no limit) and number of files. Raises CtlError."""
    given = parse_pairs(texts, "--log-opt")
    size, files = given.pop("max-size", ""), given.pop("max-file", "1")
    if given:
        fail(f"unknown log opt '{next(iter(given))}': use max-size and max-file")
    size_bytes = parse_size(size, "--log-opt max-size") if size not in ("", "-1") else 0
    if size not in ("", "-1") and not size_bytes:
        fail("--log-opt max-size: a size above 0 is expected")
    if not files.isdecimal() or not int(files):
        fail("--log-opt max-file: a number of files, 1 or more, is expected")
    if int(files) > 1 and not size_bytes:
        fail("--log-opt max-file needs max-size, too: without it a log is one file that grows")
    return size_bytes, int(files)


def parse_hosts(texts: Iterable[str]) -> list[list[str]]:
    """``HOST:IP`` or ``HOST=IP`` each, as [HOST, IP]; IP may be ``host-gateway``."""
    hosts = []
    for text in texts:
        host, _, address = text.partition("=" if "=" in text else ":")
        address = address.removeprefix("[").removesuffix("]")
        if not host or not (address == "host-gateway" or _is_address(address)):
            fail(f'invalid argument "{text}" for "--add-host": HOST:IP is expected, IP an address or host-gateway')
        hosts.append([host, address])
    return hosts


def _is_address(text: str) -> bool:
    from ipaddress import ip_address

    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def parse_addresses(texts: Iterable[str], flag: str) -> list[str]:
    """IP addresses."""
    addresses = list(texts)
    for text in addresses:
        if not _is_address(text):
            fail(f'invalid argument "{text}" for "{flag}": an IP address is expected')
    return addresses


def parse_groups(texts: Iterable[str]) -> list[int]:
    """``--group-add``: CRI has numbers only."""
    groups = list(texts)
    for text in groups:
        if not text.isdecimal() or int(text) > ID_MAX:
            fail(f"--group-add {text}: give the group's number, which is in /etc/group of the image")
    return [int(text) for text in groups]


def parse_pids(number: int | None) -> int:
    """``--pids-limit``; 0 and -1 mean no limit."""
    if number is not None and number < -1:
        fail(f'invalid argument "{number}" for "--pids-limit": a number of processes, or -1 for no limit')
    return max(number or 0, 0)


def parse_network(text: str) -> str:
    """bridge, host, none or ``container:NAME``."""
    if text in ("bridge", "default", ""):
        return "bridge"
    if text in ("host", "none") or (text.startswith("container:") and text != "container:"):
        return text
    fail(f"network {text} not found: there are bridge (the pod network), host, none and container:NAME")


def parse_signal(text: str) -> int:
    """``KILL``, ``SIGKILL``, ``9``, ``RTMIN+3`` as a number."""
    name = text.upper().removeprefix("SIG")
    if name.isdecimal() and 0 < int(name) <= signal.SIGRTMAX:
        return int(name)
    for base, start, step in (("RTMIN+", signal.SIGRTMIN, 1), ("RTMAX-", signal.SIGRTMAX, -1)):
        rest = name.removeprefix(base)
        if name.startswith(base) and rest.isdecimal() and int(rest) <= signal.SIGRTMAX - signal.SIGRTMIN:
            return start + step * int(rest)
    number = getattr(signal, f"SIG{name}", None)
    if not isinstance(number, signal.Signals):
        fail(f"invalid signal: {text}")
    return int(number)


def signal_name(number: int) -> str:
    """CRI's name of a signal, without SIGNAL_."""
    if number > signal.SIGRTMIN:
        middle = (signal.SIGRTMIN + signal.SIGRTMAX) // 2
        near_min = number <= middle
        return f"SIGRTMINPLUS{number - signal.SIGRTMIN}" if near_min else _near_max(number)
    return "SIGRTMIN" if number == signal.SIGRTMIN else signal.Signals(number).name


def _near_max(number: int) -> str:
    return "SIGRTMAX" if number == signal.SIGRTMAX else f"SIGRTMAXMINUS{signal.SIGRTMAX - number}"


def parse_detach_keys(text: str) -> bytes:
    """``ctrl-p,ctrl-q`` as the bytes that a terminal sends."""
    sequence = b""
    for key in text.split(",") if text else ():
        if len(key) == 1:
            sequence += key.encode()
        elif match := re.fullmatch(r"ctrl-([a-z@\[\\\]^_])", key):
            sequence += bytes([ord(match[1].upper()) & 0x1F])
        else:
            fail(f"invalid detach keys: {key!r} is neither a character nor ctrl- and one of a-z @ [ \\ ] ^ _")
    return sequence
