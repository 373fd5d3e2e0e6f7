"""Decides which objects of an application have URLs that are worth printing. Pure."""

from collections.abc import Iterator, Sequence

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.urls.published import LOCAL_SUFFIX
from knarr.ctl.dev.project.documents import WEBHOOK_KINDS, Key, key_of

ROUTES = ("Ingress", "HTTPRoute", "GRPCRoute")


def tcp_services(documents: Sequence[Document]) -> list[Document]:
    """The Services with a TCP port, apart from those of webhooks."""
    services = [item for item in documents if item["kind"] == "Service" and (item.get("spec") or {}).get("ports")]
    webhooks = {*_webhook_services(documents)}  # only the API server calls these
    services = [item for item in services if key_of(item) not in webhooks]
    return [item for item in services if any(port.get("protocol", "TCP") == "TCP" for port in item["spec"]["ports"])]


def exposed_objects(documents: Sequence[Document]) -> Iterator[Document]:
    """The objects that are meant for clients outside the cluster; if there are none, the Services with an address."""
    services = tcp_services(documents)
    external = [item for item in services if item["spec"].get("type") in ("LoadBalancer", "NodePort")]
    external += [item for item in documents if item["kind"] in ROUTES]
    local = [item for item in services if key_of(item).name.endswith(LOCAL_SUFFIX) and item not in external]
    internal = (
        item for item in services if item["spec"].get("clusterIP") != "None" and "externalName" not in item["spec"]
    )
    yield from [*external, *local] if external else internal


def _webhook_services(documents: Sequence[Document]) -> Iterator[Key]:
    for document in (item for item in documents if item["kind"] in WEBHOOK_KINDS):
        for webhook in document.get("webhooks") or ():
            if service := (webhook.get("clientConfig") or {}).get("service"):
                yield Key("Service", service.get("namespace", ""), service.get("name", ""))
