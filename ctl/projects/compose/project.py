"""Represents a Compose project, and implements its defaults, validation and service selection."""

import os
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import cast

from knarr.ctl.client.images.docker_config import PLATFORM
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.merge import merge
from knarr.ctl.projects.compose.model import (
    FileKind,
    FileResource,
    FileUse,
    Model,
    PreStartHook,
    Resource,
    ResourceKind,
    Service,
)
from knarr.ctl.projects.compose.schema import CONTAINER, Data
from knarr.ctl.projects.compose.short_syntax import clean_path
from knarr.storage.user_files import BYTES_MAX, read_repeatably

FILE_KINDS: tuple[FileKind, ...] = ("secrets", "configs")
RESOURCES: tuple[ResourceKind, ...] = ("networks", "volumes", *FILE_KINDS)


def is_true(variables: Mapping[str, str], name: str) -> bool:
    """Whether a variable such as COMPOSE_IGNORE_ORPHANS is set to true."""
    return variables.get(name, "").lower() in ("1", "t", "true", "y")


@dataclass(frozen=True)
class Project:
    """A loaded Compose project, with its services split into selected and inactive services."""

    name: str
    directory: Path
    files: list[Path]
    variables: Mapping[str, str]
    """The variables available for interpolation, from the environment and the env files."""
    model: Model
    inactive: dict[str, Service]
    """The services that are defined but not selected. Their containers are not treated as orphans."""

    @property
    def services(self) -> dict[str, Service]:
        """The selected services."""
        return dict(self.model["services"])

    @property
    def separator(self) -> str:
        """The character that joins the parts of a generated container or image name."""
        return "_" if is_true(self.variables, "COMPOSE_COMPATIBILITY") else "-"

    def image_of(self, name: str) -> str:
        """The name of the image that a service runs."""
        return str((self.services | self.inactive)[name].get("image") or f"{self.name}{self.separator}{name}".lower())

    def pre_start_of(self, name: str) -> list[PreStartHook]:
        """Return a service's ``pre_start`` hooks, completed with the settings that they inherit from it.

        The service's volumes are left out, because a hook must share even the anonymous ones with the container.
        """
        service: Data = {**self.services[name], "image": self.image_of(name)}
        hooks = []
        for hook in service.get("pre_start", ()):
            inherited = CONTAINER.keys() - {"volumes", "volumes_from"}
            if hook.get("image", service["image"]) != service["image"]:
                inherited -= {"command", "entrypoint", "user"}  # they need the programs and users of that image
            if "network_mode" in hook:
                inherited.remove("networks")
            if "networks" in hook:
                inherited.remove("network_mode")
            base = {key: value for key, value in service.items() if key in inherited}
            hooks.append(cast(PreStartHook, merge(base, hook, at=("services", name))))
        return hooks

    def image_users(self) -> Iterator[tuple[str, Service]]:
        """Yield (name, settings) for each selected service, and for each of its hooks that runs another image."""
        for name, service in self.services.items():
            yield name, service
            yield from ((name, hook) for hook in self.pre_start_of(name) if hook["image"] != self.image_of(name))

    def container_name_of(self, name: str, number: int = 1) -> str:
        """Return the name that Compose gives to one of the containers of the service ``name``."""
        return self.services[name].get("container_name") or self.separator.join((self.name, name, str(number)))

    def platform_of(self, service: Service) -> str:
        """Return the platform for a service's image, or an empty string for the host's platform."""
        return service.get("platform") or self.variables.get(PLATFORM, "")

    def is_job(self, name: str) -> bool:
        """Return whether another service waits for the named service to complete successfully."""
        dependencies = (service.get("depends_on", {}).get(name) for service in self.services.values())
        return any(use and use["condition"] == "service_completed_successfully" for use in dependencies)

    def is_task(self, name: str) -> bool:
        """Return whether a service is expected to run to completion instead of running indefinitely."""
        return self.is_job(name) or is_declared_one_shot(self.services[name])

    def restarted_with(self, names: Collection[str]) -> list[str]:
        """The services that depend on one of ``names`` with ``restart: true``."""
        dependencies = {name: service.get("depends_on", {}) for name, service in self.services.items()}
        return [name for name, uses in dependencies.items() if any(uses[n].get("restart") for n in {*names} & {*uses})]

    def references(self, name: str) -> list[tuple[ResourceKind, str]]:
        """Return (section, name) for each network, volume, secret and config that a service uses."""
        service = self.services[name]
        return [pair for item in (service, *service.get("pre_start", ())) for pair in _references_of(item)]

    def used(self, kind: ResourceKind) -> dict[str, Resource]:
        """Return the networks, volumes, secrets or configs (depending on ``kind``) that the selected services use."""
        references = {reference for name in self.services for reference in self.references(name)}
        return {key: resource for key, resource in self.model[kind].items() if (kind, key) in references}

    def files_of(self, service: Service) -> Iterator[tuple[str, FileUse, FileResource]]:
        """Yield (container path, reference, definition) for each of a service's secrets and configs."""
        for kind, directory in zip(FILE_KINDS, ("/run/secrets", "/"), strict=True):
            for use in service.get(kind, ()):
                yield str(Path(directory, use.get("target", use["source"]))), use, self.model[kind][use["source"]]

    def content_of(self, resource: FileResource, size_max: int = BYTES_MAX) -> bytes:
        """The content of a secret or config. Raises CtlError, and OSError for a file that is missing or too large."""
        if "file" in resource:
            return read_repeatably(resource["file"], size_max)
        if "content" not in resource and resource.get("environment") not in self.variables:
            fail(f"{resource['name']} needs the variable {resource.get('environment')}: set it, or add it to .env")
        return os.fsencode(resource["content"] if "content" in resource else self.variables[resource["environment"]])

    def choose(self, names: Collection[str], with_dependencies: bool = True) -> Project:
        """Return a copy of the project with only ``names`` and, optionally, their dependencies selected.

        If ``names`` is empty, all active services are selected. Raises CtlError.
        """
        all_services = self.services | self.inactive
        for name in names:
            if name not in all_services:
                fail(f"no such service: {name}; the project has {', '.join(sorted(all_services))}")
        profiles = {profile for name in names for profile in all_services[name].get("profiles", ())}
        active = {
            *self.services,
            *(name for name, service in all_services.items() if profiles & {*service.get("profiles", ())}),
        }
        selected = list(names or self.services)
        if with_dependencies:
            for name in selected:  # the list grows during the loop
                for other, dependency in all_services[name].get("depends_on", {}).items():
                    if other not in active and dependency["required"]:
                        remedy = ": activate its profile with --profile" if other in all_services else ""
                        fail(f'service "{name}" depends on undefined service "{other}"{remedy}')
                    if other in active and other not in selected:
                        selected.append(other)
        return self.with_services({name: service for name, service in all_services.items() if name in selected})

    def with_services(self, services: dict[str, Service]) -> Project:
        """Return a copy of the project in which only ``services`` are active. All other services become inactive."""
        inactive = {name: service for name, service in (self.services | self.inactive).items() if name not in services}
        return replace(self, model={**self.model, "services": services}, inactive=inactive)


def _references_of(service: Service) -> list[tuple[ResourceKind, str]]:
    volumes = [mount.get("source") for mount in service.get("volumes", ()) if mount["type"] == "volume"]
    build_secrets = service["build"].get("secrets", []) if "build" in service else []
    keys: dict[ResourceKind, list[str]] = {
        "networks": sorted(service.get("networks", ())),
        "volumes": [key for key in volumes if key],
        "secrets": [use.get("source", "") for use in (*build_secrets, *service.get("secrets", ()))],
        "configs": [use.get("source", "") for use in service.get("configs", ())],
    }
    return [(kind, key) for kind in RESOURCES for key in keys[kind]]


def replicas_of(service: Service) -> int:
    """How many containers a service has."""
    return int(service.get("scale", service.get("deploy", {}).get("replicas", 1)))


def restart_policy_of(service: Service) -> tuple[str, int]:
    """Return a service's Docker restart policy and maximum retry count. The policy is "" if none is set."""
    if restart := service.get("deploy", {}).get("restart_policy"):
        condition = restart.get("condition", "any")
        policy = {"any": "always", "none": "no"}.get(condition, condition)
        return policy, restart.get("max_attempts", 0) if policy == "on-failure" else 0
    policy, _, retries = service.get("restart", "").partition(":")
    return policy, int(retries or 0)


def may_be_one_shot(service: Service) -> bool:
    """Return whether a service could be a one-time task.

    Such a service has one replica, no ports or health check, and is not restarted after a successful exit.
    """
    health = service.get("healthcheck", {})
    has_check = (health.get("test") or ["NONE"])[0] != "NONE" and not health.get("disable")
    is_server = service.get("ports") or service.get("expose") or has_check
    return not is_server and replicas_of(service) == 1 and restart_policy_of(service)[0] in ("", "no", "on-failure")


def is_declared_one_shot(service: Service) -> bool:
    """Return whether a service looks like a one-time task and explicitly disables restarts.

    A missing restart policy is not enough, because most servers have none either.
    """
    return may_be_one_shot(service) and restart_policy_of(service)[0] == "no"


def apply_defaults(model: Data, name: str, normalizes: bool = True) -> Model:
    """Fill in default values in the merged Compose model of the project ``name``, and check it. Raises CtlError.

    Unless ``normalizes`` is true, this omits the values that ``docker compose config --no-normalize`` omits.
    """
    for kind in ("services", *RESOURCES):
        for key in model.setdefault(kind, {}):
            if not re.fullmatch(r"[a-zA-Z0-9._-]+", key):
                fail(f"{kind}.{key}: a name may contain only letters, digits, '.', '_' and '-'")
    for service in model["services"].values():
        if normalizes:
            _normalize_service(service)
            if any("default" in item.get("networks", ()) for item in (service, *service.get("pre_start", ()))):
                model["networks"].setdefault("default", {})
        _complete_service(service)
    for kind in RESOURCES:
        for key, resource in model[kind].items():
            if normalizes:
                resource.setdefault("name", key if resource.get("external") else f"{name}_{key}")
            if kind in ("secrets", "configs") and not resource.keys() & {"file", "environment", "content", "external"}:
                fail(f"{kind}.{key} has no source: specify a file or an environment variable")
    try:
        TopologicalSorter({key: service.get("depends_on", ()) for key, service in model["services"].items()}).prepare()
    except CycleError as err:
        fail(f"dependency cycle detected: {' -> '.join(reversed(err.args[1]))}")
    return cast(Model, model)


def _complete_service(service: Data) -> None:
    for secret in service.get("secrets", ()):
        secret.setdefault("target", f"/run/secrets/{secret.get('source')}")
    if dependencies := service.get("depends_on"):
        defaults = {"condition": "service_started", "required": True}
        service["depends_on"] = {name: defaults | dependency for name, dependency in dependencies.items()}


def _normalize_service(service: Data) -> None:
    if not any(map(service.get, ("network_mode", "networks", "provider"))):
        service["networks"] = {"default": {}}
    if "build" in service and "dockerfile_inline" not in service["build"]:
        service["build"].setdefault("dockerfile", "Dockerfile")
    for mount in service.get("volumes", ()):
        mount["target"] = clean_path(mount["target"])
    implied: Data = {link.partition(":")[0]: {"restart": True} for link in service.get("links", ())}
    for key in ("network_mode", "ipc", "pid", "uts", "cgroup"):
        if service.get(key, "").startswith("service:"):
            implied[service[key].removeprefix("service:")] = {"restart": True}
    for source in service.get("volumes_from", ()):
        if not source.startswith("container:"):
            implied.setdefault(source.partition(":")[0], {})
    if dependencies := implied | service.get("depends_on", {}):
        service["depends_on"] = dependencies


def check(project: Project) -> None:
    """Raise CtlError if a selected service has conflicting settings or refers to an undefined resource."""
    for name, service in project.services.items():
        if not any(map(service.get, ("image", "build", "provider"))):
            fail(f'service "{name}" has neither an image nor a build context specified')
        if service.get("network_mode") and service.get("networks"):
            fail(f'service "{name}" has both network_mode and networks: keep one of them')
        if service.get("container_name") and replicas_of(service) > 1:
            fail(f'service "{name}" cannot have several containers with one container_name: remove the name')
        if service.get("healthcheck", {}).get("test", [])[:1] not in ([], ["CMD"], ["CMD-SHELL"], ["NONE"]):
            fail(f'service "{name}": healthcheck.test must start with "CMD", "CMD-SHELL" or "NONE"')
        for port in service.get("ports", ()):
            if "target" not in port or not re.fullmatch(r"(\d+(-\d+)?)?", port.get("published", "")):
                fail(f'service "{name}": a port needs a target, and "published" must be a number or a range')
        if any("command" not in hook for hook in (*service.get("post_start", ()), *service.get("pre_stop", ()))):
            fail(f'service "{name}": each hook of post_start and pre_stop needs a command')
        for source in service["build"].get("additional_contexts", {}).values() if "build" in service else ():
            base = source.removeprefix("service:")
            if base != source and "build" not in (project.services | project.inactive).get(base, {}):
                fail(f'service "{name}" is built on "{base}", which must be another service with a build section')
        for kind, key in project.references(name):
            if key not in project.model[kind]:
                fail(f'service "{name}" refers to undefined {kind[:-1]} {key}: add it to the top-level {kind}')


def check_container_names(project: Project) -> None:
    """Raise CtlError if two of the selected services have the same ``container_name``."""
    owners: dict[str, str] = {}
    for name, service in project.services.items():
        if (container := service.get("container_name")) and owners.setdefault(container, name) != name:
            fail(f'the services "{owners[container]}" and "{name}" have the container_name {container}: rename one')
