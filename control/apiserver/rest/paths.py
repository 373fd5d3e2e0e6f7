"""Parse and build the URL paths of API resources.

A path starts with ``/api/v1/`` or ``/apis/GROUP/VERSION/``, followed by ``[namespaces/NS/]PLURAL[/NAME[/SUB]]``. Only
the ``proxy`` subresource allows further segments. A ``watch/`` segment after the version is a deprecated form of
``?watch=true``. This module is pure (it does no I/O).
"""

from dataclasses import dataclass, replace

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import Kinds, by_name

NAMESPACES = by_name("namespaces")
PROXY = "proxy"


@dataclass(frozen=True)
class Target:
    """The collection, object or subresource that a URL refers to. ``name`` is empty for a collection."""

    kind: Kind
    namespace: str = ""
    name: str = ""
    subresource: str = ""
    is_watch: bool = False


def parse(kinds: Kinds, path: str) -> Target | None:
    """Parse a URL path into a Target, or return None if it does not refer to a served resource."""
    parts = [part for part in path.split("/") if part]
    if parts[:1] == ["api"] and len(parts) > 2:
        return _parse_in_version(kinds, "", parts[1], parts[2:])
    if parts[:1] == ["apis"] and len(parts) > 3:
        return _parse_in_version(kinds, parts[1], parts[2], parts[3:])
    return None


def _parse_in_version(kinds: Kinds, group: str, version: str, rest: list[str]) -> Target | None:
    if rest[0] == "watch" and len(rest) > 1 and rest[1] != "watch":
        target = _parse_in_version(kinds, group, version, rest[1:])
        return replace(target, is_watch=True) if target is not None and not target.subresource else None
    if rest[0] == "namespaces" and len(rest) > 2 and not _is_of_namespace(group, rest):
        return _resource(kinds, group, version, rest[2:], rest[1])
    return _resource(kinds, group, version, rest, "")


def _is_of_namespace(group: str, rest: list[str]) -> bool:
    """Return whether the path refers to a Namespace's subresource, such as ``namespaces/NAME/status``."""
    return group == "" and len(rest) == 3 and rest[2] in NAMESPACES.subresources


def _resource(kinds: Kinds, group: str, version: str, rest: list[str], namespace: str) -> Target | None:
    kind = kinds.by_path(group, version, rest[0])
    is_long = len(rest) > 3 and rest[2] != PROXY  # the rest of a proxy path is for the backend
    if kind is None or is_long or (namespace and not kind.namespaced):
        return None
    name, subresource = [*rest[1:], "", ""][:2]
    if name and kind.namespaced and not namespace:
        return None
    return Target(kind, namespace, name, subresource)


def root_of(kind: Kind) -> str:
    """The path of a kind's group version."""
    return f"/apis/{kind.group}/{kind.version}" if kind.group else f"/api/{kind.version}"


def path_of(kind: Kind, namespace: str = "{namespace}", name: str = "") -> str:
    """Return the URL path of a collection or object. An empty namespace means all namespaces."""
    scope = f"/namespaces/{namespace}" if kind.namespaced and namespace else ""
    return f"{root_of(kind)}{scope}/{kind.plural}" + (f"/{name}" if name else "")
