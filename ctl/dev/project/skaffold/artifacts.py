"""Converts Skaffold artifacts into Compose services, which ``ctl dev`` can build and watch."""

from collections.abc import Sequence
from os.path import expanduser
from pathlib import Path
from typing import NamedTuple

from knarr.containers.image_names import base_name, repository_of
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.discovery.dockerfiles import ImageSource, dev_name, repository, sources_of_flags
from knarr.ctl.dev.project.skaffold.config import Config, Module
from knarr.ctl.dev.project.skaffold.programs import KO_PREFIX, builder_of, jib_outputs
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.model import Build, Model, Service, WatchRule, model_of
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn


class Artifact(NamedTuple):
    """One entry in the ``build.artifacts`` list of skaffold.yaml."""

    module: Module
    data: Document
    source: ImageSource

    @property
    def image(self) -> str:
        """The image name for local builds of this artifact."""
        return image_of_artifact(self.data["image"])

    @property
    def builder(self) -> str:
        """The name of the builder, such as ``ko``, or an empty string for a Dockerfile build."""
        return builder_of(self.data)


def image_of_artifact(name: str) -> str:
    """Return the image name for local builds of an artifact. A ``ko://`` import path is converted to a valid name."""
    if name.startswith(KO_PREFIX):
        name = name.removeprefix(KO_PREFIX).lower()
    return dev_name(name)


def find_artifacts(config: Config, flags: Sequence[str], root: Path) -> dict[str, Artifact]:
    """Return the artifacts of all modules, keyed by service name. Raises CtlError.

    ``flags`` holds the values of ``--image``.
    """
    items = [(module, item) for module in config.modules for item in module.section("build").get("artifacts", ())]
    images = [item["image"] for _, item in items]
    overrides = sources_of_flags(flags, images, root)
    artifacts: dict[str, Artifact] = {}
    for module, item in items:
        image = item["image"]
        if images.count(image) > 1:
            fail(f"{module.file}: several artifacts build {image}: remove or rename one")
        if "kaniko" in item:
            warn(f"{module.file}: {image} is built from its Dockerfile without kaniko: to confirm that, use 'docker'")
        declared = _declared_source(item, module)
        name = object_name(base_name(image))
        if name in artifacts:
            name += f"-{len(artifacts)}"
        artifacts[name] = Artifact(module, item, overrides.get(image, declared))
    return artifacts


def builders_of(artifacts: dict[str, Artifact]) -> dict[str, str]:
    """Map each artifact's image repository to its service name."""
    builders = {}
    for name, artifact in artifacts.items():
        for image in (artifact.data["image"], artifact.image):
            builders[repository_of(image)] = name
    return builders


def model_of_artifacts(artifacts: dict[str, Artifact], config: Config) -> Model:
    """Return a Compose model with one service per artifact, plus the build secrets. Raises CtlError."""
    model = model_of({})
    for name, artifact in artifacts.items():
        required = _required_services(artifact, artifacts, [name])
        if artifact.builder:
            model["services"][name] = _program_service(artifact, required)
            continue
        build = _build_section(artifact, config)
        for alias, base in required.items():
            image = artifacts[base].image
            build["args"][alias] = image
            build.setdefault("additional_contexts", {})[image] = f"service:{base}"
        _add_secrets(model, build, name, artifact)
        model["services"][name] = {"image": artifact.image, "build": build}
    return model


def required_images(name: str, artifacts: dict[str, Artifact]) -> dict[str, str]:
    """Return the images that the artifact ``name`` requires, keyed by alias."""
    required = _required_services(artifacts[name], artifacts, [name])
    return {alias: artifacts[service].image for alias, service in required.items()}


def image_variables(artifact: Artifact) -> dict[str, str]:
    """Return the ``IMAGE_*`` variables that are available in an artifact's templated fields."""
    name, tag = artifact.image.rsplit(":", 1)
    return {"IMAGE_REPO": name.rpartition("/")[0], "IMAGE_NAME": base_name(name), "IMAGE_TAG": tag}


def _declared_source(item: Document, module: Module) -> ImageSource:
    context = (module.directory / item.get("context", "")).resolve()
    name = _docker_settings(item).get("dockerfile") or "Dockerfile"
    dockerfile = find_dockerfile(context, str(context / name))
    return ImageSource(context, dockerfile, f"it is an artifact of {module.file}")


def _add_secrets(model: Model, build: Build, service: str, artifact: Artifact) -> None:
    """Add an artifact's build secrets to ``model``, and reference them from ``build``."""
    docker = _docker_settings(artifact.data)
    secrets = [docker.get("secret"), *docker.get("secrets", ())]
    for secret in filter(None, secrets):
        key = f"{service}-{secret['id']}"
        build.setdefault("secrets", []).append({"source": key, "target": secret["id"]})
        if "src" in secret:
            file = artifact.module.directory / expanduser(secret["src"])  # noqa: PTH111
            model["secrets"][key] = {"name": key, "file": str(file)}
        else:
            variable = secret.get("env", secret["id"])
            model["secrets"][key] = {"name": key, "environment": variable}


def _program_service(artifact: Artifact, required: dict[str, str]) -> Service:
    """Return the Compose service for a Jib or ko artifact.

    The builder's inputs are unknown, so the whole context is watched unless the artifact lists its dependencies.
    """
    if "sync" in artifact.data:
        subject = f"{artifact.module.file}: {artifact.data['image']}"
        warn(f"{subject} is rebuilt by {artifact.builder} instead of synced")
    context = str(artifact.source.context)
    dependencies = artifact.data[artifact.builder].get("dependencies", {})
    ignored = dependencies.get("ignore", []) if artifact.builder == "ko" else jib_outputs(artifact.source.context)
    rule: WatchRule = {"path": context, "action": "rebuild", "ignore": ignored}
    if "." not in dependencies.get("paths", ["."]):
        rule["include"] = dependencies["paths"]
    build: Build = {"context": context, "program": artifact.builder}
    build["additional_contexts"] = {alias: f"service:{service}" for alias, service in required.items()}
    return {"image": artifact.image, "build": build, "develop": {"watch": [rule]}}


def _docker_settings(item: Document) -> Document:
    return dict(item.get("docker") or item.get("kaniko") or {})


def _build_section(artifact: Artifact, config: Config) -> Build:
    docker = _docker_settings(artifact.data)
    build: Build = {
        "context": str(artifact.source.context),
        "dockerfile": str(artifact.source.dockerfile),
        "args": {},
        "target": docker.get("target", ""),
        "extra_hosts": docker.get("addHost", []),
        "no_cache": docker.get("noCache", False),
        "pull": docker.get("pullParent", False),
    }
    build["args"].update(_build_arguments(artifact, config))
    network = docker.get("network", "").lower()
    if network not in ("", "bridge"):
        build["network"] = network
    if docker.get("ssh"):
        build["ssh"] = [docker["ssh"]]
    return build


def _build_arguments(artifact: Artifact, config: Config) -> dict[str, str]:
    variables = image_variables(artifact)
    arguments = {}
    dockerfile = artifact.source.dockerfile
    if dockerfile.is_file() and b"SKAFFOLD_RUN_MODE" in dockerfile.read_bytes():
        arguments["SKAFFOLD_RUN_MODE"] = "dev"
    templates = _docker_settings(artifact.data).get("buildArgs", {})
    for key, template in templates.items():
        if template is not None:
            arguments[key] = config.expand(template, variables)
        elif key in config.environment:
            arguments[key] = config.environment[key]
    return arguments


def _required_services(artifact: Artifact, artifacts: dict[str, Artifact], chain: list[str]) -> dict[str, str]:
    """Return an artifact's direct dependencies, as a map from a build argument to the service whose image it gets.

    ``chain`` lists the services visited so far, to detect cycles.
    """
    services = {repository(other.image): name for name, other in artifacts.items()}
    required = {}
    for item in artifact.data.get("requires", ()):
        where = f"{artifact.module.file}: {artifact.data['image']} requires {item['image']}"
        base = services.get(repository(item["image"]))
        if not base:
            fail(f"{where}: add that to build.artifacts")
        if base in chain:
            fail(f"{where}, which makes a cycle: remove one of the requirements")
        # This call only looks for a cycle, since indirect requirements get no build arguments.
        _required_services(artifacts[base], artifacts, [*chain, base])
        required[item.get("alias") or item["image"]] = base
    return required
