"""``ctl container events``: prints what happens to containers, as it happens."""

import json
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any

from ctl.container import marks
from ctl.container.containers import Container
from ctl.container.group import container_command
from ctl.container.node import Node
from ctl.container.spec import SPEC_ANNOTATION, Spec, decode, is_ours
from ctl.errors import fail
from ctl.parsing import cli
from ctl.printing import template

FILTERS = ("container", "event", "image", "label", "type")


@container_command("events")
@cli.option("-f", "--filter", "filters", multiple=True, metavar="KEY=VALUE", help=f"{', '.join(FILTERS)}; repeatable.")
@cli.option("--format", "form", default="", metavar="json|TEMPLATE", help="json, or a Go template.")
async def events(node: Node, filters: tuple[str, ...], form: str) -> None:
    """Print the events of containers until Ctrl-C: create, start, die and destroy.

    Events are not kept, so none of the past is shown.

    \b
        ctl container events --filter event=die --format '{{.Actor.Attributes.name}}'
    """
    from protos.cri import runtime_pb2 as pb

    wanted = parse_filters(filters)
    story = Story(await node.containers(), lambda spec: marks.spec_now(node.folder(spec.id), spec))
    async for event in node.cri.GetContainerEvents(pb.GetEventsRequest()):
        entry = story.translate(event)
        if entry and matches(entry, wanted):
            cli.echo(shown(entry, form))


class Story:
    """Converts CRI's events to docker's. Each start of a container is a pod sandbox of its own, so the story remembers
    which one is the newest: only its removal is that of the container."""

    def __init__(self, containers: Sequence[Container], now: Callable[[Spec], Spec]) -> None:
        """``now`` returns the settings of a container after renames and updates."""
        self._now = now
        self._specs = {container.sandbox_id: container.spec for container in containers}

    def translate(self, event: Any) -> dict[str, Any] | None:
        """The event in docker's form; None if docker has none for it."""
        from protos.cri import runtime_pb2 as pb

        kind, sandbox = event.container_event_type, event.pod_sandbox_status
        if kind == pb.CONTAINER_DELETED_EVENT:
            spec = self._specs.pop(event.container_id, None)
            return _event("destroy", spec, event.created_at) if spec else None
        if not is_ours(sandbox):
            return None
        spec = self._now(decode(sandbox.annotations[SPEC_ANNOTATION]))
        self._specs = {id_: each for id_, each in self._specs.items() if each.id != spec.id} | {sandbox.id: spec}
        if event.container_id == sandbox.id:
            return None
        if kind == pb.CONTAINER_CREATED_EVENT:
            return None if sandbox.metadata.attempt else _event("create", spec, event.created_at)
        if kind == pb.CONTAINER_STARTED_EVENT:
            return _event("start", spec, event.created_at)
        code = next((each.exit_code for each in event.containers_statuses if each.id == event.container_id), 0)
        return _event("die", spec, event.created_at, exitCode=str(code))


def _event(action: str, spec: Spec, at_ns: int, **more: str) -> dict[str, Any]:
    attributes = {**spec.labels, "image": spec.image, "name": spec.name, **more}
    return {
        "status": action,
        "id": spec.id,
        "from": spec.image,
        "Type": "container",
        "Action": action,
        "Actor": {"ID": spec.id, "Attributes": dict(sorted(attributes.items()))},
        "scope": "local",
        "time": at_ns // 1_000_000_000,
        "timeNano": at_ns,
    }


def parse_filters(texts: Sequence[str]) -> dict[str, list[str]]:
    """Pure: the values of each key. Raises CtlError for an unknown key."""
    filters: dict[str, list[str]] = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if key not in FILTERS or not equals:
            fail(f"invalid filter '{text}': KEY=VALUE is expected, KEY one of {', '.join(FILTERS)}")
        filters.setdefault(key, []).append(value)
    return filters


def matches(event: Mapping[str, Any], wanted: Mapping[str, Sequence[str]]) -> bool:
    """Pure: whether an event meets the filters: of each key one value has to match, of labels all."""
    attributes = event["Actor"]["Attributes"]
    labels = {*attributes, *(f"{name}={value}" for name, value in attributes.items())}
    tests = {
        "container": lambda value: value == attributes["name"] or (value and event["id"].startswith(value)),
        "event": lambda value: value == event["Action"],
        "image": lambda value: value in (event["from"], event["from"].partition(":")[0]),
        "type": lambda value: value == event["Type"],
    }
    return all(label in labels for label in wanted.get("label", ())) and all(
        any(test(value) for value in wanted[key]) for key, test in tests.items() if key in wanted
    )


def shown(event: Mapping[str, Any], form: str) -> str:
    """Pure, but for the time zone: a line for an event. Raises CtlError for a wrong template."""
    if form in ("json", "{{json .}}"):
        return json.dumps(event, ensure_ascii=False, separators=(",", ":"))
    if form:
        names = {
            "Status": "status",
            "ID": "id",
            "From": "from",
            "Scope": "scope",
            "Time": "time",
            "TimeNano": "timeNano",
        }
        return template.render(form, {**event, **{name: event[key] for name, key in names.items()}})
    whole = datetime.fromtimestamp(event["time"]).astimezone().isoformat()  # 2026-01-31T12:00:00+01:00
    moment = f"{whole[:19]}.{event['timeNano'] % 1_000_000_000:09}{whole[19:]}"
    more = ", ".join(f"{name}={value}" for name, value in event["Actor"]["Attributes"].items())
    return f"{moment} container {event['Action']} {event['id']} ({more})"
