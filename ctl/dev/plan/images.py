"""Matches image references outside container specs, such as in custom resources, to the project's builds."""

from dataclasses import replace

from knarr.containers.image_names import repository_of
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
    if application.is_compose:  # Compose replaces no image in a variable
        return application
    builders = _find_builders(application)
    if not builders:
        return application
    references: dict[tuple[str, str], set[str]] = {}
    for document in application.documents:
        key = key_of(document)
        cannot_sync = template_of(document) and not is_followed(document)
        services = providers(application, [document]) if cannot_sync else set()
        for reference in find_references(document):
            service = builders.get(repository_of(reference.image))
            if service and reference.certainty is Certainty.DOUBTFUL:
                warn(
                    f"{key}: {reference.image} in {reference.name} is not replaced by the build. "
                    f"If it is that image, add a tag, as in {reference.image}:latest"
                )
            elif service:
                services.add(service)
        if services:
            references.setdefault((key.kind, key.name), set()).update(services)
    return replace(application, builders=builders, references=references)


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
