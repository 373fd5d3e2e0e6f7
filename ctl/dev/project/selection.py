"""Reduces an application to the services that the command line names. Pure."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import containers_of, template_of
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.names import object_name


def select_services(application: Application, names: Collection[str]) -> Application:
    """Only the named workloads, those on which they depend in Compose, and their images. Raises CtlError.

    Objects without pods stay, except for the Services of the other workloads.
    """
    if not names:
        return application
    project, workloads = application.project, [item for item in application.documents if template_of(item)]
    require_known(names, workloads)
    selected = {*map(object_name, names)}
    if application.is_converted:
        own = [name for name in project.services if object_name(name) in selected]
        selected |= {*map(object_name, project.choose(own).services)}
    kept = [item for item in workloads if item["metadata"].get("name") in selected or _is_helm_hook(item)]
    dropped = [item for item in workloads if item not in kept]
    documents = [
        item
        for item in application.documents
        if item not in dropped and (selects(item, kept) or not selects(item, dropped))
    ]
    unused = providers(application, dropped) - providers(application, documents)
    services = {name: service for name, service in project.services.items() if name not in unused}
    inactive = project.inactive | {name: project.services[name] for name in unused}
    project = replace(project, model={**project.model, "services": services}, inactive=inactive)
    return replace(application, project=project, documents=documents)


def _is_helm_hook(document: Document) -> bool:
    """Helm runs a hook whatever is selected, so its image must be built."""
    return "helm.sh/hook" in (document["metadata"].get("annotations") or {})


def require_known(names: Collection[str], documents: Sequence[Document]) -> None:
    """Raise CtlError unless each name is that of a workload."""
    known = sorted(item["metadata"].get("name", "") for item in documents if template_of(item))
    if unknown := [name for name in names if object_name(name) not in known]:
        fail(f"there is no service {unknown[0]}: the application has {', '.join(known) or 'none'}")


def providers(application: Application, documents: Sequence[Document]) -> set[str]:
    """The services that provide the images of these objects, in their containers or elsewhere."""
    containers = (item for template in filter(None, map(template_of, documents)) for item in containers_of(template))
    services = {application.service_of(item) for item in containers if {"name", "image"} <= item.keys()}
    for document in documents:
        services.update(application.references.get((document["kind"], document["metadata"].get("name", "")), ()))
    return {*filter(None, services)}


def selects(document: Document, workloads: Sequence[Document]) -> bool:
    """Whether the document is a Service for the pods of one of the workloads."""
    selector = (document.get("spec") or {}).get("selector") if document["kind"] == "Service" else None
    labels = (((template_of(item) or {}).get("metadata") or {}).get("labels") or {} for item in workloads)
    return bool(selector) and any((selector or {}).items() <= own.items() for own in labels)
