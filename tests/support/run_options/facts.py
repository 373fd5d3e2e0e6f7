"""Turns the output of ``inspect`` and of ``probe.sh`` into facts that two engines can agree on. Pure.

``names`` replaces what each engine is free to choose, such as IDs and addresses.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

Facts = dict[str, Any]

INSPECTED = ("Path", "Args", "Name", "RestartCount", "Platform", "Config", "HostConfig", "AppArmorProfile")
STATE = ("Status", "Running", "Paused", "Restarting", "OOMKilled", "ExitCode", "Error")
CHOSEN = ("NetworkID", "EndpointID", "SandboxID", "SandboxKey", "NetworkSettings.IPPrefixLen", "bridge.IPPrefixLen")
"""Of these fields, it matters only whether they are set."""
UNORDERED = ("inspect.HostConfig.Binds", "inspect.Config.Env")
"""The client sends these lists in random order."""
STATUS = ("Uid", "Gid", "Groups", "CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb", "NoNewPrivs", "Seccomp")
FIXED_MAC = "02:00:00:00:00:"
"""The start of the addresses that the generator requests."""


def _rename(text: str, names: dict[str, str]) -> str:
    for value in sorted(names, key=len, reverse=True):
        text = re.sub(rf"(?<![\w.]){re.escape(value)}(?!\w)", names[value], text)
    text = re.sub(rf"\b(?!{FIXED_MAC})\w\w(:\w\w){{5}}\b", "$mac", text)
    text = re.sub(r"\b(?!10\.77\.0\.(?:[12]|[56]0)\b)10\.77\.0\.[1-9]\d*\b", "$custom-address", text)
    text = re.sub(r"^/.*/volumes/", "$volumes/", text)
    return re.sub(r"\b[0-9a-f]{64}\b", "$anonymous", text)


def inspect_facts(inspected: dict, names: dict[str, str]) -> Facts:
    """A fact for each field of ``docker inspect``."""
    document = {name: inspected[name] for name in (*INSPECTED, "NetworkSettings")}
    document["State"] = {name: inspected["State"][name] for name in STATE}
    document["State"]["Health"] = "Health" in inspected["State"]
    document["Mounts"] = {mount["Destination"]: mount for mount in inspected["Mounts"]}
    document["HasLog"] = bool(inspected["LogPath"])
    network = document["NetworkSettings"] = {**document["NetworkSettings"]}
    network["Ports"] = {port: _bindings(bindings) for port, bindings in network["Ports"].items()}
    facts = {}
    for path, value in _leaves(document, "inspect"):
        if path.endswith(CHOSEN):
            value = bool(value)
        elif path in UNORDERED and value:
            value = sorted(value)
        facts[path] = _rename_all(value, names)
    return facts


def _bindings(bindings: list[dict] | None) -> list[str] | None:
    """Each as ``ADDRESS PORT``, without the ports that the engine has chosen."""
    if bindings is None:
        return None
    return [re.sub(r" \d{5}$", " $port", f"{binding['HostIp']} {binding['HostPort']}") for binding in bindings]


def _leaves(value: Any, path: str) -> Iterator[tuple[str, Any]]:
    """The scalars, lists of scalars and empty containers in JSON data, with their paths."""
    if isinstance(value, list) and value and isinstance(value[0], dict):
        value = dict(enumerate(value))
    if isinstance(value, dict) and value:
        for key, item in value.items():
            yield from _leaves(item, f"{path}.{key}")
    else:
        yield path, value


def _rename_all(value: Any, names: dict[str, str]) -> Any:
    if isinstance(value, list):
        return [_rename_all(item, names) for item in value]
    return _rename(value, names) if isinstance(value, str) else value


def probe_facts(lines: list[str], names: dict[str, str]) -> Facts:
    """The facts that the probe has printed."""
    texts = defaultdict(list)
    for line in lines:
        source, _, text = line.partition(":")
        if text.strip() and not text.startswith("#"):
            texts[source].append(" ".join(_rename(text, names).split()))
    facts: Facts = {"is first process": texts.pop("pid") == ["1"]}
    if any(" br-" in text for text in texts["link"]):  # this is the engine's own network, with its bridges
        del texts["address"], texts["link"], texts["route"]
    texts["route"] = [re.sub(r"^\S+(?= .* src \$(self|neighbor)-address)", "$subnet", text) for text in texts["route"]]
    for source, parse in PARSERS.items():
        for text in texts.pop(source, ()):
            facts.update(parse(text))
    for source in ("/etc/hosts", "/etc/resolv.conf", "devices/devices.list", "route"):  # their order has no effect
        texts[source].sort()
    return {**facts, **texts}


def _mount(text: str) -> Facts:
    mount, _, filesystem = text.partition(" - ")
    _, _, _, _, target, flags, *peers = mount.split()
    kind, _, options = filesystem.split()
    facts = {
        f"mount {target} type": kind,
        f"mount {target} flags": flags,
        f"mount {target} propagation": [peer.partition(":")[0] for peer in peers],
    }
    if kind in ("tmpfs", "devpts"):
        # The owner and the mode are those of the file system's root, which is not always what is mounted.
        facts[f"mount {target} options"] = re.sub(r",(mode|uid|gid)=\d+", "", options) if kind == "tmpfs" else options
    return facts


def _cgroup(text: str) -> Facts:
    _, controllers, path = text.split(":")
    if path == "/":  # another program of the host may add a hierarchy at any time, with all processes in its root
        return {}
    parent = re.match(r"\$CGROUP(/[a-z]+\b)*", path)
    place = "own" if re.search(r"/\$(self|anonymous)$", path) else path
    return {f"cgroup {controllers}": (parent and parent[0], place)}


def _status(text: str) -> Facts:
    name, _, value = text.partition(":")
    return {f"process {name}": sorted(set(value.split()))} if name in STATUS else {}


def _limit(text: str) -> Facts:
    match = re.match(r"Max ([a-z ]+?) ((?:\d+|unlimited) \w+)", text)
    return {f"limit {match[1]}": match[2]} if match else {}


def _variable(text: str) -> Facts:
    name, _, value = text.partition("=")
    return {f"env {name}": value}


def _file(text: str) -> Facts:
    path, _, details = text.partition(" ")
    return {f"file {path}": details}


def _address(text: str) -> Facts:
    _, device, family, address, *_ = text.split()
    return {f"address {device} {family}": re.sub(r"(?<=\$self-address)/\d+", "", address)}


def _link(text: str) -> Facts:
    match = re.match(r"\d+: ([\w-]+).* mtu (\d+) .*link/\w+ (\S+)", text)
    return {f"link {match[1]}": f"mtu {match[2]} {match[3]}"}


PARSERS = {
    "mountinfo": _mount,
    "cgroup": _cgroup,
    "status": _status,
    "limits": _limit,
    "env": _variable,
    "file": _file,
    "address": _address,
    "link": _link,
}
