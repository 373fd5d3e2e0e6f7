"""Lists a plan's builds, objects, watched paths and ports for ``--dry-run``."""

from collections.abc import Iterator, Sequence
from os.path import lexists, relpath
from pathlib import Path
from typing import Any, NamedTuple

from knarr.containers.host_paths import find_forbidden
from knarr.containers.image_names import base_name
from knarr.control.api.cluster import default_objects
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.plan.exposure import default_forwards, exposed_objects
from knarr.ctl.dev.plan.needs import HOST_PATH, DataNeed, Found, Need, PathNeed, describe, find_needs, join_omissions
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.discovery.dockerfiles import repository
from knarr.ctl.dev.project.documents import Key, containers_in, key_of
from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.build_order import bases_of, in_build_order
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.builder import with_bases
from knarr.ctl.projects.watch.reach import dependents_of
from knarr.ctl.projects.watch.rules import Rule, rules_of

Step = dict[str, Any]
"""One entry in the output of ``--dry-run -o json``."""


def shorten(location: str) -> str:
    """Make an absolute path relative to the working directory. Return other strings unchanged."""
    return relpath(location) if location.startswith("/") else location


def list_builds(application: Application, image_flags: Sequence[str]) -> Iterator[Step]:
    """Yield a description of each image build, in build order.

    The values of build arguments are omitted, because they may be secrets.
    """
    project = application.project
    services = project.services | project.inactive
    built = [name for name in project.services if "build" in services[name]]
    for name in in_build_order(project, with_bases(project, built)):
        build = services[name]["build"]
        dockerfile = _describe_dockerfile(name, services[name])
        bases = set(bases_of(project, name).values())
        reason = application.build_reasons.get(name) or _compose_reason(project.image_of(name), image_flags)
        yield {
            "service": name,
            "image": project.image_of(name),
            "context": shorten(build["context"]),
            "dockerfile": dockerfile,
            "program": build.get("program", ""),
            "target": build.get("target", ""),
            "args": sorted(build.get("args", {})),
            "requires": sorted(bases),
            "reason": reason,
        }


def _compose_reason(image: str, image_flags: Sequence[str]) -> str:
    for flag in image_flags:
        if repository(flag.partition("=")[0]) in (repository(image), base_name(image)):
            return f"--image {flag} selects it"
    return "its Compose service has a build section"


def _describe_dockerfile(name: str, service: Service) -> str:
    """Return a service's Dockerfile path, or an empty string for a custom builder. Warn if the file is missing."""
    build = service["build"]
    if "program" in build:
        return ""
    if "dockerfile_inline" in build:
        return "dockerfile_inline"
    context = Path(build["context"])
    dockerfile = build.get("dockerfile", "Dockerfile")
    if not context.is_absolute():
        return dockerfile
    path = relpath(find_dockerfile(context, str(context / dockerfile)))
    if not Path(path).is_file():
        warn(f"the build of {name} needs {path}, which does not exist")
    return path


def list_needs(plan: Plan) -> Iterator[Step]:
    """Yield the dependencies that would be missing if the plan were deployed to a new local cluster."""
    namespaces = ("default", "kube-system", "kube-public", "kube-node-lease")
    keys = [Key("Namespace", "", name) for name in namespaces]
    keys.append(Key("IngressClass", "", default_objects.ingress_class().metadata.name))
    keys.append(Key("StorageClass", "", default_objects.storage_class().metadata.name))
    needs = find_needs(plan, dict.fromkeys(keys, Found()))
    for need in join_omissions(needs):
        if need.key.kind != HOST_PATH or is_path_missing(need):
            data_keys = need.data_keys if isinstance(need, DataNeed) else ()
            yield {**need.key._asdict(), "keys": list(data_keys), "message": describe(need)}


def is_path_missing(need: Need) -> bool:
    """Return whether the host lacks a volume's path, and the cluster will not use a substitute for it."""
    path = Path(need.key.name)
    is_created = isinstance(need, PathNeed) and need.is_created
    return not (lexists(path) or (is_created and rootless_user() and find_forbidden(path)))


def list_objects(application: Application) -> Iterator[Step]:
    """Yield each Kubernetes object or Compose container to deploy, with the images that it uses."""
    project = application.project
    if application.is_compose:
        for name in project.services:
            images = [project.image_of(name)]
            yield {"kind": "Container", "namespace": "", "name": name, "images": images}
    for document in application.documents:
        images = list(dict.fromkeys(_images_of(application, document)))
        yield {**key_of(document)._asdict(), "images": images}


def _images_of(application: Application, document: Document) -> Iterator[str]:
    """Yield an object's container images, followed by the locally built images that its other fields refer to."""
    project = application.project
    for container in containers_in(document):
        if container.get("image"):
            service = application.service_of(container)
            yield project.image_of(service) if service else container["image"]
    key = key_of(document)
    referenced = application.references.get((key.kind, key.name), ())
    for service in sorted(referenced):
        yield project.image_of(service)


def list_watches(application: Application) -> Iterator[Step]:
    """Yield each watched path with the action that a change triggers."""
    for rule in rules_of(application.project, warn):
        for watch in _watches_of(application, rule):
            reason = watch.reason
            if watch.action.startswith("sync") and (dependents := dependents_of(application.project, rule.service)):
                reason += f"; a rebuild if {', '.join(sorted(dependents))}, which is built on it, needs the file"
            yield {
                "service": rule.service,
                "path": relpath(watch.path),
                "action": watch.action,
                "target": watch.target,
                "reason": reason,
            }


class _Watch(NamedTuple):
    """A watched path and its action. For a sync, ``target`` is the destination in the container, if known."""

    path: Path
    action: str
    reason: str
    target: str = ""


def _watches_of(application: Application, rule: Rule) -> Iterator[_Watch]:
    artifacts = application.pipeline.artifacts if application.pipeline else {}
    artifact = artifacts.get(rule.service)
    service = application.project.services[rule.service]
    declared = service.get("develop", {}).get("watch", ())
    if artifact is not None and artifact.builder:
        yield _Watch(rule.path, "rebuild", f"the sources for {artifact.builder}")
    elif any(Path(item["path"]).resolve() == rule.path for item in declared):
        yield _Watch(rule.path, rule.action, "develop.watch", rule.target)
    elif artifact is not None and rule.context:
        sync = artifact.data.get("sync", {})
        for item in sync.get("manual", ()):
            yield _Watch(rule.path / item["src"], "sync", "sync.manual", item["dest"])
        for pattern in sync.get("infer", ()):
            yield _Watch(rule.path / pattern, "sync", "sync.infer")
        yield _Watch(rule.path, "rebuild", "the Dockerfile, and the files that it uses")
    elif rule.is_installed:
        yield _Watch(rule.path, "rebuild", "it is mounted, but a RUN step can read it")
    elif rule.path.is_dir() and rule.path not in rule.mounted:
        yield _Watch(rule.path, "rebuild", "the build context")
    elif rule.path.is_file() and artifact is None:
        yield _Watch(rule.path, "rebuild", "it defines the build")


def list_forwards(application: Application) -> Iterator[Step]:
    """Yield the ports that will be reachable from the host.

    ``localPort`` is empty if the host port is not known until deployment.
    """
    if application.pipeline:
        for forward in application.pipeline.forwards:
            yield _forward(forward.resource, forward.port, forward.local_port, "portForward")
    if application.is_compose:
        reason = "published in the Compose file"
        for name, service in application.project.services.items():
            for published in service.get("ports", ()):
                yield _forward(name, published["target"], published.get("published"), reason)
        return
    for forward in default_forwards(application):
        yield _forward(forward.resource, forward.port, "", "it has no Service")
    for document in exposed_objects(application.documents):
        spec = document.get("spec") or {}
        kind = spec.get("type", document["kind"])
        reason = f"{kind}, whose URL is printed when it is ready"
        for port in spec.get("ports") or [{}]:
            yield _forward(key_of(document), port.get("port", ""), port.get("nodePort"), reason)


def _forward(resource: object, port: object, local_port: object, reason: str) -> Step:
    return {"resource": str(resource), "port": str(port), "localPort": str(local_port or ""), "reason": reason}
