"""Restricts an application to the services given on the command line. This module is pure (it does no I/O)."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import hook_events
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import containers_in, template_of, value_at
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name


def select_services(application: Application, names: Collection[str]) -> Application:
    """Return the application with only the named workloads, their Compose dependencies and Helm hooks.

    Objects other than workloads are kept, except for Services that select only removed workloads. Raises CtlError.
    """
    if not names:
        return application
    workloads = [document for document in application.documents if template_of(document)]
    require_known(names, workloads)
    selected = _with_dependencies(application, names)
    kept = []
    for workload in workloads:
        # Helm runs its hooks regardless of the selection, so their images must be built.
        if workload["metadata"].get("name") in selected or hook_events(workload):
            kept.append(workload)
    dropped = [workload for workload in workloads if workload not in kept]
    documents = []
    for document in application.documents:
        if document in dropped:
            continue
        if selects(document, kept) or not selects(document, dropped):
            documents.append(document)
    unused = providers(application, dropped) - providers(application, documents)
    project = _deactivate(application.project, unused)
    return replace(application, project=project, documents=documents)


def _with_dependencies(application: Application, names: Collection[str]) -> set[str]:
    """Return the Kubernetes names of the given services and their Compose dependencies."""
    selected = {object_name(name) for name in names}
    if not application.is_converted:
        return selected
    project = application.project
    services = [name for name in project.services if object_name(name) in selected]
    needed = project.choose(services).services
    return selected | {object_name(name) for name in needed}


def _deactivate(project: Project, names: Collection[str]) -> Project:
    services = {name: service for name, service in project.services.items() if name not in names}
    inactive = project.inactive | {name: project.services[name] for name in names}
    return replace(project, model={**project.model, "services": services}, inactive=inactive)


def require_known(names: Collection[str], documents: Sequence[Document]) -> None:
    """Raise CtlError if any name does not match a workload in ``documents``."""
    workloads = [document for document in documents if template_of(document)]
    known = sorted(workload["metadata"].get("name", "") for workload in workloads)
    for name in names:
        if object_name(name) not in known:
            fail(f"there is no service {name}: the application has {', '.join(known) or 'none'}")


def providers(application: Application, documents: Sequence[Document]) -> set[str]:
    """Return the names of the services that provide the images used by ``documents``."""
    services: set[str | None] = set()
    for document in documents:
        services.update(map(application.service_of, containers_in(document)))
        name = document["metadata"].get("name", "")
        services.update(application.references.get((document["kind"], name), ()))
    return {service for service in services if service}


def selects(document: Document, workloads: Sequence[Document]) -> bool:
    """Whether the document is a Service for the pods of one of the workloads."""
    selector = (value_at(document, "spec", "selector") or {}) if document["kind"] == "Service" else {}
    labels = (value_at(template_of(workload), "metadata", "labels") or {} for workload in workloads)
    return bool(selector) and any(selector.items() <= item.items() for item in labels)
