"""Recognizes the differences from docker compose that docs/reference/differences.md lists."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from subprocess import CompletedProcess

from support.compose_sequences.generator import Step
from support.compose_sequences.runner import State

IN_USE = "has active endpoints|volume is in use"
RESOURCES = {"volume", "network is internal"}


@dataclass
class Outcome:
    """What one step did with ``ctl compose``, and with the reference."""

    step: Step
    output: str
    """What ``ctl compose`` has printed in this step and the earlier ones."""
    result: CompletedProcess
    expected_result: CompletedProcess
    state: State
    expected_state: State

    @property
    def differences(self) -> dict[tuple[str, str], tuple]:
        """The actual and the expected value of everything that differs."""
        keys = sorted({*self.state, *self.expected_state})
        pairs = {key: (self.state.get(key), self.expected_state.get(key)) for key in keys}
        pairs["command", "exit status"] = self.result.returncode, self.expected_result.returncode
        return {key: pair for key, pair in pairs.items() if pair[0] != pair[1]}

    @property
    def aspects(self) -> set[str]:
        """The kinds of values that differ."""
        return {aspect for _, aspect in self.differences}


def _fails_at_another_point(outcome: Outcome) -> bool:
    """Both programs work on several services at once, so what a failed command has done is a matter of timing."""
    has_other_data = any(
        aspect == "volume" and name != "anonymous" and expected
        for (name, aspect), (_, expected) in outcome.differences.items()
    )
    return outcome.result.returncode == outcome.expected_result.returncode == 1 and not has_other_data


def _keeps_more_data(outcome: Outcome) -> bool:
    return outcome.aspects <= {"data", "volume"} and all(
        _files(actual) >= _files(expected) for actual, expected in outcome.differences.values()
    )


def _files(value: object) -> set[str]:
    return {*re.findall(r"[\w-]+@\d+", str(value))}


def _keeps_anonymous_volumes(outcome: Outcome) -> bool:
    is_affected = outcome.step.words[0] in ("scale", "run") and "Recreated" in outcome.expected_result.stderr
    return is_affected and _keeps_more_data(outcome)


def _keeps_resources_of_dependencies(outcome: Outcome) -> bool:
    words = outcome.step.words
    is_partial_down = words[0] == "down" and words[-1] in outcome.step.file["services"]
    only_keeps = all(expected is None for _, expected in outcome.differences.values())
    return is_partial_down and only_keeps and outcome.aspects <= RESOURCES


def _keeps_aliases(outcome: Outcome) -> bool:
    skipped = RESOURCES if "--no-deps" in outcome.step.words else ()  # that difference can occur in the same step
    return bool(re.search(r"Network \S+ Recreated", outcome.output)) and all(
        {*(actual or ())} > {*expected}
        if aspect == "resolves" and expected is not None
        else aspect in skipped and actual is None
        for (_, aspect), (actual, expected) in outcome.differences.items()
    )


def _restarts_joined_container(outcome: Outcome) -> bool:
    return (
        bool(re.search(r"Network \S+ Recreated", outcome.result.stderr))
        and outcome.step.file["services"]["web"].get("network_mode") == "service:db"
        and all(name.startswith(("web", "named")) or aspect == "resolves" for name, aspect in outcome.differences)
    )


def _finds_network_by_name(outcome: Outcome) -> bool:
    return bool(re.search(r"(network|endpoint) [0-9a-f]{64} not found", outcome.expected_result.stderr))


def _releases_changed_resource(outcome: Outcome) -> bool:
    return bool(
        re.search(r"(Network|Volume) \S+ Recreated", outcome.result.stderr)
        and re.search(f"{IN_USE}|is not connected|marked for removal|No such container", outcome.expected_result.stderr)
    )


def _skips_resources_of_dependencies(outcome: Outcome) -> bool:
    only_lacks = all(actual is None for actual, _ in outcome.differences.values()) and outcome.aspects <= RESOURCES
    return "--no-deps" in outcome.step.words and bool(only_lacks or re.search(IN_USE, outcome.expected_result.stderr))


def _has_nothing_to_share(outcome: Outcome) -> bool:
    match = re.search(r'service "(\w+)" has no container to share with', outcome.result.stderr)
    return bool(match) and not any(name.startswith(f"{match[1]}-") for name, _ in outcome.expected_state)


def _shares_with_first_replica(outcome: Outcome) -> bool:
    web = outcome.step.file["services"]["web"]
    shares = web.get("network_mode") == "service:db" or "db" in web.get("volumes_from", ())
    replicas = {name for name, _ in outcome.expected_state if re.fullmatch(r"db-\d+", name)}
    return shares and len(replicas) > 1 and all(name.startswith(("web", "named")) for name, _ in outcome.differences)


def _builds_dependencies(outcome: Outcome) -> bool:
    return outcome.step.words[0] in ("create", "scale") and "No such image" in outcome.expected_result.stderr


DOCUMENTED: dict[str, Callable[[Outcome], bool]] = {
    "A command that fails may stop at another point": _fails_at_another_point,
    "`scale` and `run` keep the anonymous volumes": _keeps_anonymous_volumes,
    "`down SERVICE` keeps the networks and volumes": _keeps_resources_of_dependencies,
    "keep their service names and aliases": _keeps_aliases,
    "shares the network namespace of one is restarted": _restarts_joined_container,
    "of a service that has no container": _has_nothing_to_share,
    "`--no-deps` does not create or recreate": _skips_resources_of_dependencies,
    "always shares those of the first": _shares_with_first_replica,
    "build every missing image": _builds_dependencies,
    "starts in a network that was removed and created again": _finds_network_by_name,
    "the same edit adds it to a service or removes it from one": _releases_changed_resource,
}
"""The test for each difference, by words of the guide that describe it."""
