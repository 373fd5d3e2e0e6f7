"""``ctl dev --dry-run``: what would be built, deployed, watched and forwarded. Needs no cluster, and runs no hook."""

import io
import json
import shlex
import sys
from collections.abc import Iterator
from contextlib import redirect_stderr
from os.path import relpath
from pathlib import Path
from typing import Any

from knarr.ctl.client.objects.charts import NO_CLUSTER, Release
from knarr.ctl.dev.plan.placement import ENGINE, PLACES, PODS, Placement, choose_placement
from knarr.ctl.dev.plan.plan import Request, make_plan
from knarr.ctl.dev.plan.steps import Step, list_builds, list_forwards, list_objects, list_watches, shorten
from knarr.ctl.dev.project.application import load_compose_project
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.custom_kinds import any_custom_kind
from knarr.ctl.dev.project.startup import settle_files
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.sanitize import printable
from knarr.ctl.projects.watch.rules import ALL_FILES


def print_plan(selection: Selection, namespace: str, is_explicit: bool, run_on: str, as_json: bool) -> None:
    """Print the plan for the current directory. ``is_explicit``: the namespace is from ``-n``. Raises CtlError."""
    messages = io.StringIO()
    try:
        with redirect_stderr(messages), any_custom_kind():
            plan = _describe_plan(selection, Release(NO_CLUSTER, namespace), namespace if is_explicit else None, run_on)
    finally:
        sys.stderr.write(messages.getvalue())
    plan["messages"] = messages.getvalue().splitlines()
    cli.echo(json.dumps(plan, indent=2) if as_json else printable("\n".join(_format_plan(plan))))


def _describe_plan(selection: Selection, release: Release, namespace: str | None, run_on: str) -> dict[str, Any]:
    directory, sources = Path.cwd(), set[Path]()
    selection, choice = settle_files(selection, directory, release)
    project = load_compose_project(selection, directory, sources)
    if not project and run_on == ENGINE:
        fail("--run-on engine needs a Compose project: manifests and charts run on pods")
    placement = choose_placement(project, run_on) if project else Placement(PODS, "it consists of Kubernetes objects")
    application = make_plan(Request(selection, directory, placement, release, namespace), sources).application
    pipeline = application.pipeline
    return {
        "files": [shorten(str(name)) for name in (project.files if project else choice.files)],
        "reason": choice.reason,
        "runsOn": placement.runs_on,
        "runsOnReason": placement.reason,
        "profiles": [name for name, is_active in pipeline.config.profiles.items() if is_active]
        if pipeline
        else [*selection.profiles],
        "build": [*list_builds(application)],
        "releases": [
            {"name": r.name, "chart": shorten(r.chart), "namespace": r.namespace} for r in application.releases
        ],
        "deploy": [*list_objects(application)],
        "watch": [*list_watches(application)],
        "reload": sorted({relpath(path) for path in sources if path.exists()} | _watched_trees(sources)),
        "forward": [*list_forwards(application)],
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


def _format_plan(plan: dict[str, Any]) -> Iterator[str]:
    yield f"The application is {', '.join(plan['files'])}, because {plan['reason']}."
    yield f"It would run {PLACES[plan['runsOn']]}, because {plan['runsOnReason']}."
    if plan["profiles"]:
        yield f"Active profiles: {', '.join(plan['profiles'])}"
    sections = {
        "Build": _lines(
            plan["build"],
            "{image}| from {dockerfile}| with {program}| in {context}|, target {target}|, arguments {args}"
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


def _lines(items: list[Step], template: str) -> list[str]:
    """A line for each item. ``|`` separates the parts of the template, and a part with an empty field is omitted."""
    lines = []
    for item in items:
        fields = {key: ", ".join(value) if isinstance(value, list) else value for key, value in item.items()}
        empty = [f"{{{key}}}" for key, value in fields.items() if not value]
        parts = (part for part in template.split("|") if not any(name in part for name in empty))
        lines.append("".join(parts).format_map(fields))
    return lines
