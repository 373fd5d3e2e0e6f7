"""Compares the records of two engines, apart from the differences that docs/reference/differences.md lists. Pure."""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from support.command_sequences.runner import Facts

ABSENT = "(absent)"
CAUSES = re.compile(
    r"no such (?:container|image|volume)|not found|conflict:|is not running|is (?:already |not )?paused|in use"
    r"|already exists|active endpoints|is not connected|read-only|must force|be forced|could not find the file"
)
"""The phrases by which clients and scripts recognize an error. If dockerd's message has one, ours must have it too."""


@dataclass(frozen=True)
class Step:
    """The facts of both engines after a command. ``script`` has all commands up to and including this one."""

    command: str
    script: str
    actual: Facts
    expected: Facts
    before: Facts
    """The facts of dockerd before the command."""

    def has_lines(self, key: str, added: str = "(?!)", missing: str = "(?!)") -> bool:
        """Whether two outputs are equal without the lines that match these patterns."""
        if key != "stdout":
            return False
        ours = [line for line in self.actual[key] if not re.search(added, line)]
        return ours == [line for line in self.expected[key] if not re.search(missing, line)]


def _is_worded_otherwise(step: Step, key: str) -> bool:
    if key != "stderr" or not step.expected["exit code"]:
        return False
    ours, theirs = (facts[key].lower() for facts in (step.actual, step.expected))
    return bool(ours and theirs) and all(cause in ours for cause in CAUSES.findall(theirs))


def _is_error_of_exec(step: Step, key: str) -> bool:
    outputs = (step.actual["stdout"][0] + step.actual["stderr"], step.expected["stdout"][0])
    return key in ("stdout", "stderr") and all(output.startswith("OCI runtime exec failed") for output in outputs)


def _is_endpoint_of_stopped_container(step: Step, key: str) -> bool:
    match = re.fullmatch(r"(container \S+) in \S+ (NetworkID|DNSNames)", key)
    return bool(match) and not step.expected.get(f"{match[1]} Running")


def _parents(facts: Facts) -> set[str]:
    """The aliases of the images that have children."""
    return {re.split("[<:]", value)[2] for key, value in facts.items() if key.endswith(" Parent") and value}


def _removes_a_parent(step: Step) -> bool:
    def is_removed(parent: str, facts: Facts) -> bool:
        return f"image {parent} Parent" not in facts or f"Deleted: sha256:<{parent}:64>" in facts["stdout"]

    return any(is_removed(name, step.actual) != is_removed(name, step.expected) for name in _parents(step.before))


def _shows_a_parent(step: Step, key: str) -> bool:
    if key == "stderr":
        return "dependent child images" in step.expected[key] and "conflict" in step.actual[key]
    return step.has_lines(key, added=f"^<none> <none> <({'|'.join(_parents(step.expected))}):")


def _has_only_a_warning(step: Step, key: str) -> bool:
    warning = "WARNING: Published ports are discarded when using none network mode\n"
    return key == "stderr" and step.actual[key].replace(warning, "") == step.expected[key]


def _warns_of_a_limit(step: Step, key: str) -> bool:
    warning = r"(?:WARNING: )?--[\w-]+ \(\w+\) has no effect, because the cgroup controller .*"
    if key == "stderr":
        return re.sub(f"{warning}\n", "", step.actual[key]) == step.expected[key]
    return step.has_lines(key, added=warning)


def _copies_with_a_tmpfs(step: Step) -> bool:
    has_tmpfs = re.search(r"--name (web|extra) .*--tmpfs /tmp", step.script)
    return bool(has_tmpfs and re.search(r"docker cp .*(web|extra):\S*tmp", step.command))


def _connects_again(step: Step) -> bool:
    match = re.fullmatch(r"docker network connect .*?(\w+) (\w+)", step.command)
    is_connected = match and f"container /{match[2]} in {match[1]} Aliases" in step.before
    return bool(is_connected) and step.expected["exit code"] == step.actual["exit code"] == 0


DOCUMENTED: dict[str, Callable[[Step, str], bool]] = {
    "the network `knarr`": lambda step, key: key.startswith("network knarr ") or step.has_lines(key, added="^<knarr:"),
    "worded differently": _is_worded_otherwise,
    "`NetworkID` and `DNSNames`": _is_endpoint_of_stopped_container,
    "after a rename": lambda step, key: bool(re.search("(bridge|none) DNSNames", key)) and "rename" in step.script,
    "`--network none`": _has_only_a_warning,
    "an untagged parent": _shows_a_parent,
    "`Parent`": lambda step, key: key.endswith(" Parent") and step.expected.get(key) == "" and "load" in step.script,
    "cannot start its command": _is_error_of_exec,
    "a line for each layer": lambda step, key: step.has_lines(key, missing="^[Dd]eleted: sha256:<id:"),
}
"""How to recognize a deliberate difference in one fact, by words of its paragraph in the manual."""
WITH_PTRACE: dict[str, Callable[[Step, str], bool]] = {
    "The node has no cgroups, and warns of the limits that it ignores.": _warns_of_a_limit,
}
"""How to recognize the further differences on a node that isolates containers with ptrace, by their reasons."""
DIVERGENCES: dict[str, Callable[[Step], bool]] = {
    "depend on its parent": _removes_a_parent,
    "the files in a tmpfs": _copies_with_a_tmpfs,
    "is already connected": _connects_again,
    "removed and created again": lambda step: (
        bool(re.search(r"network <\w+:64> not found", step.expected["stderr"]))
        and "not found" not in step.actual["stderr"]
    ),
    "together with `none`": lambda step: step.expected["exit code"] == 0 and "(none) mode" in step.actual["stderr"],
    "an empty input": lambda step: "import" in step.command and "not a tar archive" in step.actual["stderr"],
}
"""The deliberate differences after which the engines have different states, so that the comparison must end."""


def unexplained(
    commands: list[str], actual: list[Facts], expected: list[Facts], known: dict[str, Callable[[Step, str], bool]]
) -> Iterator[tuple[str, str, Any, Any]]:
    """Yield the command, the name of the fact and both of its values, for each difference that is not ``known``."""
    for number, command in enumerate(commands):
        before = expected[number - 1] if number else {}
        step = Step(command, "\n".join(commands[: number + 1]), actual[number], expected[number], before)
        if any(applies(step) for applies in DIVERGENCES.values()):
            return
        for key in sorted({*step.actual, *step.expected}):
            values = step.actual.get(key, ABSENT), step.expected.get(key, ABSENT)
            if values[0] != values[1] and not any(applies(step, key) for applies in known.values()):
                yield command, key, *values
    ours, theirs = (Counter(records[-1]["events"]) for records in (actual, expected))
    if ours != theirs:
        yield "docker events", "events", [*(ours - theirs).elements()], [*(theirs - ours).elements()]
