"""Finds combinations of keys that work with ctl, but that Docker Compose rejects.

They cause warnings, so that users notice them before sharing the file. Errors are raised by ``project.check``.

This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Iterator

from knarr.ctl.projects.compose.scalars import REFUSED_BY_COMPOSE
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.compose.short_syntax import clean_path

_DEPLOY_KEYS = {
    "cpus": ("limits", "cpus"),
    "mem_limit": ("limits", "memory"),
    "pids_limit": ("limits", "pids"),
    "mem_reservation": ("reservations", "memory"),
}
"""Maps service keys to their equivalents under ``deploy.resources``."""


def portability_warnings(model: Data) -> Iterator[str]:
    """Yield a warning for each setting that Docker Compose would reject. Call this before defaults are applied."""
    for section in ("services", "networks", "volumes", "secrets", "configs"):
        for name, item in model.get(section, {}).items():
            if section == "services":
                remedies = [*_check_service(item, model), *_check_resources(item), *_check_build(item)]
            else:
                remedies = [*_check_top_level(section, item)]
            yield from (f"{section}.{name}: {REFUSED_BY_COMPOSE}: {remedy}" for remedy in remedies)


def _check_service(service: Data, model: Data) -> Iterator[str]:
    for name, dependency in service.get("depends_on", {}).items():
        if "condition" not in dependency:
            yield f"add a condition to depends_on.{name}"
        if name not in model["services"] and not dependency.get("required", True):
            yield f"remove the undefined service {name} from depends_on"
    if "scale" in service and service.get("deploy", {}).get("replicas", service["scale"]) != service["scale"]:
        yield "set either scale or deploy.replicas"
    for rule in service.get("develop", {}).get("watch", ()):
        if not rule.get("path") or rule.get("action") not in (
            "rebuild",
            "restart",
            "sync",
            "sync+restart",
            "sync+exec",
        ):
            yield "give each rule of develop.watch a path, and an action such as sync or rebuild"
        elif rule["action"].startswith("sync") and not rule.get("target"):
            yield "give each sync rule of develop.watch a target"
    targets = [text.partition(":")[0] for text in service.get("tmpfs", ())]
    targets += [clean_path(mount["target"]) for mount in service.get("volumes", ())]
    for target, mounts in Counter(targets).items():
        if mounts > 1:
            yield f"mount {target} only once in volumes and tmpfs"


def _check_resources(service: Data) -> Iterator[str]:
    resources = service.get("deploy", {}).get("resources", {})
    for key, (group, name) in _DEPLOY_KEYS.items():
        if float(service.get(key, 0)) and group in resources and resources[group].get(name) != service[key]:
            yield f"move {key} to deploy.resources.{group}.{name}"
    for group, name in (("limits", "devices"), ("limits", "generic_resources"), ("reservations", "pids")):
        if name in resources.get(group, ()):
            yield f"remove deploy.resources.{group}.{name}"
    reserved = resources.get("reservations", {}).get("devices", ())
    if any("capabilities" not in request for request in reserved):
        yield "add capabilities, such as [gpu], to each reserved device"
    if any("count" in request and "device_ids" in request for request in (*reserved, *service.get("gpus", ()))):
        yield "request devices either by count or by device_ids"


def _check_build(service: Data) -> Iterator[str]:
    build = service.get("build", {})
    if build.get("dockerfile") and build.get("dockerfile_inline"):
        yield "set either build.dockerfile or build.dockerfile_inline"
    if build.get("platforms") and service.get("platform") and service["platform"] not in build["platforms"]:
        yield f"add the service's platform {service['platform']} to build.platforms"


def _check_top_level(section: str, resource: Data) -> Iterator[str]:
    external = resource.get("external")
    if section == "volumes" and external and (keys := resource.keys() & {"driver", "driver_opts", "labels"}):
        yield f"remove {' and '.join(sorted(keys))} from the external volume"
    if len(sources := resource.keys() & {"file", "environment", "content"}) > 1:
        yield f"keep only one of {' and '.join(sorted(sources))}"
