"""The Compose file schema. ``long_form`` validates fields and expands short syntax to long syntax. Pure.

The result is what ``docker compose config`` prints. A shape describes what a field may hold:

    {key: shape}        a mapping with these keys; the key ``*`` stands for any
    [shape]             a list
    (function, shape)   the function expands a short form, and the shape applies to its result
    function            converts a value, or raises ValueError

A ``Path`` that a function returns becomes an absolute path. Source: the Compose Specification.
"""

import os
import re
import shlex
from collections.abc import Callable
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from knarr.formats import units

Data = dict[str, Any]
"""A mapping whose keys have no type: a file that is still being merged, or a body of the Engine API."""

_PORT = re.compile(r"(?:(?:\[?([\da-fA-F:.]*)\]?:)?(\d+(?:-\d+)?)?:)?(\d+)(?:-(\d+))?(?:/(tcp|udp|sctp))?", re.I)
_DEVICE = ("source", "target", "permissions")
_NULLABLE = ("command", "entrypoint")
"""For these, null restores the image's own value."""
_BIND_OPTIONS = {"z": "selinux", "Z": "selinux"} | dict.fromkeys(
    ("private", "rprivate", "shared", "rshared", "slave", "rslave"), "propagation"
)
_MOUNT_OPTIONS = ("", "ro", "rw", "nocopy", "cached", "delegated", "consistent", *_BIND_OPTIONS)


def long_form(value: object, shape: Any, base: Path, at: str = "") -> Any:
    """``value`` in its long form, with paths resolved against ``base``. Raises ValueError, which names the field."""
    if isinstance(shape, tuple):
        return long_form(_call(shape[0], value, at), shape[1], base, at)
    if isinstance(shape, list):
        if not isinstance(value, list):
            raise ValueError(f"{at} must be a list: begin each item with '- '")
        return [long_form(item, shape[0], base, f"{at}[{index}]") for index, item in enumerate(value)]
    if isinstance(shape, dict):
        return _mapping({} if value is None else value, shape, base, at)
    result = value if isinstance(value, Path) else _call(shape, value, at)
    if isinstance(result, Path):
        return os.path.normpath(base / os.path.expanduser(result))  # noqa: PTH111 (pathlib fails for an unknown user)
    return result


def _call(function: Callable[[Any], Any], value: object, at: str) -> object:
    try:
        return function(value)
    except ValueError as err:
        raise ValueError(f"{at}: {err}") from None


def _mapping(value: object, shape: Data, base: Path, at: str) -> Data:
    if not isinstance(value, dict):
        raise ValueError(f"{at or 'the file'} must be a mapping: write 'name: value', with a space after the colon")
    result = {}
    for key, item in value.items():
        path = f"{at}.{key}".lstrip(".")
        if "*" in shape or (key in shape and item is not None):
            result[key] = long_form(item, shape.get("*") or shape[key], base, path)
        elif key.startswith("x-") or (key in shape and key in _NULLABLE):
            result[key] = item
        elif key not in shape:
            matches = get_close_matches(key, shape, 1)
            raise ValueError(
                f"unknown field {path}: " + (f"did you mean {matches[0]}?" if matches else "check its indent")
            )
    return result


def _text(value: object) -> str:
    if value is None or isinstance(value, dict | list):
        raise ValueError("expected a string: quote it if it contains ': '")
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return str(value).lower() if isinstance(value, bool) else str(value)


def _flag(value: object) -> bool:
    if (word := _text(value).lower()) not in ("true", "yes", "y", "on", "false", "no", "n", "off"):
        raise ValueError(f"{value!r} is neither true nor false")
    return word in ("true", "yes", "y", "on")


def _integer(value: Any) -> int:
    if not re.fullmatch(r"-?\d+", _text(value)):
        raise ValueError(f"{value!r} is not an integer")
    return int(value)


def _number(value: Any) -> float:
    if not re.fullmatch(r"\d*\.?\d+", _text(value)):
        raise ValueError(f"{value!r} is not a number such as 1.5")
    return float(value)


def _size(value: object) -> str:
    return "-1" if _text(value) == "-1" else str(units.parse_size(_text(value).replace(" ", "")))


def _duration(value: object) -> str:
    return units.format_duration(units.parse_duration(_text(value)))


def _mode(value: object) -> int:
    return value if isinstance(value, int) else int(_text(value), 8)


def _path(value: object) -> Path:
    return Path(_text(value))


def _context(value: Any) -> Path | str:
    """A directory, unless it is the address of a repository, an image or a service."""
    return value if re.match(r"[\w-]+://|git@|github\.com/|service:", _text(value)) else _path(value)


def _any(value: object) -> object:
    return value


def _one_of(*words: str) -> Callable[[Any], str]:
    def check(value: object) -> str:
        if value not in words:
            raise ValueError(f"{value!r} is not one of {', '.join(words)}")
        return str(value)

    return check


def _restart(value: object) -> str:
    if not re.fullmatch(r"no|always|unless-stopped|on-failure(:\d+)?|", word := _text(value).replace("false", "no")):
        raise ValueError(f"{value!r} is not one of no, always, unless-stopped, on-failure[:TIMES]")
    return word


def _as_list(value: object) -> list[object]:
    return value if isinstance(value, list) else [value]


def _split_command(value: object) -> object:
    if not isinstance(value, str):
        return value
    if "\u00a0" in value.partition(" ")[0]:
        raise ValueError("a no-break space (U+00A0) follows the program's name: replace it with a space")
    return shlex.split(value)


def _short(key: str) -> Callable[[Any], Any]:
    """A single value stands for a mapping with ``key``."""
    return lambda value: value if isinstance(value, dict) else {key: value}


def _names(value: object) -> object:
    """A list of names stands for a mapping without values."""
    return dict.fromkeys(map(_text, value)) if isinstance(value, list) else value


def _pairs(value: object) -> object:
    """A list of ``NAME=VALUE`` and ``NAME`` stands for a mapping."""
    if not isinstance(value, list):
        return value
    return {name: rest if equals else None for name, equals, rest in (_text(item).partition("=") for item in value)}


def _hosts(value: object) -> list[str]:
    if isinstance(value, dict):
        value = [f"{host}={address}" for host, addresses in value.items() for address in _as_list(addresses)]
    pairs = [_text(item).partition("=" if "=" in _text(item) else ":") for item in _as_list(value)]
    if not all(host and address for host, _, address in pairs):
        raise ValueError("expected HOST=ADDRESS")
    return [f"{host}={address.strip('[]')}" for host, _, address in pairs]


def _ports(value: object) -> object:
    if not isinstance(value, list):
        return value
    ports = [port for item in value for port in ([item] if isinstance(item, dict) else _port_range(_text(item)))]
    return [{"mode": "ingress", "protocol": "tcp", **port} for port in ports]


def _port_range(text: str) -> list[Data]:
    """``[[IP:]HOST:]CONTAINER[/PROTOCOL]``. A range of host ports for one port means any of them."""
    if not (match := _PORT.fullmatch(text)):
        raise ValueError(f"invalid port {text!r}: write [[IP:]HOST:]CONTAINER[/PROTOCOL]")
    address, published, first, last, protocol = match.groups()
    low, _, high = (published or "0").partition("-")
    if not (0 < int(first) <= int(last or first) < 65536 and int(low) <= int(high or low) < 65536):
        raise ValueError(f"invalid port {text!r}: ports must be 1 to 65535, and ranges must be ascending")
    targets = range(int(first), int(last or first) + 1)
    host_ports: Any = range(int(low), int(high or low) + 1) if published and last else [published] * len(targets)
    if len(host_ports) != len(targets):
        raise ValueError(f"invalid port {text!r}: the ranges differ in length")
    common = {"host_ip": address or None, "protocol": (protocol or "tcp").lower()}
    return [{**common, "target": target, "published": port} for target, port in zip(targets, host_ports, strict=True)]


def _mount(value: object) -> object:
    """``[SOURCE:]TARGET[:OPTIONS]``."""
    if isinstance(value, dict):
        if not value.get("type") or not value.get("target"):
            raise ValueError("type and target are required; the short syntax has no space after the colon")
        is_bind = value["type"] == "bind" and value.get("source")
        return {**value, "source": _path(value["source"])} if is_bind else value
    parts = _text(value).split(":")
    if not all(parts) or len(parts) > 3:
        raise ValueError(f"invalid volume {value!r}: write [SOURCE:]TARGET[:OPTIONS], with no part empty")
    source, target, options = [*parts, ""][:3] if parts[1:] else ("", parts[0], "")
    words = options.split(",")
    mount: Data = {"target": os.path.normpath(target), "read_only": "ro" in words or None}
    if not source.startswith((".", "/", "~")):
        return {"type": "volume", "source": source or None, **mount, "volume": {"nocopy": "nocopy" in words or None}}
    bind = {_BIND_OPTIONS[word]: word for word in words if word in _BIND_OPTIONS}
    return {"type": "bind", "source": Path(source), **mount, "bind": {**bind, "create_host_path": True}}


def unknown_mount_options(text: str) -> list[str]:
    """The options of ``SOURCE:TARGET:OPTIONS`` that have no effect. Raises ValueError for a misspelled ``ro``."""
    unknown = [word for word in [*text.split(":"), "", ""][2].split(",") if word not in _MOUNT_OPTIONS]
    for word in unknown:
        if re.fullmatch(r"ro|read[-_]?only", word.strip().lower()):
            raise ValueError(f"the option {word!r} would leave {text!r} writable: write ro")
    return unknown


def _device(value: object) -> object:
    """``SOURCE[:TARGET[:PERMISSIONS]]``."""
    parts = [value.get(key) for key in _DEVICE] if isinstance(value, dict) else _text(value).split(":")
    source, target, permissions = [*parts, "", ""][:3]
    device = {"source": _text(source), "target": target or source, "permissions": permissions or "rwm"}
    return value | device if isinstance(value, dict) else device


def _exposed_port(value: object) -> str:
    if not re.fullmatch(r"\d{1,5}(-\d{1,5})?(/(tcp|udp|sctp))?", _text(value)):
        raise ValueError(f"invalid port {value!r}: write PORT[-PORT][/PROTOCOL]; 'ports' publishes one")
    return str(value)


def _ulimit(value: object) -> int | dict[str, int]:
    if not isinstance(value, dict):
        return _integer(value)
    _check_keys(value, "soft", "hard")
    return {key: _integer(value.get(key)) for key in ("soft", "hard")}


def _external(value: object) -> object:
    if not isinstance(value, dict):
        return _flag(value)
    _check_keys(value, "name")
    return value


def _check_keys(value: Data, *known: str) -> None:
    for key in value:
        if key not in known and not key.startswith("x-"):
            raise ValueError(f"unknown field {key}: use {' and '.join(known)}")


def _all(shape: object, names: str) -> Data:
    return dict.fromkeys(names.split(), shape)


_LABELS = (_pairs, {"*": lambda value: "" if value is None else _text(value)})
_VARIABLES = (_pairs, {"*": lambda value: None if value is None else _text(value)})
_TEXTS = (_as_list, [_text])
_FILES = [
    (
        _short("source"),
        {
            **_all(_text, "source target"),
            **_all(lambda value: str(_integer(value)), "uid gid"),
            "mode": lambda value: f"0{_mode(value):o}",
        },
    )
]
_HOOK = {
    "command": (_split_command, [_text]),
    **_all(_text, "user working_dir"),
    "privileged": _flag,
    "environment": _VARIABLES,
}
_REQUEST = {
    "count": lambda value: -1 if value == "all" else _integer(value),
    "driver": _text,
    "options": _LABELS,
    **_all([_text], "capabilities device_ids"),
}
_RESOURCES = {"cpus": _number, "memory": _size, "pids": _integer, "devices": [_REQUEST], "generic_resources": _any}
_BUILD = {
    "context": _context,
    "additional_contexts": (_pairs, {"*": _context}),
    "args": _VARIABLES,
    "labels": _LABELS,
    "secrets": _FILES,
    "extra_hosts": _hosts,
    "shm_size": _size,
    "ulimits": {"*": _ulimit},
    "ssh": (
        lambda value: [f"{k}={v}" if v else k for k, v in value.items()] if isinstance(value, dict) else value,
        _TEXTS,
    ),
    **_all(_text, "dockerfile dockerfile_inline target network isolation provenance sbom"),
    **_all([_text], "cache_from cache_to tags platforms entitlements no_cache_filter"),
    **_all(_flag, "no_cache pull privileged"),
}
_DEPLOY = {
    "replicas": _integer,
    "labels": _LABELS,
    "resources": _all(_RESOURCES, "limits reservations"),
    "restart_policy": {"condition": _text, "max_attempts": _integer, **_all(_duration, "delay window")},
    **_all(_any, "mode endpoint_mode rollback_config update_config placement"),
}
_HEALTH = {
    "test": (lambda value: ["CMD-SHELL", value] if isinstance(value, str) else value, [_text]),
    "retries": _integer,
    "disable": _flag,
    **_all(_duration, "interval timeout start_period start_interval"),
}
_MOUNT = {
    "type": _one_of("bind", "volume", "tmpfs", "image", "npipe", "cluster"),
    **_all(_text, "source target consistency"),
    "read_only": _flag,
    "tmpfs": {"size": _size, "mode": _mode},
    "image": {"subpath": _text},
    "bind": {
        "create_host_path": _flag,
        "recursive": _one_of("enabled", "disabled", "writable", "readonly"),
        **_all(_text, "propagation selinux"),
    },
    "volume": {"nocopy": _flag, "subpath": _text, "labels": _LABELS},
}
_ENDPOINT = {
    **_all(_text, "ipv4_address ipv6_address mac_address interface_name"),
    **_all([_text], "aliases link_local_ips"),
    **_all(_integer, "priority gw_priority"),
    "driver_opts": _LABELS,
}
_DEPENDENCY = {
    "condition": _one_of("service_started", "service_healthy", "service_completed_successfully"),
    **_all(_flag, "restart required"),
}
_WATCH = {
    "path": _path,
    **_all(_text, "action target"),
    **_all(_TEXTS, "ignore include"),
    "exec": _HOOK,
    "initial_sync": _flag,
}
_SERVICE = {
    **_all(_text, "image container_name hostname domainname user working_dir platform pull_policy pull_refresh_after"),
    **_all(_text, "network_mode ipc pid uts userns_mode cgroup cgroup_parent cpuset mac_address"),
    **_all(_text, "stop_signal runtime isolation"),
    **_all(_flag, "attach init privileged read_only stdin_open tty oom_kill_disable use_api_socket"),
    **_all(_integer, "scale cpu_count cpu_percent cpu_shares cpu_quota cpu_period cpu_rt_period cpu_rt_runtime"),
    **_all(_integer, "mem_swappiness oom_score_adj pids_limit"),
    **_all(_size, "mem_limit mem_reservation memswap_limit shm_size"),
    **_all([_text], "cap_add cap_drop device_cgroup_rules dns_opt external_links group_add links profiles"),
    **_all([_text], "security_opt volumes_from"),
    **_all(_TEXTS, "dns dns_search tmpfs"),
    **_all(_LABELS, "labels annotations sysctls storage_opt"),
    **_all((_split_command, [_text]), "command entrypoint"),
    **_all(_FILES, "secrets configs"),
    **_all([_HOOK], "post_start pre_stop"),
    **_all(_any, "blkio_config credential_spec provider models pre_start"),
    "build": (_short("context"), _BUILD),
    "cpus": _number,
    "depends_on": (_names, {"*": _DEPENDENCY}),
    "deploy": _DEPLOY,
    "develop": {"watch": [_WATCH]},
    "devices": [(_device, dict.fromkeys(_DEVICE, _text))],
    "env_file": (_as_list, [(_short("path"), {"path": _path, "required": _flag, "format": _one_of("raw")})]),
    "environment": _VARIABLES,
    "expose": [_exposed_port],
    "extends": (_short("service"), {"service": _text, "file": _path}),
    "extra_hosts": _hosts,
    "gpus": (lambda value: [{"count": -1}] if value == "all" else value, [_REQUEST]),
    "healthcheck": _HEALTH,
    "label_file": (_as_list, [_path]),
    "logging": {"driver": _text, "options": _LABELS},
    "networks": (_names, {"*": _ENDPOINT}),
    "ports": (_ports, [{"target": _integer, **_all(_text, "published host_ip protocol mode name app_protocol")}]),
    "restart": _restart,
    "stop_grace_period": _duration,
    "ulimits": {"*": _ulimit},
    "volumes": [(_mount, _MOUNT)],
}
_RESOURCE = {
    **_all(_text, "name driver"),
    **_all(_LABELS, "labels driver_opts"),
    "external": _external,
}
_POOL = {**_all(_text, "subnet ip_range gateway"), "aux_addresses": _LABELS}
_NETWORK = {
    **_RESOURCE,
    **_all(_flag, "internal attachable enable_ipv4 enable_ipv6"),
    "ipam": {"driver": _text, "options": _LABELS, "config": [_POOL]},
}
_SECRET = {**_RESOURCE, "file": _path, **_all(_text, "environment template_driver")}
FILE = {
    **_all(_text, "name version"),
    "include": [(_short("path"), {**_all((_as_list, [_path]), "path env_file"), "project_directory": _path})],
    "services": {"*": _SERVICE},
    "networks": {"*": _NETWORK},
    "volumes": {"*": _RESOURCE},
    "secrets": {"*": _SECRET},
    "configs": {"*": {**_SECRET, "content": _text}},
    "models": _any,
}
"""The shape of a whole file."""
