"""The HTTPS names of ``ctl dev``: the annotation that it writes on a Service, and that the proxies serve. Pure."""

import json
from collections.abc import Sequence
from typing import NamedTuple

from knarr.network.local_domains import is_local_name
from knarr.protos.k8s.core_v1_pb2 import Service

ANNOTATION = "knarr.dev/https-names"
"""``{"version": 1, "names": [{"host", "port", "scheme"}]}``."""
VERSION = 1
DOMAIN = "localhost"
HTTPS_PORT = 443


class DevName(NamedTuple):
    """A hostname, the port of the Service that gets its requests, and whether that speaks "http" or "https"."""

    host: str
    port: int
    scheme: str = "http"

    @property
    def domain(self) -> str:
        """What the names of one project have in common, such as ``shop.localhost``."""
        return self.host.partition(".")[2]


def format_names(names: Sequence[DevName]) -> str:
    """The value of the annotation."""
    return json.dumps({"version": VERSION, "names": [name._asdict() for name in names]})


def names_of(service: Service) -> list[DevName]:
    """The valid names of a Service. It has none if its annotation is malformed, or has another version."""
    if ANNOTATION not in service.metadata.annotations:
        return []
    try:
        stored = json.loads(service.metadata.annotations[ANNOTATION])
        entries = stored["names"] if stored["version"] == VERSION else ()
        names = [DevName(entry["host"], entry["port"], entry["scheme"]) for entry in entries]
    except (ValueError, LookupError, TypeError, RecursionError):
        return []
    return [name for name in names if _is_valid(name)]


def _is_valid(name: DevName) -> bool:
    has_host = isinstance(name.host, str) and is_local_name(name.host) and name.host.endswith(f".{DOMAIN}")
    has_port = type(name.port) is int and 0 < name.port < 1 << 16
    return has_host and has_port and name.scheme in ("http", "https")
