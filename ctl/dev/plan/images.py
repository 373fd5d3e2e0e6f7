"""Decides which builds provide the images that objects name outside their containers."""

from dataclasses import replace

from knarr.containers.image_names import repository_of
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import is_followed, key_of, template_of
from knarr.ctl.dev.project.references import Certainty, find_references
from knarr.ctl.dev.project.selection import providers
from knarr.ctl.dev.project.skaffold.artifacts import builders_of
from knarr.ctl.projects.progress import warn


def link_references(application: Application) -> Application:
    """The application with its ``builders`` and ``references``. It warns of a string that may be a built image."""
    if application.is_converted:  # Compose replaces no image in a variable
        return application
    builders = _find_builders(application)
    references: dict[tuple[str, str], set[str]] = {}
    for document in application.documents if builders else ():
        key = key_of(document)
        if template_of(document) and not is_followed(document) and (services := providers(application, [document])):
            references[key.kind, key.name] = services
        for reference in find_references(document):
            service = builders.get(repository_of(reference.image))
            if service and reference.certainty is Certainty.DOUBTFUL:
                warn(
                    f"{key}: {reference.image} in {reference.name} is not replaced by the build. If it is that image, "
                    f"add a tag, as in {reference.image}:latest"
                )
            elif service:
                references.setdefault((key.kind, key.name), set()).add(service)
    return replace(application, builders=builders, references=references)


def _find_builders(application: Application) -> dict[str, str]:
    project = application.project
    built = [name for name, service in project.services.items() if "build" in service]
    artifacts = application.pipeline.artifacts if application.pipeline else {}
    images = {project.image_of(name): name for name in built}
    images |= {image: names[0] for image, names in application.services_by_image.items() if names[0] in built}
    return {repository_of(image): name for image, name in images.items()} | builders_of(artifacts)
