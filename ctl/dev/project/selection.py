"""Restricts an application to the services given on the command line. This module is pure (it does no I/O)."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.objects.charts import hook_events
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import containers_in, template_of, value_at
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.names import object_name

_COMMANDS = {
    **dict.fromkeys(("down", "delete", "stop", "rm"), "To delete the application, run: ctl dev --down"),
    **dict.fromkeys(("up", "start", "."), "To start the application, run: ctl dev"),
    **dict.fromkeys(("exec", "run"), "For a command in a service, run: ctl dev --exec SERVICE -- COMMAND"),
    "logs": "To show the log of only one service, run: ctl dev --logs SERVICE",
    "reset": "To delete the data of a service, run: ctl dev --reset SERVICE",
    "help": "For help, run: ctl dev --help",
}
"""The advice for words that are subcommands in similar tools, but that ``ctl dev`` reads as names of services."""


def refuse_subcommand(application: Application, names: Sequence[str]) -> None:
    """Raise CtlError if the first of the requested services does not exist, and seems to be meant as a subcommand."""
    known = {*application.project.services, *application.project.inactive}
    known.update(item["metadata"].get("name", "") for item in application.documents if template_of(item))
    if names and known and names[0] in _COMMANDS and names[0] not in known:
        advice = _COMMANDS[names[0]].replace("ctl dev", suggest("ctl dev"))
        fail(f"there is no service {names[0]}, and 'ctl dev' has no subcommands. {advice}")


def select_services(application: Application, names: Collection[str]) -> Application:
    """Return the application with only the named workloads and Helm hooks.

    Objects other than workloads are kept, except for Services that select only removed workloads. Raises CtlError.
    """
    if not names:
        return application
    workloads = [document for document in application.documents if template_of(document)]
    known = [workload["metadata"].get("name", "") for workload in workloads]
    selected = {find_service(name, known) for name in names}
    project = application.project
    # Helm runs its hooks regardless of the selection, so their images must be built.
    kept = [item for item in workloads if item["metadata"].get("name") in selected or hook_events(item)]
    dropped = [item for item in workloads if item not in kept]
    others = [item for item in application.documents if item not in dropped]
    documents = [item for item in others if selects(item, kept) or not selects(item, dropped)]
    unused = providers(application, dropped) - providers(application, documents)
    used = {name: service for name, service in project.services.items() if name not in unused}
    return replace(application, project=project.with_services(used), documents=documents)


def find_service(name: str, known: Collection[str]) -> str:
    """Return the service in ``known`` that matches ``name``, where ``my_db`` matches ``my-db``. Raises CtlError."""
    if name in known:
        return name
    for other in known:
        if object_name(other) == object_name(name):
            return other
    fail(f"there is no service {name}: the application has {', '.join(sorted(known)) or 'none'}")


def providers(application: Application, documents: Sequence[Document]) -> set[str]:
    """Return the names of the services that provide the images used by ``documents``."""
    services: set[str | None] = set()
    for document in documents:
        services.update(map(application.service_of, containers_in(document)))
        name = document["metadata"].get("name", "")
        services.update(application.references.get((document["kind"], name), ()))
    return {service for service in services if service}


def selects(document: Document, workloads: Sequence[Document]) -> bool:
    """Return whether ``document`` is a Service that selects the pods of any of ``workloads``."""
    selector = (value_at(document, "spec", "selector") or {}) if document["kind"] == "Service" else {}
    labels = (value_at(template_of(workload), "metadata", "labels") or {} for workload in workloads)
    return bool(selector) and any(selector.items() <= item.items() for item in labels)
