"""Read and write the Service annotation in which ``ctl dev`` lists the HTTPS hostnames for the proxies to serve.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Sequence
from typing import NamedTuple

from knarr.network.local_domains import is_local_name
from knarr.protos.k8s.core_v1_pb2 import Service

ANNOTATION = "knarr.dev/https-names"
"""The Service annotation that lists the HTTPS hostnames.

Its value is JSON of the form ``{"version": 1, "names": [{"host": ..., "port": ..., "scheme": ...}]}``.
"""
VERSION = 1
DOMAIN = "localhost"
HTTPS_PORT = 443


class DevName(NamedTuple):
    """A hostname, the Service port that receives its requests, and the port's scheme ("http" or "https")."""

    host: str
    port: int
    scheme: str = "http"

    @property
    def domain(self) -> str:
        """The hostname without its first label, such as ``shop.localhost`` for ``web.shop.localhost``."""
        return self.host.partition(".")[2]


def format_names(names: Sequence[DevName]) -> str:
    """Serialize hostnames as the JSON value of the ``knarr.dev/https-names`` annotation."""
    return json.dumps({"version": VERSION, "names": [name._asdict() for name in names]})


def names_of(service: Service) -> list[DevName]:
    """Return the valid hostnames in a Service's annotation.

    An annotation that is malformed or has an unknown version is ignored.
    """
    if ANNOTATION not in service.metadata.annotations:
        return []
    try:
        stored = json.loads(service.metadata.annotations[ANNOTATION])
        entries = stored["names"] if stored["version"] == VERSION else ()
        names = [DevName(entry["host"], entry["port"], entry["scheme"]) for entry in entries]
    except ValueError, LookupError, TypeError, RecursionError:
        return []
    return [name for name in names if _is_valid(name)]


def _is_valid(name: DevName) -> bool:
    has_host = isinstance(name.host, str) and is_local_name(name.host) and name.host.endswith(f".{DOMAIN}")
    has_port = type(name.port) is int and 0 < name.port < 1 << 16
    return has_host and has_port and name.scheme in ("http", "https")
