"""Merges a later Compose file into an earlier one, or a service into the one that it extends. Pure.

Both sides are in their long form. Mappings are merged and lists are joined. An item replaces an earlier one with the
same identity, such as the target of a mount.
"""

from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy
from typing import Any

from knarr.ctl.projects.compose.schema import Data

KeyPath = tuple[str, ...]
"""The keys that lead to a value."""

_REPLACED = ("command", "entrypoint", "test")
_IDENTITIES: dict[str, Callable[[Data], Any]] = {
    "volumes": lambda mount: mount["target"],
    "devices": lambda device: device.get("target") or repr(device),
    "secrets": lambda secret: secret.get("target") or f"/run/secrets/{secret.get('source')}",
    "configs": lambda config: config.get("target") or f"/{config.get('source')}",
    "ports": lambda port: tuple(port.get(key) for key in ("host_ip", "published", "target", "protocol")),
    "env_file": lambda file: file.get("path"),
    "config": lambda pool: pool.get("subnet"),
}


def merge(base: Data, later: Data, resets: Iterable[KeyPath] = ()) -> Data:
    """Return a copy of ``base`` with the values of ``later``. ``resets`` are the paths that have ``!reset`` or
    ``!override`` in ``later``; their values in ``base`` are discarded."""
    base = deepcopy(base)
    for *parents, last in resets:
        parent: Any = base
        for key in parents:
            parent = parent.get(key) if isinstance(parent, dict) else None
        if isinstance(parent, dict):
            parent.pop(last, None)
    return dict(_merge_values("", base, later))


def _merge_values(key: str, base: object, later: object) -> Any:
    if isinstance(later, dict):
        if not isinstance(base, dict) or (key == "logging" and _has_other_driver(base, later)):
            base = {}
        return base | {name: _merge_values(name, base.get(name), value) for name, value in later.items()}
    if isinstance(later, list) and key not in _REPLACED:
        return _unique(key, [*(base if isinstance(base, list) else ()), *later])
    return later


def _has_other_driver(base: Data, later: Data) -> bool:
    """Whether the log driver changes, in which case the old options do not apply."""
    return "driver" in base and later.get("driver", base["driver"]) != base["driver"]


def _unique(key: str, items: Sequence[Any]) -> list[Any]:
    identity = _IDENTITIES.get(key, repr)
    return list({identity(item) if isinstance(item, dict) else repr(item): item for item in items}.values())
