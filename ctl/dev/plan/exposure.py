"""Chooses the objects to print URLs for, and adds port forwards and localhost aliases where needed.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Sequence
from copy import deepcopy

from knarr.containers import interception
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.urls.model import scheme_of
from knarr.ctl.client.urls.published import LOCAL_SUFFIX
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import WEBHOOK_KINDS, Key, key_of, template_of, value_at
from knarr.ctl.dev.project.selection import providers, selects
from knarr.ctl.dev.project.skaffold.pipeline import Forward

ROUTES = ("Ingress", "HTTPRoute", "GRPCRoute")
EXTERNAL_TYPES = ("LoadBalancer", "NodePort")
DEBUGGER_PORTS = interception.DEBUGGER_PORTS | {40000}
"""Common debugger ports, including 40000 for Delve.

They must not be probed, because a debugger treats any connection as its client.
"""


def tcp_services(documents: Sequence[Document]) -> list[Document]:
    """Return the Services that have a TCP port, excluding admission webhook backends."""
    webhooks = set(_webhook_services(documents))  # only the API server calls these
    services = [item for item in documents if item["kind"] == "Service" and key_of(item) not in webhooks]
    return [service for service in services if tcp_ports(service.get("spec"))]


def tcp_ports(spec: Document | None) -> list[Document]:
    """Return the TCP ports of a container, or of a Service's spec."""
    return [port for port in value_at(spec, "ports") or () if port.get("protocol", "TCP") == "TCP"]


def exposed_objects(documents: Sequence[Document]) -> Iterator[Document]:
    """Yield the routes and Services that accept external traffic.

    If there are none, yield the TCP Services that have a cluster IP.
    """
    services = tcp_services(documents)
    external = [service for service in services if service["spec"].get("type") in EXTERNAL_TYPES]
    external += [document for document in documents if document["kind"] in ROUTES]
    if not external:
        yield from filter(_has_address, services)
        return
    yield from external
    for service in services:
        if key_of(service).name.endswith(LOCAL_SUFFIX) and service not in external:
            yield service


def local_alias(host: str) -> str:
    """Append ``.localhost`` to an Ingress hostname if needed, so that browsers resolve it to the local machine."""
    return host if host.rpartition(".")[2] == "localhost" else f"{host}.localhost"


def add_local_aliases(documents: Sequence[Document]) -> None:
    """Add a copy of each Ingress rule with ``.localhost`` appended to its host. The documents are modified in place."""
    for document in documents:
        rules = value_at(document, "spec", "rules") if document["kind"] == "Ingress" else None
        if not rules:
            continue
        hosts = {rule.get("host") for rule in rules}
        aliased = [rule for rule in rules if rule.get("host")]
        copies = [deepcopy(rule) | {"host": local_alias(rule["host"])} for rule in aliased]
        document["spec"]["rules"] = rules + [rule for rule in copies if rule["host"] not in hosts]


def default_forwards(application: Application) -> list[Forward]:
    """Return port forwards for the HTTP ports of locally built workloads that have no Service or port forward."""
    declared = application.pipeline.forwards if application.pipeline else ()
    forwards = []
    for document in application.documents:
        key = key_of(document)
        template = template_of(document)
        if not template or key.kind not in ("Deployment", "StatefulSet", "DaemonSet", "Pod"):
            continue
        has_service = any(selects(other, [document]) for other in application.documents)
        has_forward = any(forward.resource == str(key) for forward in declared)
        if has_service or has_forward or not providers(application, [document]):
            continue
        for number in _http_ports(template):
            forwards.append(Forward(str(key), key.namespace, number, "127.0.0.1", local_port=0, is_private=True))
    return forwards


def _http_ports(template: Document) -> Iterator[int]:
    for container in template["spec"]["containers"]:
        for port in tcp_ports(container):
            number = port.get("containerPort")
            if number and number not in DEBUGGER_PORTS and scheme_of(number, port.get("name") or "") == "http":
                yield number


def _has_address(service: Document) -> bool:
    spec = service["spec"]
    return spec.get("clusterIP") != "None" and "externalName" not in spec


def _webhook_services(documents: Sequence[Document]) -> Iterator[Key]:
    for document in documents:
        webhooks = document.get("webhooks") if document["kind"] in WEBHOOK_KINDS else None
        for webhook in webhooks or ():
            if service := value_at(webhook, "clientConfig", "service"):
                yield Key("Service", service.get("namespace", ""), service.get("name", ""))
