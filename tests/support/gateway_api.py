"""Minimal CRDs of the Gateway API, which have no schema and no defaults, and builders for manifests."""

import base64
from typing import Any

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.custom.status import accept_names
from knarr.control.api.defaults import set_defaults
from knarr.control.api.gateway import names
from knarr.control.api.kinds import Kinds
from knarr.control.api.serialization.custom_objects import message_class, message_name, set_content
from support.routing import certificate

VERSION = f"{names.GROUP}/v1"
PLURALS = {
    "GatewayClass": "gatewayclasses",
    "Gateway": "gateways",
    "HTTPRoute": "httproutes",
    "GRPCRoute": "grpcroutes",
    "ReferenceGrant": "referencegrants",
    "BackendTLSPolicy": "backendtlspolicies",
}


def crds() -> list[Any]:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema, "subresources": {"status": {}}}
    return [
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {
                "name": f"{plural}.{names.GROUP}",
                "annotations": {"api-approved.kubernetes.io": "unapproved, only for tests"},
            },
            "spec": {
                "group": names.GROUP,
                "names": {"kind": kind, "plural": plural},
                "scope": "Cluster" if kind == "GatewayClass" else "Namespaced",
                "versions": [version],
            },
        }
        for kind, plural in PLURALS.items()
    ]


def manifest(kind: str, key: str, version: str = VERSION, **spec: Any) -> Any:
    """``key`` is ``name`` in the default namespace, or ``namespace/name``."""
    namespace, name = meta.split_key(key)
    metadata = {"name": name} | ({} if kind == "GatewayClass" else {"namespace": namespace or "default"})
    return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}


def listener(name: str = "http", port: int = 80, secret: str = "", **more: Any) -> Any:
    """With ``secret``, which is ``name`` or ``namespace/name``, the protocol is HTTPS."""
    if secret:
        more = {"protocol": "HTTPS", "tls": {"certificateRefs": [reference(secret)]}, **more}
    return {"name": name, "port": port, "protocol": "HTTP", **more}


def reference(key: str, **more: Any) -> Any:
    namespace, name = meta.split_key(key)
    return {"name": name, **({"namespace": namespace} if namespace else {}), **more}


def gateway(*listeners: Any, key: str = "main", **spec: Any) -> Any:
    return manifest("Gateway", key, **{"gatewayClassName": "knarr", "listeners": [*listeners] or [listener()], **spec})


def backend(key: str = "web", port: int = 80, **more: Any) -> Any:
    return reference(key, port=port, **more)


def route(key: str, *rules: Any, kind: str = "HTTPRoute", parent: Any = None, **spec: Any) -> Any:
    """A route of the Gateway ``default/main``. ``parent`` has further fields of its parentRef."""
    parents = [reference("default/main") | (parent or {})]
    return manifest(kind, key, parentRefs=parents, rules=[*rules] or [{"backendRefs": [backend()]}], **spec)


def grant(namespace: str, from_kind: str, to_kind: str, **to: Any) -> Any:
    """Allow references from the default namespace."""
    source = {"group": names.GROUP, "kind": from_kind, "namespace": "default"}
    spec = {"from": [source], "to": [{"group": "", "kind": to_kind, **to}]}
    return manifest("ReferenceGrant", f"{namespace}/{to_kind.lower()}", **spec)


def service(key: str = "web", **port: Any) -> Any:
    return manifest("Service", key, "v1", ports=[{"port": 80, **port}])


def tls_secret(key: str, host: str = "shop.test", pem: str = "") -> Any:
    pem = pem or certificate(host)
    split = pem.index("-----BEGIN PRIVATE")
    parts = {"tls.crt": pem[:split], "tls.key": pem[split:]}
    data = {name: base64.b64encode(text.encode()).decode() for name, text in parts.items()}
    metadata = manifest("Secret", key)["metadata"]
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "kubernetes.io/tls", "data": data}


class Objects:
    """A ``references.Cluster`` in memory, with the GatewayClass ``knarr``. Earlier manifests are older."""

    def __init__(self, *manifests: Any) -> None:
        self.kinds = Kinds()
        for definition in map(from_json, crds()):
            set_defaults(definition)
            accept_names(definition, ())
            self.kinds.define(definition.metadata.name, kinds_of(definition))
        self.by_resource: dict[str, dict[str, Any]] = {}
        for age, body in enumerate((manifest("GatewayClass", "knarr", controllerName=names.CONTROLLER), *manifests)):
            kind = body["kind"]
            if kind in PLURALS:
                obj = message_class(message_name(names.GROUP, "v1", kind))(metadata=body["metadata"])
                set_content(obj, {name: body[name] for name in ("spec", "status") if name in body})
            else:
                obj = from_json(body)
            obj.metadata.creationTimestamp.seconds = age
            obj.metadata.generation = 1
            obj.metadata.uid = f"uid-{age}"
            resource = f"{PLURALS[kind]}.{names.GROUP}" if kind in PLURALS else f"{kind.lower()}s"
            self.by_resource.setdefault(resource, {})[meta.key(obj)] = obj

    def list(self, resource: str) -> Any:
        return self.by_resource.get(resource, {}).values()

    def get(self, resource: str, key: str) -> Any:
        return self.by_resource.get(resource, {}).get(key)
