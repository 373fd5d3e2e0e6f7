"""Judges the health of a custom resource by the conventions that most operators follow.

No rule is specific to a product. The evidence is read in this order, and the first that applies decides:

1. A condition or a field such as ``phase`` reports a failure.
2. The status was written for an older generation of the object, so its health is unknown.
3. A condition or a field reports work in progress.
4. A condition or a field reports success.

A status can have any shape, so every value is checked before it is used. This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from knarr.control.insight.health.states import Health, State

NO_STATUS = "NoStatus"
OUTDATED = "Outdated"

STATE_FIELDS = ("phase", "state", "status", "health")
MESSAGE_FIELDS = ("message", "errorMessage", "failureMessage", "error", "reason")

# These patterns match the lowercase words that ``_words`` returns.
SUCCESS = re.compile(
    r"\b(ready|available|healthy|synced|succeeded|success|successful|reconciled|established|accepted|valid)$"
)
FAILURE = re.compile(r"\b(fail\w*|err|error\w*|degraded|stalled|invalid|unhealthy|unavailable|denied|rejected)\b")
PROGRESS = re.compile(
    r"\b(progress\w*|pending|waiting|initiali[sz]ing|(creat|start|provision|reconcil|updat|upgrad|deploy|install)ing)\b"
)
PAUSE = re.compile(r"\b(paused|suspended|stopped|disabled)\b")
NEGATION = re.compile(r"\b(no|not|without)\b")
GOOD_PHASES = ("running", "active", "bound", "complete", "completed", "deployed", "ok", "green")


def judge_custom(status: object, generation: int) -> Health:
    """Judge a custom resource from its ``status``, as decoded from JSON, and its ``metadata.generation``."""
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
    for condition in conditions_of(status):
        health = _judge_condition(condition)
        if health is not None:
            own = _observed_generation(condition, default=observed)
            yield health if own >= generation else _outdated(own, generation)
    if observed < generation:
        yield _outdated(observed, generation)
        return
    for field in STATE_FIELDS:
        value = _text(status, field)
        if state := _state_of_phase(_words(value)):
            yield Health(state, f"{field}={value}", _text(status, *MESSAGE_FIELDS))


def _judge_condition(condition: Mapping[str, Any]) -> Health | None:
    value = str(condition.get("status")).title()
    state = _state_of_condition(_words(condition["type"]), value, _words(_text(condition, "reason")))
    return Health(state, f"{condition['type']}={value}", _text(condition, "message", "reason")) if state else None


def _state_of_condition(name: str, value: str, reason: str) -> State | None:
    """Return the state that a condition indicates, or None if it indicates none."""
    if _is_failure(name):
        return State.FAILING if value == "True" else None
    if value == "False" and _is_failure(reason):
        return State.FAILING
    if not SUCCESS.search(name):
        return None
    if value == "True":
        return State.READY
    if PAUSE.search(reason):
        return State.STOPPED
    if PROGRESS.search(reason):
        return State.STARTING
    return State.FAILING if value == "False" else State.UNKNOWN


def _state_of_phase(phase: str) -> State | None:
    if _is_failure(phase):
        return State.FAILING
    if PROGRESS.search(phase):
        return State.STARTING
    if PAUSE.search(phase):
        return State.STOPPED
    return State.READY if phase in GOOD_PHASES or SUCCESS.search(phase) else None


def _is_failure(words: str) -> bool:
    """Whether a name such as "sync failed" or "not ready" means a failure. "no errors" does not."""
    return bool((SUCCESS if NEGATION.search(words) else FAILURE).search(words))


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
    return " ".join(re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)).lower()
