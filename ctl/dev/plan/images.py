"""Matches image references outside container specs, such as in custom resources, to the project's builds."""

from dataclasses import replace

from knarr.containers.image_names import repository_of
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import is_followed, key_of, template_of
from knarr.ctl.dev.project.references import Certainty, find_references
from knarr.ctl.dev.project.selection import providers
from knarr.ctl.dev.project.skaffold.artifacts import builders_of
from knarr.ctl.projects.progress import warn


def link_references(application: Application) -> Application:
    """Return a copy of the application that records which objects refer to which locally built images.

    A string that only might be such a reference causes a warning.
    """
    if application.is_converted:  # Compose replaces no image in a variable
        return application
    builders = _find_builders(application)
    references: dict[tuple[str, str], set[str]] = {}
    if builders:
        for document in application.documents:
            _add_references(references, application, document, builders)
    return replace(application, builders=builders, references=references)


def _add_references(
    references: dict[tuple[str, str], set[str]],
    application: Application,
    document: Document,
    builders: dict[str, str],
) -> None:
    """Record in ``references`` the services whose images ``document`` refers to."""
    key = key_of(document)
    if template_of(document) and not is_followed(document):
        services = providers(application, [document])
        if services:
            references[key.kind, key.name] = services
    for reference in find_references(document):
        service = builders.get(repository_of(reference.image))
        if not service:
            continue
        if reference.certainty is Certainty.DOUBTFUL:
            warn(
                f"{key}: {reference.image} in {reference.name} is not replaced by the build. "
                f"If it is that image, add a tag, as in {reference.image}:latest"
            )
        else:
            references.setdefault((key.kind, key.name), set()).add(service)


def _find_builders(application: Application) -> dict[str, str]:
    project = application.project
    built = [name for name, service in project.services.items() if "build" in service]
    artifacts = application.pipeline.artifacts if application.pipeline else {}
    images = {project.image_of(name): name for name in built}
    for image, names in application.services_by_image.items():
        if names[0] in built:
            images[image] = names[0]
    builders = {repository_of(image): name for image, name in images.items()}
    return builders | builders_of(artifacts)
