"""Describes Skaffold's artifacts as the services that the edit loop builds and watches."""

from collections.abc import Sequence
from os.path import expanduser
from pathlib import Path
from typing import NamedTuple

from knarr.containers.image_names import repository_of
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.discovery.dockerfiles import ImageSource, base_name, dev_name, repository, sources_of_flags
from knarr.ctl.dev.project.skaffold.config import Config, Module
from knarr.ctl.dev.project.skaffold.programs import KO_PREFIX, builder_of, jib_outputs
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.model import Build, Model, Service, WatchRule, model_of
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn


class Artifact(NamedTuple):
    """An item of ``build.artifacts``."""

    module: Module
    data: Document
    source: ImageSource

    @property
    def image(self) -> str:
        """The name that its builds get."""
        return image_of_artifact(self.data["image"])

    @property
    def builder(self) -> str:
        """Such as ``ko``; empty if it is built from a Dockerfile."""
        return builder_of(self.data)


def image_of_artifact(name: str) -> str:
    """The name for the builds of an artifact. That of ko may be an import path, which is not a valid image."""
    return dev_name(name.removeprefix(KO_PREFIX).lower() if name.startswith(KO_PREFIX) else name)


def find_artifacts(config: Config, flags: Sequence[str], root: Path) -> dict[str, Artifact]:
    """The artifacts of all modules, by a name for their service. ``flags`` are ``--image``. Raises CtlError."""
    items = [(module, item) for module in config.modules for item in module.section("build").get("artifacts", ())]
    images = [item["image"] for _, item in items]
    overrides, artifacts = sources_of_flags(flags, images, root), dict[str, Artifact]()
    for module, item in items:
        image = item["image"]
        if images.count(image) > 1:
            fail(f"{module.file}: several artifacts build {image}: remove or rename one")
        if "kaniko" in item:
            warn(f"{module.file}: {image} is built from its Dockerfile without kaniko: to confirm that, use 'docker'")
        context = (module.directory / item.get("context", "")).resolve()
        dockerfile = find_dockerfile(context, str(context / (_docker_settings(item).get("dockerfile") or "Dockerfile")))
        source = overrides.get(image) or ImageSource(context, dockerfile, f"it is an artifact of {module.file}")
        name = object_name(base_name(image))
        artifacts[f"{name}-{len(artifacts)}" if name in artifacts else name] = Artifact(module, item, source)
    return artifacts


def builders_of(artifacts: dict[str, Artifact]) -> dict[str, str]:
    """The service of each artifact, by the repository that manifests name."""
    names = ((image, name) for name, item in artifacts.items() for image in (item.data["image"], item.image))
    return {repository_of(image): name for image, name in names}


def model_of_artifacts(artifacts: dict[str, Artifact], config: Config) -> Model:
    """A service for each artifact, and the secrets of their builds. Raises CtlError."""
    model = model_of({})
    for name, artifact in artifacts.items():
        if artifact.builder:
            model["services"][name] = _program_service(artifact, _required_services(artifact, artifacts, [name]))
            continue
        build = _build_section(artifact, config)
        for base, alias in _required_services(artifact, artifacts, [name]):
            build["args"][alias] = artifacts[base].image
            build.setdefault("additional_contexts", {})[artifacts[base].image] = f"service:{base}"
        docker = _docker_settings(artifact.data)
        for secret in filter(None, (docker.get("secret"), *docker.get("secrets", ()))):
            key = f"{name}-{secret['id']}"
            build.setdefault("secrets", []).append({"source": key, "target": secret["id"]})
            model["secrets"][key] = (
                {"name": key, "file": str(artifact.module.directory / expanduser(secret["src"]))}  # noqa: PTH111
                if "src" in secret
                else {"name": key, "environment": secret.get("env", secret["id"])}
            )
        model["services"][name] = {"image": artifact.image, "build": build}
    return model


def required_images(name: str, artifacts: dict[str, Artifact]) -> dict[str, str]:
    """The images of the artifacts that one requires, by their aliases."""
    return {alias: artifacts[base].image for base, alias in _required_services(artifacts[name], artifacts, [name])}


def image_variables(artifact: Artifact) -> dict[str, str]:
    """What the templates of an artifact see besides the environment."""
    name, tag = artifact.image.rsplit(":", 1)
    return {"IMAGE_REPO": name.rpartition("/")[0], "IMAGE_NAME": base_name(name), "IMAGE_TAG": tag}


def _program_service(artifact: Artifact, required: Sequence[tuple[str, str]]) -> Service:
    """Only the program knows which files it reads. So all are watched, unless the artifact lists its dependencies."""
    if "sync" in artifact.data:
        warn(f"{artifact.module.file}: {artifact.data['image']} is rebuilt by {artifact.builder} instead of synced")
    context = str(artifact.source.context)
    dependencies = artifact.data[artifact.builder].get("dependencies", {})
    ignored = dependencies.get("ignore", []) if artifact.builder == "ko" else jib_outputs(artifact.source.context)
    rule: WatchRule = {"path": context, "action": "rebuild", "ignore": ignored}
    if "." not in dependencies.get("paths", ["."]):
        rule["include"] = dependencies["paths"]
    build: Build = {"context": context, "program": artifact.builder}
    build["additional_contexts"] = {alias: f"service:{base}" for base, alias in required}
    return {"image": artifact.image, "build": build, "develop": {"watch": [rule]}}


def _docker_settings(item: Document) -> Document:
    return dict(item.get("docker") or item.get("kaniko") or {})


def _build_section(artifact: Artifact, config: Config) -> Build:
    docker, (context, dockerfile, _) = _docker_settings(artifact.data), artifact.source
    variables = image_variables(artifact)
    build: Build = {"context": str(context), "dockerfile": str(dockerfile), "args": {}}
    if dockerfile.is_file() and b"SKAFFOLD_RUN_MODE" in dockerfile.read_bytes():
        build["args"]["SKAFFOLD_RUN_MODE"] = "dev"
    for key, template in docker.get("buildArgs", {}).items():
        if template is not None or key in config.environment:
            build["args"][key] = config.environment[key] if template is None else config.expand(template, variables)
    build["target"], build["extra_hosts"] = docker.get("target", ""), docker.get("addHost", [])
    build["no_cache"], build["pull"] = docker.get("noCache", False), docker.get("pullParent", False)
    if (network := docker.get("network", "").lower()) not in ("", "bridge"):
        build["network"] = network
    if docker.get("ssh"):
        build["ssh"] = [docker["ssh"]]
    return build


def _required_services(artifact: Artifact, artifacts: dict[str, Artifact], chain: list[str]) -> list[tuple[str, str]]:
    """Each with the build argument that names its image. ``chain`` are the services that lead to this one."""
    services, required = {repository(item.image): name for name, item in artifacts.items()}, []
    for item in artifact.data.get("requires", ()):
        where = f"{artifact.module.file}: {artifact.data['image']} requires {item['image']}"
        base = services.get(repository(item["image"])) or fail(f"{where}: add that to build.artifacts")
        if base in chain:
            fail(f"{where}, which makes a cycle: remove one of the requirements")
        # This call only looks for a cycle. Each build gets arguments just for its direct requirements.
        _required_services(artifacts[base], artifacts, [*chain, base])
        required.append((base, item.get("alias") or item["image"]))
    return required
