"""``ctl dev --dry-run``: what would be built, deployed, watched and forwarded. Needs no cluster, and runs no hook."""

import io
import json
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr
from os.path import relpath
from pathlib import Path

from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kinds import KINDS, KNOWN
from knarr.control.api.serialization.documents import Document
from knarr.control.client.http.discovery import synthesize_definitions
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release
from knarr.ctl.dev.plan.placement import ENGINE, PLACES, PODS, Placement, choose_placement
from knarr.ctl.dev.project.application import Application, assign_namespaces, load_application, load_compose_project
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import containers_of, key_of, template_of
from knarr.ctl.dev.project.selection import select_services
from knarr.ctl.dev.project.startup import settle_files
from knarr.ctl.dev.targets.pods.report import exposed_objects
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.sanitize import printable
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.build_order import bases_of, in_build_order
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.builder import with_bases
from knarr.ctl.projects.watch.rules import ALL_FILES, rules_of
from knarr.protos.knarr.cluster_pb2 import Resource

_VERSIONS = [
    f"v{major}{stage}" for major in "123" for stage in ("", *(s + n for s in ("alpha", "beta") for n in "1234"))
]


def print_plan(selection: Selection, namespace: str, is_explicit: bool, run_on: str, as_json: bool) -> None:
    """Print the plan for the current directory. ``is_explicit``: the namespace is from ``-n``. Raises CtlError."""
    messages = io.StringIO()
    try:
        with redirect_stderr(messages), _any_custom_kind():
            plan = _make_plan(selection, Release(NO_CLUSTER, namespace), namespace if is_explicit else None, run_on)
    finally:
        sys.stderr.write(messages.getvalue())
    plan["messages"] = messages.getvalue().splitlines()
    cli.echo(json.dumps(plan, indent=2) if as_json else printable("\n".join(_format_plan(plan))))


@contextmanager
def _any_custom_kind() -> Iterator[None]:
    """Assume that the cluster has the CRDs that the application does not define."""
    assumed: list[str] = []

    def assume(name: str) -> None:
        kind, _, group = name.partition(".")
        if "." in group and all(group != known.group for known in KINDS):
            warn(f"{kind} of {group} is not a built-in kind: install its CustomResourceDefinition before you deploy")
            # The lookup names no version, and there is no cluster to ask, so all usual versions are defined.
            types = ({"api_version": f"{group}/{version}", "kind": kind} for version in _VERSIONS)
            resources = (Resource(type=item, plural=f"{kind.lower()}s", namespaced=True) for item in types)
            definitions = (item for resource in resources for item in synthesize_definitions([resource], ()))
            KNOWN.define(name, [item for definition in definitions for item in kinds_of(definition)])
            assumed.append(name)

    previous, KNOWN.ask = KNOWN.ask, assume
    try:
        yield
    finally:
        KNOWN.ask = previous
        for name in assumed:
            KNOWN.define(name, ())


def _make_plan(selection: Selection, release: Release, namespace: str | None, run_on: str) -> Document:
    directory, sources = Path.cwd(), set[Path]()
    selection, choice = settle_files(selection, directory, release)
    project = load_compose_project(selection, directory, sources)
    if not project and run_on == ENGINE:
        fail("--run-on engine needs a Compose project: manifests and charts run on pods")
    placement = choose_placement(project, run_on) if project else Placement(PODS, "it consists of Kubernetes objects")
    if project and project.services and placement.runs_on == ENGINE:
        application = Application(project.choose(selection.services), [], True)
    else:
        application = load_application(selection, directory, sources, release, namespace)
        assign_namespaces(application.documents, release.namespace, namespace)
        application = select_services(application, selection.services)
    pipeline = application.pipeline
    return {
        "files": [_shown(str(name)) for name in (project.files if project else choice.files)],
        "reason": choice.reason,
        "runsOn": placement.runs_on,
        "runsOnReason": placement.reason,
        "profiles": [name for name, is_active in pipeline.config.profiles.items() if is_active]
        if pipeline
        else [*selection.profiles],
        "build": [*_builds(application)],
        "releases": [
            {"name": r.name, "chart": _shown(r.chart), "namespace": r.namespace} for r in application.releases
        ],
        "deploy": [*_objects(application)],
        "watch": [*_watches(application)],
        "reload": sorted({relpath(path) for path in sources if path.exists()} | _watched_trees(sources)),
        "forward": [*_forwards(application)],
        "hooks": [
            {"phase": hook.phase, "service": hook.service, "command": hook.command, "onHost": bool(hook.directory)}
            for hook in (pipeline.hooks if pipeline else ())
        ],
        "notes": [*dict.fromkeys(pipeline.config.findings.notes)] if pipeline else _differences(placement),
    }


def _differences(placement: Placement) -> list[str]:
    """On pods, they are warnings already."""
    return [f"on pods, {text}" for text in placement.differences if placement.runs_on == ENGINE]


def _watched_trees(sources: set[Path]) -> set[str]:
    return {relpath(path.parent) for path in sources if path.name == ALL_FILES and path.parent.exists()}


def _shown(location: str) -> str:
    return relpath(location) if location.startswith("/") else location


def _builds(application: Application) -> Iterator[Document]:
    """Only the names of build arguments are listed, because their values may be secrets."""
    project = application.project
    services = project.services | project.inactive
    for name in in_build_order(project, with_bases(project, [n for n in project.services if "build" in services[n]])):
        build = services[name]["build"]
        context, dockerfile = Path(build["context"]), build.get("dockerfile", "Dockerfile")
        if "dockerfile_inline" in build:
            dockerfile = "dockerfile_inline"
        elif context.is_absolute():
            dockerfile = relpath(find_dockerfile(context, str(context / dockerfile)))
            if not Path(dockerfile).is_file():
                warn(f"the build of {name} needs {dockerfile}, which does not exist")
        yield {
            "service": name,
            "image": project.image_of(name),
            "context": _shown(build["context"]),
            "dockerfile": dockerfile,
            "target": build.get("target", ""),
            "args": sorted(build.get("args", {})),
            "requires": sorted({*bases_of(project, name).values()}),
            "reason": application.build_reasons.get(name, "its Compose service has a build section"),
        }


def _objects(application: Application) -> Iterator[Document]:
    project = application.project
    for name in project.services if application.is_converted and not application.documents else ():
        yield {"kind": "Container", "namespace": "", "name": name, "images": [project.image_of(name)]}
    for document in application.documents:
        template = template_of(document)
        containers = [item for item in containers_of(template) if {"name", "image"} <= {*item}] if template else []
        images = (project.image_of(own) if (own := application.service_of(c)) else c["image"] for c in containers)
        yield {**key_of(document)._asdict(), "images": [*dict.fromkeys(images)]}


def _watches(application: Application) -> Iterator[Document]:
    def watch(service: str, path: Path, action: str, target: str, reason: str) -> Document:
        return {"service": service, "path": relpath(path), "action": action, "target": target, "reason": reason}

    artifacts = application.pipeline.artifacts if application.pipeline else {}
    for rule in rules_of(application.project, warn):
        declared = application.project.services[rule.service].get("develop", {}).get("watch", ())
        if any(Path(item["path"]).resolve() == rule.path for item in declared):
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


def _forwards(application: Application) -> Iterator[Document]:
    """``localPort`` is empty if it is chosen later."""

    def forward(resource: object, port: object, local: object, reason: str) -> Document:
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


def _format_plan(plan: Document) -> Iterator[str]:
    yield f"The application is {', '.join(plan['files'])}, because {plan['reason']}."
    yield f"It would run {PLACES[plan['runsOn']]}, because {plan['runsOnReason']}."
    if plan["profiles"]:
        yield f"Active profiles: {', '.join(plan['profiles'])}"
    sections = {
        "Build": _lines(
            plan["build"],
            "{image} from {dockerfile} in {context}|, target {target}|, arguments {args}"
            "|, after {requires}| ({reason})",
        ),
        "Deploy": _lines(plan["releases"], "Helm release {name}| of {chart}")
        + _lines(plan["deploy"], "{kind} {name}| in {namespace}|: {images}"),
        "Watch": _lines(plan["watch"], "{path}: {action} {service}| to {target}| ({reason})")
        + [f"{path}: reload" for path in plan["reload"]],
        "Forward": _lines(plan["forward"], "local port {localPort} to |port {port} of |{resource} ({reason})"),
        "Hooks": _lines(
            [hook | {"command": shlex.join(hook["command"])} for hook in plan["hooks"]],
            "{phase}| of {service}|: {command}",
        ),
        "Notes": plan["notes"],
    }
    for title, lines in sections.items():
        if lines or title not in ("Hooks", "Notes"):
            yield f"\n{title}:"
            yield from (f"  {line}" for line in lines or ["nothing"])


def _lines(items: list[Document], template: str) -> list[str]:
    """A line for each item. ``|`` separates the parts of the template, and a part with an empty field is omitted."""
    lines = []
    for item in items:
        fields = {key: ", ".join(value) if isinstance(value, list) else value for key, value in item.items()}
        empty = [f"{{{key}}}" for key, value in fields.items() if not value]
        parts = (part for part in template.split("|") if not any(name in part for name in empty))
        lines.append("".join(parts).format_map(fields))
    return lines
