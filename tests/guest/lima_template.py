"""Reads knarr's Lima template, and applies Lima's rules for variables and ports. It follows Lima 2.2.

Only the fields that the template uses are understood. Any other field raises ValueError, because the imitation in
``lima.py`` would ignore it.
"""

import re
from collections.abc import Mapping
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import yaml

TEMPLATE = Path(__file__).parents[2] / "examples/lima/knarr.yaml"
SETTINGS = {"minimumLimaVersion", "base", "param", "containerd", "message"}
LISTS = {
    "mounts": {"location": "host", "writable": ""},
    "provision": {"mode": "", "permissions": "", "path": "guest", "content": "guest", "script": "guest"},
    "portForwards": {"guestSocket": "guest", "hostSocket": "host"},
    "copyToHost": {"guest": "guest", "host": "host"},
}
"""The fields of each list's items, and whether they can use the guest's variables, the host's, or none."""
LISTEN = "0A"
SSH_PORT = 22


def load(text: str, guest: Mapping[str, str], host: Mapping[str, str]) -> dict[str, Any]:
    """Parse a template, and replace its variables, such as ``{{.Home}}``, with those of the guest or the host."""
    template = yaml.safe_load(text)
    if unknown := template.keys() - SETTINGS - LISTS.keys():
        raise ValueError(f"unknown fields: {sorted(unknown)}")
    variables = {"guest": guest, "host": host}
    for name, sides in LISTS.items():
        for item in template[name]:
            if unknown := item.keys() - sides.keys():
                raise ValueError(f"unknown fields in {name}: {sorted(unknown)}")
            item.update({field: _expand(item[field], variables[sides[field]]) for field in item if sides[field]})
    template["message"] = _expand(template["message"], host)
    return template


def _expand(text: str, variables: Mapping[str, str]) -> str:
    for name, value in variables.items():
        text = text.replace("{{." + name + "}}", value)
    if unknown := re.search(r"{{.*", text):
        raise ValueError(f"unknown variable: {unknown[0]}")
    return text


def forwarded_ports(socket_tables: str) -> dict[int, str]:
    """Map each TCP port that Lima forwards by default to the guest address that it connects to.

    ``socket_tables`` is the content of the guest's /proc/net/tcp and tcp6. A port counts only if a socket listens on
    127.0.0.1, on ::1 or on all addresses. So a firewall rule, or a socket on 127.0.0.2, is not enough.
    """
    ports = {}
    for packed, port in re.findall(rf"^ *\d+: (\w+):(\w+) \S+ {LISTEN} ", socket_tables, re.MULTILINE):
        words = re.findall(".{8}", packed)  # each has the byte order of x86-64
        address = ip_address(b"".join(bytes.fromhex(word)[::-1] for word in words))
        if address.is_unspecified or str(address) == "127.0.0.1":
            ports[int(port, 16)] = "127.0.0.1"
        elif str(address) == "::1":
            ports.setdefault(int(port, 16), "[::1]")
    ports.pop(SSH_PORT, None)
    return ports
