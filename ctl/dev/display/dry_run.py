"""Implements ``ctl dev --dry-run``, which prints the plan without using a cluster or running hooks."""

import io
import json
import shlex
from collections.abc import Iterator
from contextlib import redirect_stderr
from os.path import relpath
from pathlib import Path
from typing import Any

from knarr.ctl.client.objects.charts import NO_CLUSTER, Release
from knarr.ctl.dev.plan.placement import ENGINE, choose_place
from knarr.ctl.dev.plan.plan import Request, make_plan
from knarr.ctl.dev.plan.steps import (
    Step,
    list_builds,
    list_forwards,
    list_needs,
    list_objects,
    list_watches,
    shorten,
)
from knarr.ctl.dev.project.application import Application, load_compose_project
from knarr.ctl.dev.project.choice import Selection, describe_files
from knarr.ctl.dev.project.custom_kinds import any_custom_kind
from knarr.ctl.dev.project.startup import settle_files
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.watch.rules import ALL_FILES

# The templates of ``_lines``.
_BUILD = (
    "{image}| from {dockerfile}| with {program}| in {context}|, target {target}|, arguments {args}"
    "|, after {requires}| ({reason})"
)
_RELEASE = "Helm release {name}| of {chart}"
_OBJECT = "{kind} {name}| in {namespace}|: {images}"
_WATCH = "{path}: {action} {service}| to {target}| ({reason})"
_FORWARD = "local port {localPort} to |port {port} of |{resource} ({reason})"
_HOOK = "{phase}| of {service}|: {command}"


def print_plan(selection: Selection, namespace: str, is_explicit: bool, run_on: str, as_json: bool) -> None:
    """Print the plan for the current directory. Raises CtlError.

    ``is_explicit`` says whether the namespace was given with ``-n``.
    """
    release = Release(NO_CLUSTER, namespace)
    required_namespace = namespace if is_explicit else None
    messages = io.StringIO()
    try:
        with redirect_stderr(messages), any_custom_kind():
            plan = _describe_plan(selection, release, required_namespace, run_on)
    finally:
        cli.echo(messages.getvalue(), nl=False, err=True)
    plan["messages"] = messages.getvalue().splitlines()
    if as_json:
        cli.echo(json.dumps(plan, indent=2))
    else:
        cli.inform("\n".join(_format_plan(plan)))


def _describe_plan(selection: Selection, release: Release, namespace: str | None, run_on: str) -> dict[str, Any]:
    directory = Path.cwd()
    sources: set[Path] = set()
    selection, choice = settle_files(selection, directory, release)
    project = load_compose_project(selection, directory, sources)
    runs_on = choose_place(project is not None, run_on)
    request = Request(selection, directory, runs_on, release, namespace)
    plan = make_plan(request, sources)
    application = plan.application
    files = project.files if project else choice.files
    return {
        "files": [shorten(str(name)) for name in files],
        "reason": choice.reason,
        "runsOn": runs_on,
        "runsOnReason": "it is a Compose project" if project else "it consists of Kubernetes objects",
        "profiles": _list_profiles(application, selection),
        "build": list(list_builds(application, selection.images)),
        "releases": [_describe_release(release) for release in application.releases],
        "deploy": list(list_objects(application)),
        "missing": list(list_needs(plan)),
        "watch": list(list_watches(application)),
        "reload": _list_reloads(sources),
        "forward": list(list_forwards(application)),
        "hooks": list(_list_hooks(application)),
        "notes": list(dict.fromkeys(application.pipeline.config.findings.notes)) if application.pipeline else [],
    }


def _list_profiles(application: Application, selection: Selection) -> list[str]:
    if not application.pipeline:
        return list(selection.profiles)
    profiles = application.pipeline.config.profiles
    return [name for name, is_active in profiles.items() if is_active]


def _describe_release(release: Release) -> Step:
    return {"name": release.name, "chart": shorten(release.chart), "namespace": release.namespace}


def _list_hooks(application: Application) -> Iterator[Step]:
    project = application.project
    for name in project.services if application.is_compose else ():
        for container in project.pre_start_of(name):
            command = [*(container.get("entrypoint") or ()), *(container.get("command") or ())]
            yield {"phase": "pre_start", "service": name, "command": command, "onHost": False}
    if not application.pipeline:
        return
    for hook in application.pipeline.hooks:
        yield {
            "phase": hook.phase,
            "service": hook.service,
            "command": hook.command,
            "onHost": bool(hook.directory),
        }


def _list_reloads(sources: set[Path]) -> list[str]:
    """Return the existing files and directories that cause a project reload when they change."""
    paths = set()
    for path in sources:
        if path.exists():
            paths.add(relpath(path))
        if path.name == ALL_FILES and path.parent.exists():
            paths.add(relpath(path.parent))
    return sorted(paths)


def _format_plan(plan: dict[str, Any]) -> Iterator[str]:
    yield f"The application is {describe_files(plan['files'])}, because {plan['reason']}."
    place = "on the Compose engine" if plan["runsOn"] == ENGINE else "on pods"
    yield f"It would run {place}, because {plan['runsOnReason']}."
    if plan["profiles"]:
        yield f"Active profiles: {', '.join(plan['profiles'])}"
    reloads = [f"{path}: reload" for path in plan["reload"]]
    hooks = [hook | {"command": shlex.join(hook["command"])} for hook in plan["hooks"]]
    sections = {
        "Build": _lines(plan["build"], _BUILD),
        "Deploy": _lines(plan["releases"], _RELEASE) + _lines(plan["deploy"], _OBJECT),
        "Missing in a new cluster": [need["message"] for need in plan["missing"]],
        "Watch": _lines(plan["watch"], _WATCH) + reloads,
        "Forward": _lines(plan["forward"], _FORWARD),
        "Hooks": _lines(hooks, _HOOK),
        "Notes": plan["notes"],
    }
    for title, lines in sections.items():
        if not lines and title not in ("Build", "Deploy", "Watch", "Forward"):
            continue
        yield f"\n{title}:"
        for line in lines or ["nothing"]:
            yield "  " + line.replace("\n", "\n    ")


def _lines(items: list[Step], template: str) -> list[str]:
    """Format each item with ``template``.

    The template is split at ``|``, and any part that refers to an empty field is omitted.
    """
    return [_fill_template(template, item) for item in items]


def _fill_template(template: str, item: Step) -> str:
    fields = {key: ", ".join(value) if isinstance(value, list) else value for key, value in item.items()}
    empty_fields = [f"{{{key}}}" for key, value in fields.items() if not value]
    parts = [part for part in template.split("|") if not any(field in part for field in empty_fields)]
    return "".join(parts).format_map(fields)
