"""Extracts the hooks, builder commands and port forwards from a Skaffold configuration."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.skaffold.artifacts import Artifact, image_variables, required_images
from knarr.ctl.dev.project.skaffold.config import Config, Module
from knarr.ctl.dev.project.skaffold.programs import Command, jib_command, ko_command
from knarr.ctl.lib.errors import fail
from knarr.formats.units import saturated_int

FORWARDED_KINDS = (
    "service",
    "pod",
    "deployment",
    "statefulset",
    "daemonset",
    "replicaset",
    "replicationcontroller",
    "job",
)


class Hook(NamedTuple):
    """A Skaffold lifecycle hook, which runs a command in a phase such as "before build".

    ``service`` is set only for hooks that belong to an artifact.
    """

    phase: str
    service: str
    command: tuple[str, ...]
    directory: Path | None
    """The working directory on the host, or None if the hook runs in containers."""
    pod_pattern: str = "*"
    container_pattern: str = "*"
    module: int = 0
    """The index of the Skaffold module that defines the hook."""


class Forward(NamedTuple):
    """A ``portForward`` entry in skaffold.yaml. A ``local_port`` of 0 means any free port."""

    resource: str
    namespace: str
    port: int | str
    address: str
    local_port: int
    is_private: bool = False
    """Whether the port refuses connections from the host's other users.

    This is true for the port forwards that ``ctl dev`` adds automatically.
    """


@dataclass(frozen=True)
class Pipeline:
    """A Skaffold configuration with its artifacts (keyed by service name), hooks and port forwards."""

    config: Config
    artifacts: dict[str, Artifact]
    hooks: list[Hook]
    forwards: list[Forward]

    def hooks_of(self, phase: str, service: str = "") -> list[Hook]:
        """The hooks of one phase, in order."""
        return [hook for hook in self.hooks if (hook.phase, hook.service) == (phase, service)]


def pipeline_of(config: Config, artifacts: dict[str, Artifact]) -> Pipeline:
    """Collect the hooks and port forwards. Raises CtlError."""
    hooks: list[Hook] = []
    for module in config.modules:
        hooks += _hooks(module.section("manifests"), "render", "", module, config)
        hooks += _hooks(module.section("build"), "build", "", module, config)
        for deployer in module.section("deploy").values():
            hooks += _hooks(deployer, "deploy", "", module, config)
    for name, artifact in artifacts.items():
        hooks += _hooks(artifact.data, "build", name, artifact.module, config)
        hooks += _hooks(artifact.data.get("sync", {}), "sync", name, artifact.module, config)
    forwards: list[Forward] = []
    for module in config.modules:
        forwards += [_forward(item, module, config) for item in module.data.get("portForward", ())]
    return Pipeline(config, artifacts, hooks, list(dict.fromkeys(forwards)))


def command_of(pipeline: Pipeline, name: str, image: str, archive: Path) -> Command:
    """The command that builds a Jib or ko artifact as ``image`` in ``archive``. Raises CtlError."""
    artifact = pipeline.artifacts[name]
    context = artifact.source.context
    if artifact.builder == "ko":
        settings = _expand_ko_settings(artifact, pipeline.config)
        return ko_command(artifact.data["image"], settings, context, image, archive)
    bases = required_images(name, pipeline.artifacts)
    return jib_command(artifact.data, context, image, archive, bases)


def _expand_ko_settings(artifact: Artifact, config: Config) -> Document:
    def expand(template: str | None) -> str:
        text = (template or "").replace("{{.Env.", "{{.")
        return config.expand(text, image_variables(artifact))

    settings = dict(artifact.data["ko"])
    for key in ("env", "flags", "ldflags"):
        settings[key] = [expand(template) for template in settings.get(key, ())]
    settings["labels"] = {key: expand(value) for key, value in settings.get("labels", {}).items()}
    return settings


def _hooks(section: Document, step: str, service: str, module: Module, config: Config) -> Iterator[Hook]:
    for time, items in section.get("hooks", {}).items():
        for item in filter(None, items):
            hook = item.get("host") or item.get("container") or item
            systems = hook.get("os") or ["linux"]
            if "linux" not in systems:
                continue
            yield Hook(
                phase=f"{time} {step}",
                service=service,
                command=tuple(hook["command"]),
                directory=None if "container" in item else _hook_directory(hook, module),
                pod_pattern=hook.get("podName") or "*",
                container_pattern=hook.get("containerName") or "*",
                module=config.modules.index(module),
            )


def _hook_directory(hook: Document, module: Module) -> Path:
    """Return a host hook's working directory. The default is the current directory, even in a required module."""
    return module.directory / hook["dir"] if hook.get("dir") else Path()


def _forward(item: Document, module: Module, config: Config) -> Forward:
    kind = item["resourceType"].lower()
    name = config.expand(item["resourceName"])
    where = f"{module.file}: the port forward to {name}"
    if kind not in FORWARDED_KINDS:
        fail(f"{where} has the resourceType {kind}: use one of {', '.join(FORWARDED_KINDS)}")
    port = saturated_int(item["port"]) if item["port"].isdecimal() else item["port"]
    port_number = port if isinstance(port, int) else 0
    local_text = item.get("localPort", "0")
    if not local_text.isdecimal() or port == 0 or max(saturated_int(local_text), port_number) > 65535:
        fail(f"{where} needs ports between 1 and 65535")
    local_port = int(local_text)
    # A port below 1024 is not the default for the local one, since listening on it may need root.
    if not local_port and port_number >= 1024:
        local_port = port_number
    address = item.get("address", "").replace("localhost", "") or "127.0.0.1"
    namespace = config.expand(item.get("namespace", ""))
    return Forward(f"{kind}/{name}", namespace, port, address, local_port)
