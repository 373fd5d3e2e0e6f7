"""Expands the short syntax of Compose files, such as ``8080:80``, to the long syntax.

Each function returns a value unchanged if it is in the long syntax already, and raises ValueError if it is invalid.

This module is pure (it does no I/O).
"""

import posixpath
import re
from collections.abc import Callable
from typing import Any

from knarr.ctl.projects.compose.scalars import HostPath, Warned, integer, text, tolerate

_PORT = re.compile(r"(?ai)(?:(?:\[?([\da-f:.]*)\]?:)?(?:(\d+)(?:-(\d+))?)?:)?(\d+)(?:-(\d+))?(?:/(tcp|udp|sctp|))?")
_PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_BIND_OPTIONS = {"z": "selinux", "Z": "selinux"} | dict.fromkeys(_PROPAGATIONS, "propagation")
_MOUNT_OPTIONS = ("", "ro", "rw", "nocopy", "cached", "delegated", "consistent", *_BIND_OPTIONS)


class Several(list[Any]):
    """Marks a list item that expands into several items, such as a port range."""


def as_list(value: object) -> list[object]:
    """Put a single value in a list."""
    return value if isinstance(value, list) else [value]


def as_mapping(key: str) -> Callable[[object], object]:
    """Return a function that puts a single value in a mapping, under ``key``."""

    def expand(value: object) -> object:
        if value is None or isinstance(value, list):
            raise ValueError(f"expected the {key}, or a mapping with the key {key}")
        return value if isinstance(value, dict) else {key: value}

    return expand


def distinct(value: object) -> object:
    """Attach a warning to a list that contains duplicates, which Docker Compose would reject."""
    if isinstance(value, list) and len({*map(repr, value)}) < len(value):
        return tolerate(value, "remove the repeated item")
    return value


def names(**settings: object) -> Callable[[object], object]:
    """Return a function that converts a list of names to a dict that maps each name to ``settings``."""

    def expand(value: object) -> object:
        if not isinstance(value, list):
            return value
        mapping = dict.fromkeys(map(text, value), settings)
        return mapping if len(mapping) == len(value) else tolerate(mapping, "remove the repeated item")

    return expand


def pairs(value: object) -> object:
    """Convert a list of ``NAME=VALUE`` and ``NAME`` to a mapping."""
    if not isinstance(value, list):
        return value
    parts = [text(item).partition("=") for item in value]
    mapping = {name: rest if equals else None for name, equals, rest in parts}
    return mapping if all(isinstance(item, str) for item in value) else tolerate(mapping, "put each item in quotes")


def options(value: object) -> object:
    """Convert the options of a driver, which Docker Compose accepts only as a mapping."""
    if isinstance(value, list):
        return tolerate(pairs([*map(text, value)]), "write 'name: value' instead of a list")
    return value


def dns_servers(value: object) -> list[object]:
    """Convert ``dns`` to a list. An empty item, which usually comes from an unset variable, is left out."""
    return [item for item in as_list(value) if item != ""]


def ssh_keys(value: object) -> object:
    """Convert the ``ssh`` key of a build to a list of ``ID=PATH`` and ``default``."""
    keys = as_list(value)
    if isinstance(value, dict):
        return [f"{name}={text(path)}" if path else name for name, path in value.items()]
    if not isinstance(value, list) or any(key != "default" and "=" not in text(key) for key in keys):
        return tolerate(keys, "write a list whose items are 'default' or ID=PATH")
    return keys


def hosts(value: object) -> object:
    """Convert ``extra_hosts`` to a list."""
    if isinstance(value, dict):
        return [f"{name}={text(address)}" for name, addresses in value.items() for address in as_list(addresses)]
    return distinct(value) if isinstance(value, list) else tolerate([value], "write a list")


def host(value: object) -> Several:
    """Convert ``HOST:ADDRESS[,ADDRESS...]`` to one ``HOST=ADDRESS`` for each address."""
    name, separator, addresses = text(value).partition("=" if "=" in text(value) else ":")
    if not name or not separator or ":" in name:
        raise ValueError(f"invalid host {value!r}: expected HOST=ADDRESS")
    return Several(f"{name}={address.strip('[]')}" for address in addresses.split(","))


def port(value: object) -> object:
    """Expand ``[[IP:]HOST:]CONTAINER[/PROTOCOL]`` to the long syntax, with one entry per container port."""
    if isinstance(value, dict):
        return value | {"mode": value.get("mode", "ingress"), "protocol": value.get("protocol") or "tcp"}
    written = text(value)
    if not (match := _PORT.fullmatch(written)):
        raise ValueError(f"invalid port {written!r}: write [[IP:]HOST:]CONTAINER[/PROTOCOL]")
    address, low, high, first, last, protocol = match.groups()
    targets = range(int(first), int(last or first) + 1)
    host_ports = range(int(low or 0), int(high or low or 0) + 1)
    if not (targets and host_ports and targets[0] > 0 and max(targets[-1], host_ports[-1]) < 65536):
        raise ValueError(f"invalid port {written!r}: ports must be 1 to 65535, and ranges must be ascending")
    if low and len(targets) not in (1, len(host_ports)):
        raise ValueError(f"invalid port {written!r}: the ranges differ in length")
    ports = Several()
    for index, target in enumerate(targets):
        item = {"mode": "ingress", "target": target, "protocol": (protocol or "tcp").lower()}
        if address:
            item["host_ip"] = address
        if low:
            item["published"] = host_ports[index] if len(targets) == len(host_ports) else f"{int(low)}-{int(high)}"
        ports.append(item)
    ports.sort(key=lambda item: str(item["target"]))  # the order of Docker Compose, in which 100 precedes 99
    return ports


def clean_path(path: str) -> str:
    """Normalize a path in a container. Unlike ``normpath``, this also reduces two leading slashes to one."""
    return posixpath.normpath(path).replace("//", "/")


def mount(value: object) -> object:
    """Expand ``[SOURCE:]TARGET[:OPTIONS]``."""
    if isinstance(value, dict):
        if not value.get("type") or not value.get("target"):
            raise ValueError("type and target are required; the short syntax has no space after the colon")
        if value["type"] != "bind":
            return value
        if "source" not in value:
            raise ValueError("a bind mount needs a source")
        return {**value, "source": HostPath(text(value["source"]))}
    parts = text(value).split(":")
    if re.match(r"[a-zA-Z]:(\\|/[^:]*:/)", text(value)):
        raise ValueError(f"the source of {value!r} is a Windows path: use a path on this host")
    if not all(parts) or len(parts) > 3 or not isinstance(value, str):
        raise ValueError(f"invalid volume {value!r}: write [SOURCE:]TARGET[:OPTIONS], with no part empty")
    source, target, flags = [*parts, ""][:3] if parts[1:] else ("", parts[0], "")
    words = flags.split(",")
    unknown = [word for word in words if word not in _MOUNT_OPTIONS]
    for word in unknown:
        if re.fullmatch(r"ro|read[-_]?only", word.strip().lower()):
            raise ValueError(f"the option {word!r} would leave {value!r} writable: write ro")
    result = _long_mount(source, target, words)
    if unknown:
        return Warned(result, f"the option {','.join(unknown)} of the volume {value} has no effect")
    return result


def _long_mount(source: str, target: str, words: list[str]) -> dict[str, Any]:
    is_bind = source.startswith((".", "/", "~"))
    result: dict[str, Any] = {"type": "bind" if is_bind else "volume"}
    if source:
        result["source"] = HostPath(source) if is_bind else source
    result["target"] = clean_path(target)
    if [word for word in words if word in ("ro", "rw")][-1:] == ["ro"]:
        result["read_only"] = True
    result[result["type"]] = {"create_host_path": True} if is_bind else {}
    for word in words:
        if word == "nocopy":
            result["volume"] = {"nocopy": True}
        elif word in _BIND_OPTIONS:
            result.setdefault("bind", {})[_BIND_OPTIONS[word]] = word
    return result


def device(value: object) -> object:
    """Expand ``SOURCE[:TARGET[:PERMISSIONS]]``."""
    if isinstance(value, dict):
        if not value.get("source"):
            raise ValueError("a device needs a source")
        result = value | {
            "target": value.get("target") or value["source"],
            "permissions": value.get("permissions") or "rwm",
        }
        return result if "target" in value else tolerate(result, "add a target")
    if not isinstance(value, str) or value.count(":") > 2:
        raise ValueError(f"invalid device {value!r}: write SOURCE[:TARGET[:PERMISSIONS]]")
    source, target, permissions = [*value.split(":"), "", ""][:3]
    return {"source": source, "target": target or source, "permissions": permissions or "rwm"}


def ulimit(value: object) -> int | dict[str, int]:
    """Convert a resource limit, which is either one number or a soft and a hard limit."""
    if not isinstance(value, dict):
        return integer(value)
    _check_keys(value, "soft", "hard")
    if "soft" not in value or "hard" not in value:
        raise ValueError("set both soft and hard, or write a single number")
    return {key: integer(value[key]) for key in ("soft", "hard")}


def resource(value: object) -> object:
    """Convert the legacy syntax ``external: {name: NAME}`` to ``external: true`` plus ``name``."""
    if not isinstance(value, dict) or not isinstance(external := value.get("external"), dict):
        return value
    _check_keys(external, "name")
    result = value | {"external": True}
    if "name" in external:
        result["name"] = external["name"]
    if "name" in value and value["name"] != result["name"]:
        return tolerate(result, "set either name or external.name")
    return result


def _check_keys(value: dict[str, Any], *known: str) -> None:
    for key in value:
        if key not in known and not key.startswith("x-"):
            raise ValueError(f"unknown field {key}: use {' and '.join(known)}")
