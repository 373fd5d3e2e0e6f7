"""``ctl wait``: waits until a condition holds, a field has a value, or an object is created or deleted."""

import asyncio
import re
import time
from collections.abc import Callable, Sequence
from contextlib import aclosing
from typing import Any, Unpack

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api.codec import to_json
from knarr.control.api.formats import jsonpath
from knarr.control.api.formats.selector_parser import name_selector
from knarr.control.api.kind import Kind
from knarr.control.client import Client, errors
from knarr.control.commands.messages import format_name
from knarr.ctl.client.command import all_namespaces, cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.deletion import deletion_obstacle
from knarr.ctl.client.objects.targets import Selection, Target, find_targets, selection
from knarr.ctl.kubectl.read.readiness import wait_until_ready
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration

FOREVER_S = 7 * 24 * 3600.0
POLL_S = 0.2
_JSONPATH_GOAL = re.compile(r"(\{.*?\}|[^{=](?:[^=]|==)*)(?:=(.*))?", re.DOTALL)
MISSING = "it does not exist"

Goal = Callable[[Any | None], str]
"""A function that returns why a wait must continue, or an empty string if it is over.

It receives the object, or None if the object does not exist.
"""


def parse_goal(text: str) -> Goal:
    """Parse ``condition=Ready[=False]``, ``jsonpath={.a}[=value]``, ``create`` or ``delete``. Raises CtlError."""
    form, _, rest = text.partition("=")
    if text.lower() == "delete":
        return lambda obj: "" if obj is None else deletion_obstacle(obj)
    if text.lower() == "create":
        return lambda obj: MISSING if obj is None else ""
    if form == "condition" and rest:
        name, _, status = rest.partition("=")
        return lambda obj: MISSING if obj is None else _check_condition(to_json(obj), name, status or "true")
    if form == "jsonpath" and (match := _JSONPATH_GOAL.fullmatch(rest)):
        path = match[1]
        value = None if match[2] is None else match[2].strip("'\"")
        if value == "":
            raise CtlError("jsonpath wait has to have a value after equal sign, like jsonpath={.status.replicas}=3")
        jsonpath.find(path, {})  # reports a syntax error now, instead of a timeout later
        return lambda obj: MISSING if obj is None else _check_field(to_json(obj), path, value)
    raise CtlError(
        f'unrecognized condition: "{text}"; '
        f"use condition=NAME[=VALUE], jsonpath={{PATH}}[=VALUE], ready, create or delete"
    )


def _check_condition(document: dict[str, Any], name: str, value: str) -> str:
    """Check a condition by kubectl's rules, which ignore case and a condition of an earlier generation."""
    status = document["status"] if isinstance(document.get("status"), dict) else {}
    items = status["conditions"] if isinstance(status.get("conditions"), list) else ()
    conditions = (item for item in items if isinstance(item, dict))
    condition = next((item for item in conditions if str(item.get("type")).lower() == name.lower()), None)
    if condition is None:
        return f"it has no condition {name}"
    observed = condition.get("observedGeneration", status.get("observedGeneration"))
    if isinstance(observed, int) and observed < document["metadata"].get("generation", 0):
        return f"its condition {name} was set before the last change to the object"
    if str(condition.get("status")).lower() == value.lower():
        return ""
    details = ": ".join(str(condition[key]) for key in ("reason", "message") if condition.get(key))
    return f"its condition {name} is {condition.get('status')}" + (f" ({details})" if details else "")


def _check_field(document: dict[str, Any], path: str, value: str | None) -> str:
    """Check that a JSONPath field equals ``value``, or merely exists if ``value`` is None. Raises CtlError."""
    try:
        matches = jsonpath.find(path, document)
    except jsonpath.JSONPathError:  # a list is still too short
        matches = []
    if len(matches) > 1:
        raise CtlError("given jsonpath expression matches more than one value")
    if not matches or value is None:
        return "" if matches else f"{path} is not set"
    if isinstance(matches[0], dict | list):
        raise CtlError("jsonpath leads to a nested object or list which is not supported")
    actual = jsonpath.show(matches[0]).strip()
    if actual == value.strip():
        return ""
    return f"{path} has another value" if document["kind"] == "Secret" else f'{path} is "{actual}"'


@cluster_command(in_loop=True)
@selection
@all_namespaces
async def wait(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE[/NAME] [NAME...]"),
    goal_texts: tuple[str, ...] = cli.option(
        "--for",
        required=True,
        multiple=True,
        metavar="GOAL",
        help="Condition to wait for: ready, delete, create, condition=NAME, jsonpath=...; repeatable.",
    ),
    timeout: str = cli.option(
        "--timeout",
        default="30s",
        show_default=True,
        metavar="DURATION",
        help="Maximum time to wait. Use 0 to check only once, or a negative value to wait for a week.",
    ),
    explain: bool = cli.option("--explain", help="After a timeout, also print the last state of the object."),
    **which: Unpack[Selection],
) -> None:
    """Wait for a condition on objects: 'ctl wait pod/x --for=condition=Ready'.

    GOAL is condition=NAME[=VALUE], jsonpath={PATH}[=VALUE], create or delete, as in 'ctl wait rc/x
    --for=jsonpath={.status.readyReplicas}=3'. If an object does not exist yet, the command waits for it. A condition
    of an earlier generation of the object does not count. Several goals are awaited in order, create first.

    GOAL ready waits for rollouts, Jobs and pods, and judges other kinds like 'ctl why': 'ctl wait -f k8s/ --for=ready'.
    It fails early if a pod cannot start or keeps crashing.
    """
    ordered = sorted(goal_texts, key=lambda text: text.lower() != "create")
    goals = [None if text == "ready" else parse_goal(text) for text in ordered]
    seconds = parse_duration(timeout)
    forms = {text.lower() for text in goal_texts}
    deadline = time.monotonic() + (FOREVER_S if seconds < 0 else seconds)
    while not (targets := await find_targets(context, client, words, **which)) and "create" in forms:
        if time.monotonic() >= deadline:
            raise CtlError("timed out waiting for the condition" + (": no matching resources found" if explain else ""))
        await asyncio.sleep(POLL_S)
    if not targets and "delete" not in forms:
        raise CtlError("no matching resources found")
    for index, goal in enumerate(goals):
        if goal is None:
            await wait_until_ready(client, targets, FOREVER_S if seconds < 0 else seconds, deadline)
            if index == len(goals) - 1:
                cli.echo("".join(f"{_met(target)}\n" for target in targets), nl=False)
            continue
        async with TaskGroup() as tasks:
            for target in targets:
                tasks.create_task(_wait(client, target, goal, deadline, seconds == 0, index == len(goals) - 1, explain))


async def _wait(
    client: Client, target: Target, goal: Goal, deadline: float, once: bool, is_last: bool, explain: bool
) -> None:
    obstacle = "the server has not responded"

    def is_met(obj: Any) -> bool:
        nonlocal obstacle
        obstacle = goal(obj)
        return not obstacle

    try:
        async with asyncio.timeout(None if once else max(deadline - time.monotonic(), 1.0)):
            await until(client, target.kind, target.name, target.namespace, is_met, once)
    except TimeoutError:
        message = f"timed out waiting for the condition on {target.kind.plural}/{target.name}"  # as in kubectl
        raise CtlError(f"{message}: {obstacle}" if explain else message) from None
    if is_last:
        cli.echo(_met(target))


def _met(target: Target) -> str:
    return f"{format_name(target.kind, target.name)} condition met"


async def until(
    client: Client, kind: Kind, name: str, namespace: str, is_met: Callable[[Any | None], bool], once: bool = False
) -> None:
    """Wait until the object satisfies ``is_met``. With ``once``, raise TimeoutError instead of waiting."""
    fields = name_selector(name)
    while True:
        page = await client.list(kind.message, namespace or None, field_selector=fields)
        if is_met(page.items[0] if page.items else None):
            return
        if once:
            raise TimeoutError
        watch = client.watch(
            kind.message, namespace or None, field_selector=fields, resource_version=page.resource_version
        )
        try:
            async with aclosing(watch) as events:
                async for event in events:
                    if event.type != "BOOKMARK" and is_met(None if event.type == "DELETED" else event.object):
                        return
        except errors.Expired:
            continue
