"""Lists the steps of a plan, each with its reason, by the same functions that the edit loop uses to take them."""

from collections.abc import Iterator
from os.path import relpath
from pathlib import Path
from typing import Any

from knarr.ctl.dev.plan.exposure import exposed_objects
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import containers_of, key_of, template_of
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.build_order import bases_of, in_build_order
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.builder import with_bases
from knarr.ctl.projects.watch.reach import dependents_of
from knarr.ctl.projects.watch.rules import rules_of

Step = dict[str, Any]
"""One step, with the keys of ``--dry-run -o json``."""


def shorten(location: str) -> str:
    """A path relative to the working directory. A URL stays as it is."""
    return relpath(location) if location.startswith("/") else location


def list_builds(application: Application) -> Iterator[Step]:
    """The builds in order. Only the names of their arguments are listed, because the values may be secrets."""
    project = application.project
    services = project.services | project.inactive
    for name in in_build_order(project, with_bases(project, [n for n in project.services if "build" in services[n]])):
        build = services[name]["build"]
        context, dockerfile = Path(build["context"]), build.get("dockerfile", "Dockerfile")
        if "program" in build:
            dockerfile = ""
        elif "dockerfile_inline" in build:
            dockerfile = "dockerfile_inline"
        elif context.is_absolute():
            dockerfile = relpath(find_dockerfile(context, str(context / dockerfile)))
            if not Path(dockerfile).is_file():
                warn(f"the build of {name} needs {dockerfile}, which does not exist")
        yield {
            "service": name,
            "image": project.image_of(name),
            "context": shorten(build["context"]),
            "dockerfile": dockerfile,
            "program": build.get("program", ""),
            "target": build.get("target", ""),
            "args": sorted(build.get("args", {})),
            "requires": sorted({*bases_of(project, name).values()}),
            "reason": application.build_reasons.get(name, "its Compose service has a build section"),
        }


def list_objects(application: Application) -> Iterator[Step]:
    """The objects to deploy, or the containers on the engine, each with its images."""
    project = application.project
    for name in project.services if application.is_converted and not application.documents else ():
        yield {"kind": "Container", "namespace": "", "name": name, "images": [project.image_of(name)]}
    for document in application.documents:
        template = template_of(document)
        containers = [item for item in containers_of(template) if {"name", "image"} <= {*item}] if template else []
        images = (project.image_of(own) if (own := application.service_of(c)) else c["image"] for c in containers)
        key = key_of(document)
        named = map(project.image_of, sorted(application.references.get((key.kind, key.name), ())))
        yield {**key._asdict(), "images": [*dict.fromkeys((*images, *named))]}


def list_watches(application: Application) -> Iterator[Step]:
    """What a change of each path causes."""

    def watch(service: str, path: Path, action: str, target: str, reason: str) -> Step:
        if action.startswith("sync") and (dependents := dependents_of(application.project, service)):
            reason += f"; a rebuild if {', '.join(sorted(dependents))}, which is built on it, needs the file"
        return {"service": service, "path": relpath(path), "action": action, "target": target, "reason": reason}

    artifacts = application.pipeline.artifacts if application.pipeline else {}
    for rule in rules_of(application.project, warn):
        declared = application.project.services[rule.service].get("develop", {}).get("watch", ())
        if rule.service in artifacts and (builder := artifacts[rule.service].builder):
            yield watch(rule.service, rule.path, "rebuild", "", f"the sources for {builder}")
        elif any(Path(item["path"]).resolve() == rule.path for item in declared):
            yield watch(rule.service, rule.path, rule.action, rule.target, "develop.watch")
        elif rule.service in artifacts and rule.context:
            sync = artifacts[rule.service].data.get("sync", {})
            for item in sync.get("manual", ()):
                yield watch(rule.service, rule.path / item["src"], "sync", item["dest"], "sync.manual")
            for pattern in sync.get("infer", ()):
                yield watch(rule.service, rule.path / pattern, "sync", "", "sync.infer")
            yield watch(rule.service, rule.path, "rebuild", "", "the Dockerfile, and the files that it uses")
        elif rule.path.is_dir() and rule.path not in rule.mounted:
            yield watch(rule.service, rule.path, "rebuild", "", "the build context")
        elif rule.path.is_file() and rule.service not in artifacts:
            yield watch(rule.service, rule.path, "rebuild", "", "it defines the build")


def list_forwards(application: Application) -> Iterator[Step]:
    """The ports that can be reached from this host. ``localPort`` is empty if it is chosen later."""

    def forward(resource: object, port: object, local: object, reason: str) -> Step:
        return {"resource": str(resource), "port": str(port), "localPort": str(local or ""), "reason": reason}

    for item in application.pipeline.forwards if application.pipeline else ():
        yield forward(item.resource, item.port, item.local_port, "portForward")
    if application.is_converted:
        for name, service in application.project.services.items():
            for published in service.get("ports", ()):
                yield forward(name, published["target"], published.get("published"), "published in the Compose file")
        return
    for document in exposed_objects(application.documents):
        spec = document.get("spec") or {}
        for port in spec.get("ports") or [{}]:
            reason = f"{spec.get('type', document['kind'])}, whose URL is printed when it is ready"
            yield forward(key_of(document), port.get("port", ""), port.get("nodePort"), reason)
