"""Judges the health of a custom resource by the conventions that most operators follow.

No rule is specific to a product. Each condition, and each field with a name such as ``phase``, indicates a state or
nothing, depending on the English words in it. The worst of those states is the result. Whatever was written for an
older generation of the object indicates that its health is unknown.

A status can have any shape, so every value is checked before it is used. This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from knarr.control.insight.health.states import Health, State

NO_STATUS = "NoStatus"
OUTDATED = "Outdated"

ERROR_FIELDS = ("errorMessage", "failureMessage", "failureReason", "error")
MESSAGE_FIELDS = ("message", *ERROR_FIELDS, "reason")
NAME_MAX = 100
"""The maximum number of characters of a name in a status that are searched for words such as "failed"."""

# These patterns match the lowercase words that ``_words`` returns.
STATE_FIELD = re.compile(r"(?!desired|target|last|previous).*\b(phase|state|status|health)$")
SUCCESS = re.compile(
    r"\b(ready|available|healthy|synced|succeeded|success|successful|reconciled|established|accepted|valid)$"
)
FAILURE = re.compile(
    r"\b(fail(ed|ing|ures?)?|err|error(s|ed)?|degraded|stalled|invalid|unhealthy|unavailable"
    r"|denied|rejected|lost|aborted|exceeded|timed out)\b"
)
PROGRESS = re.compile(
    r"\b(progress\w*|pending|waiting|initiali[sz]ing|(creat|start|provision|reconcil|updat|upgrad|deploy|install)ing)\b"
)
PAUSE = re.compile(r"\b(paused|suspended|stopped|disabled)\b")
NEGATION = re.compile(r"\b(no|not|without)\b")
FINISHED = ("complete", "completed", "done", "finished")
GOOD_PHASES = (*FINISHED, "running", "active", "bound", "deployed", "installed", "provisioned", "online", "ok", "green")


def judge_custom(status: object, generation: int) -> Health:
    """Return a custom resource's health, given its ``status`` as JSON data and its ``metadata.generation``."""
    if not status:
        return Health(State.UNKNOWN, NO_STATUS)
    if not isinstance(status, dict):
        status = {"status": status}
    findings = list(_findings(status, generation))
    return min(findings, key=lambda health: health.state.rank, default=Health(State.UNKNOWN))


def conditions_of(status: object) -> list[dict[str, Any]]:
    """Return the well-formed conditions of a status, with Ready first because it summarizes the others."""
    items = status.get("conditions") if isinstance(status, dict) else None
    if not isinstance(items, list):
        return []
    # Some operators append conditions as a history, so the last one of each type is the current one.
    by_type = {item["type"]: item for item in items if isinstance(item, dict) and _text(item, "type")}
    return sorted(by_type.values(), key=lambda item: item["type"] != "Ready")


def _findings(status: Mapping[str, Any], generation: int) -> Iterator[Health]:
    observed = _observed_generation(status, default=generation)
    # The routes and policies of the Gateway API have conditions for each object that they are attached to.
    attachments = status.get("parents") or status.get("ancestors")
    for part in (status, *(attachments if isinstance(attachments, list) else ())):
        yield from _judge_conditions(conditions_of(part), observed, generation)
    if observed < generation:
        yield _outdated(observed, generation)
        return
    yield from _judge_fields(status)
    for name, part in status.items():
        if isinstance(part, dict) and STATE_FIELD.match(_words(name)):  # such as health: {status: Degraded}
            yield from _judge_fields(part, f"{name}.")


def _judge_conditions(conditions: list[dict[str, Any]], observed: int, generation: int) -> Iterator[Health]:
    is_ready = False
    for condition in conditions:
        name = condition["type"]
        value = str(condition.get("status")).title()
        state = _state_of_condition(_words(name), value, _words(_text(condition, "reason")), is_ready)
        if state is None:
            continue
        own = _observed_generation(condition, default=observed)
        if own >= generation:
            is_ready |= name == "Ready" and state is State.READY
            yield Health(state, f"{name}={value}", _text(condition, "message", "reason"))
        elif not is_ready:  # some operators update only the conditions that have changed
            yield _outdated(own, generation)


def _judge_fields(fields: Mapping[str, Any], prefix: str = "") -> Iterator[Health]:
    message = _text(fields, *MESSAGE_FIELDS)
    for name, value in fields.items():
        is_phase = isinstance(value, str) and STATE_FIELD.match(_words(name))
        if is_phase and (state := _state_of_phase(_words(value))):
            yield Health(state, f"{prefix}{name}={value}", message)
    if error := _text(fields, *ERROR_FIELDS):
        yield Health(State.FAILING, "Error", error)
    if fields.get("ready") is True:
        yield Health(State.READY, f"{prefix}ready=true")
    elif fields.get("ready") is False:
        yield Health(State.UNKNOWN, f"{prefix}ready=false", message)


def _state_of_condition(name: str, value: str, reason: str, is_ready: bool) -> State | None:
    """Return the state that a condition indicates, if any. ``is_ready`` says whether the object has Ready=True."""
    if _is_failure(name):
        return State.FAILING if value == "True" else None
    if value == "False" and _mentions_failure(reason):
        return State.FAILING
    if name == "reconciling" and value == "True" and not is_ready:
        return State.STARTING
    if is_ready or not SUCCESS.search(name):  # a ready object may have optional parts that are not available
        return None
    if value == "True":
        return State.READY
    if PAUSE.search(reason):
        return State.STOPPED
    if PROGRESS.search(reason):
        return State.STARTING
    return State.FAILING if value == "False" else State.UNKNOWN


def _state_of_phase(phase: str) -> State | None:
    if _is_failure(phase) or phase == "red":
        return State.FAILING
    if PROGRESS.search(phase):
        return State.STARTING
    if PAUSE.search(phase):
        return State.STOPPED
    return State.READY if phase in GOOD_PHASES or SUCCESS.search(phase) else None


def _is_failure(words: str) -> bool:
    """Whether a name such as "sync failed" or "not ready" means a failure."""
    return _mentions_failure(words) or bool(NEGATION.search(words) and SUCCESS.search(words))


def _mentions_failure(words: str) -> bool:
    """Whether ``words`` contains a word that indicates failure. A negated word, as in "no errors", does not count."""
    before_negation = NEGATION.split(words)[0]
    return bool(FAILURE.search(before_negation))


def _observed_generation(fields: Mapping[str, Any], default: int) -> int:
    text = str(fields.get("observedGeneration"))
    return int(text) if re.fullmatch(r"-?[0-9]{1,19}", text) else default


def _outdated(observed: int, generation: int) -> Health:
    return Health(State.UNKNOWN, OUTDATED, f"its status describes generation {observed} instead of {generation}")


def _text(fields: Mapping[str, Any], *names: str) -> str:
    """Return the first of the named fields that is a string and is not empty."""
    return next((value for name in names if isinstance(value := fields.get(name), str) and value), "")


def _words(name: str) -> str:
    """Split a name such as ``TLSNotReady`` or ``CREATE_FAILED`` into lowercase words."""
    words = re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name[:NAME_MAX])
    return " ".join(words).lower()
