"""Compares the outcomes of a build, apart from the differences that docs/reference/differences.md lists. Pure."""

from dataclasses import replace
from typing import Any

from support.builds.generator import Case
from support.builds.runner import Outcome

WARNING = "will fail with Docker"


def for_docker(case: Case) -> Case:
    """Convert Dockerfiles with here-documents to LF, because BuildKit would keep the CR of each line, unlike knarr."""
    builds = [
        replace(build, dockerfile=build.dockerfile.replace("\r\n", "\n")) if "<<" in build.dockerfile else build
        for build in case.builds
    ]
    return replace(case, builds=tuple(builds))


def unexplained(actual: Outcome, expected: Outcome) -> dict[str, tuple[Any, Any]]:
    """Return the actual and the expected value of each fact that differs.

    knarr may build what BuildKit refuses, but it must warn in exactly those cases.
    """
    is_portable = bool(actual.facts) and WARNING not in actual.output
    if is_portable != bool(expected.facts):
        return {"builds with Docker": (is_portable, bool(expected.facts))}
    if not is_portable:
        return {}
    pairs = {key: (actual.facts.get(key), expected.facts.get(key)) for key in sorted({*actual.facts, *expected.facts})}
    return {key: pair for key, pair in pairs.items() if pair[0] != pair[1]}
