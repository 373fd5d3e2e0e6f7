"""Parse URL paths. Pure.

``/api/v1/...`` is the core group, ``/apis/GROUP/VERSION/...`` the others; then ``[namespaces/NS/]PLURAL[/NAME[/SUB]]``.
Only the subresource ``proxy`` has a path of its own behind it. ``watch/`` after the version is the deprecated form of
``?watch=true``.
"""

from dataclasses import dataclass, replace

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import Kinds, by_name

NAMESPACES = by_name("namespaces")
PROXY = "proxy"


@dataclass(frozen=True)
class Target:
    """A collection (no name), an object, or a subresource of one."""

    kind: Kind
    namespace: str = ""
    name: str = ""
    subresource: str = ""
    is_watch: bool = False


def parse(kinds: Kinds, path: str) -> Target | None:
    """The target that a path names, or None when it names nothing that is served."""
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
    """Whether the path is a subresource of a Namespace, such as ``namespaces/NAME/status``, and not a kind in it."""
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
    """The path of a kind's collection, or of an object in it. An empty namespace stands for all."""
    scope = f"/namespaces/{namespace}" if kind.namespaced and namespace else ""
    return f"{root_of(kind)}{scope}/{kind.plural}" + (f"/{name}" if name else "")
