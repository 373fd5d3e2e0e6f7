"""Implements Compose's merge rules for override files and ``extends``.

Both inputs use the long syntax. Mappings are merged and lists are concatenated. In some lists, a later item replaces a
matching earlier item, such as a mount with the same target.

Rules are selected by a key's full path, so they never apply inside ``x-`` extensions. This module is pure (it does no
I/O).
"""

from collections.abc import Callable, Iterable
from copy import deepcopy
from typing import Any

from knarr.ctl.projects.compose.schema import Data, Item
from knarr.ctl.projects.compose.short_syntax import clean_path

KeyPath = tuple[str, ...]
"""The path to a value in a Compose file, such as ``("services", "web", "ports")``."""

_REPLACED = ("services.command", "services.entrypoint", "services.healthcheck.test")
_HOOKS = ("services.post_start", "services.pre_start", "services.pre_stop")
"""The lists of lifecycle hooks. When files are merged, a hook is a duplicate only if it is written identically."""
_IDENTITIES: dict[str, Callable[[Data], object]] = {
    "services.volumes": lambda mount: clean_path(mount["target"]),
    "services.devices": lambda device: device["target"],
    "services.secrets": lambda secret: secret.get("target") or f"/run/secrets/{secret.get('source')}",
    "services.configs": lambda config: config.get("target") or f"/{config.get('source')}",
    "services.ports": lambda port: (
        port.get("host_ip", "0.0.0.0"),
        *map(port.get, ("published", "target", "protocol")),
    ),
    "services.env_file": lambda file: (file.get("path"), _written_path(file)),
}


def merge(base: Data, later: Data, resets: Iterable[KeyPath] = (), at: KeyPath = ()) -> Data:
    """Return a copy of ``base`` with ``later`` merged into it. ``at`` is their location in the Compose file.

    ``resets`` lists the paths tagged ``!reset`` or ``!override``, whose values in ``base`` are discarded.
    """
    base = deepcopy(base)
    for *parents, last in resets:
        parent: Any = base
        for key in parents:
            parent = parent.get(key) if isinstance(parent, dict) else None
        if isinstance(parent, dict):
            parent.pop(last, None)
    return dict(_merge_values(at, base, later))


def plain(value: Any) -> Any:
    """Return a copy of a merged model in which each Item is an ordinary dict."""
    if isinstance(value, dict):
        return {key: plain(item) for key, item in value.items()}
    return [plain(item) for item in value] if isinstance(value, list) else value


def _written(item: object) -> object:
    return item.written if isinstance(item, Item) else item


def _written_path(file: Data) -> str:
    written = _written(file)
    return str(written.get("path") if isinstance(written, dict) else written)


def _merge_values(at: KeyPath, base: object, later: object) -> Any:
    field = ".".join(at[:1] + at[2:])  # the path without the name of the service or resource
    if isinstance(later, dict):
        if not isinstance(base, dict) or (field == "services.logging" and _has_other_driver(base, later)):
            base = {}
        return base | {name: _merge_values((*at, name), base.get(name), value) for name, value in later.items()}
    if not isinstance(later, list) or field in _REPLACED:
        return later
    return _merge_lists(field, base if isinstance(base, list) else [], later)


def _has_other_driver(base: Data, later: Data) -> bool:
    """Whether the log driver changes, in which case the old options do not apply."""
    return "driver" in base and later.get("driver", base["driver"]) != base["driver"]


def _merge_lists(field: str, base: list[Any], later: list[Any]) -> list[Any]:
    if field == "services.develop.watch" or any(key.startswith("x-") for key in field.split(".")):
        return [*base, *(item for item in later if item not in base)]
    if field in _HOOKS:
        known = [(item, _written(item)) for item in base]
        return [*base, *(item for item in later if (item, _written(item)) not in known)]
    if field == "networks.ipam.config":
        # The later file decides which subnets there are, but each subnet keeps its earlier settings.
        earlier = {pool.get("subnet"): pool for pool in base if isinstance(pool, dict)}
        return [earlier.get(pool.get("subnet"), {}) | pool if isinstance(pool, dict) else pool for pool in later]
    identity = _IDENTITIES.get(field, repr)
    return list({identity(item) if isinstance(item, dict) else repr(item): item for item in (*base, *later)}.values())
