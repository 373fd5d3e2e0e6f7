"""The paths of objects and collections in Kubernetes' HTTP API. This module is pure (it does no I/O)."""

from urllib.parse import quote

from knarr.control.api.errors import BadRequest
from knarr.control.api.kind import Kind


def collection_path(kind: Kind, namespace: str = "") -> str:
    """The path of the objects of a kind, in one namespace or in all."""
    root = f"/apis/{kind.api_version}" if kind.group else f"/api/{kind.version}"
    return f"{root}/namespaces/{namespace}/{kind.plural}" if kind.namespaced and namespace else f"{root}/{kind.plural}"


def object_path(kind: Kind, namespace: str, name: str, subresource: str = "") -> str:
    """The path of an object, or of a subresource. Raises BadRequest if its namespace is missing."""
    if kind.namespaced and not namespace:
        raise BadRequest(f"{kind.resource} {name!r}: specify the namespace, it is required for this kind")
    path = f"{collection_path(kind, namespace)}/{quote(name, safe=':')}"
    return f"{path}/{subresource}" if subresource else path
