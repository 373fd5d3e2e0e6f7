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
    found = _differing(actual.facts, expected.facts)
    return {key: pair for key, pair in found.items() if not _is_dropped_by_buildkit(key, pair[1])}


def _is_dropped_by_buildkit(key: str, expected: Any) -> bool:
    """BuildKit's layers omit the attributes in the ``user`` namespace, although its later steps see them."""
    return key.startswith(("dockerd ", "containerd ")) and ": xattrs: user." in key and expected is None


def _differing(actual: dict[str, Any], expected: dict[str, Any]) -> dict[str, tuple[Any, Any]]:
    """Compare facts. A path that exists on both sides has one result for each property, such as "/tmp: mode"."""
    found = {}
    for key in sorted({*actual, *expected}):
        ours, theirs = pair = actual.get(key), expected.get(key)
        if ours == theirs:
            continue
        if isinstance(ours, dict) and isinstance(theirs, dict):
            found |= {f"{key}: {name}": values for name, values in _differing(ours, theirs).items()}
        else:
            found[key] = pair
    return found
