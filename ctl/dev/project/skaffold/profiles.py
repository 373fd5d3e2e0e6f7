"""Activates and applies the profiles of a Skaffold configuration. This module is pure (it does no I/O)."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from knarr.control.api.patching.patch import PatchError, apply_operations
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.skaffold.schema import PIPELINE
from knarr.ctl.lib.errors import fail
from knarr.formats import patterns

KUBE_CONTEXT = "knarr"
"""The context name used to evaluate ``kubeContext`` conditions, regardless of kubectl's current context."""
_MERGED = ("build", "manifests", "deploy", "hooks", "logs", "resourceSelector")
"""The sections that a profile merges key by key. All other values are replaced as a whole."""
_BUILD_ENVIRONMENTS = {"local", "cluster", "googleCloudBuild"}
_LOCAL_CONTEXT = re.compile(r"(?!!).*(minikube|kind|k3d|desktop|orbstack|colima)")


def active_profiles(
    profiles: Sequence[Document], requested: Sequence[str], environment: Mapping[str, str]
) -> list[Document]:
    """Return the automatically activated profiles, followed by the requested profiles. Raises CtlError.

    Requesting ``-NAME`` deactivates a profile.
    """
    known = {profile["name"]: profile for profile in profiles}
    active = {name: profile for name, profile in known.items() if _is_activated(profile, environment)}
    for name in requested:
        if name.startswith("-"):
            active.pop(name[1:], None)
        elif name in known:
            active[name] = known[name]
    return list(active.values())


def is_for_local_clusters(profile: Document) -> bool:
    """Whether the context of minikube, kind or a similar cluster would activate a profile."""
    contexts = (condition.get("kubeContext", "") for condition in profile.get("activation", ()))
    return any(_LOCAL_CONTEXT.match(context) for context in contexts)


def apply_profile(config: Document, profile: Document, where: str) -> Document:
    """Return the configuration after applying the profile's overrides and then its patches. Raises CtlError."""
    sections = {key: profile[key] for key in PIPELINE if key in profile}
    result: Any = _overlay(config, sections)
    for patch in profile.get("patches", ()):
        operation = {"op": "replace", "value": None, **patch}
        try:
            result = apply_operations(result, [operation])
        except PatchError as err:
            fail(f"{where} the profile {profile['name']} cannot patch {patch['path']}: {err}")
    return dict(result)


def _overlay(base: Document, changes: Document) -> Document:
    # These keys exclude each other, so a profile that sets one of them removes the others.
    replaced = _BUILD_ENVIRONMENTS if changes.keys() & _BUILD_ENVIRONMENTS else ()
    result = {key: value for key, value in base.items() if key not in replaced}
    for key, value in changes.items():
        if key in _MERGED and isinstance(value, dict) and isinstance(base.get(key), dict):
            result[key] = _overlay(base[key], value)
        elif value not in (None, "", []):
            result[key] = value
    return result


def _is_activated(profile: Document, environment: Mapping[str, str]) -> bool:
    conditions = profile.get("activation", ())
    results = [_is_met(condition, profile["name"], environment) for condition in conditions]
    if profile.get("requiresAllActivations"):
        return bool(results) and all(results)
    return any(results)


def _is_met(condition: Document, profile_name: str, environment: Mapping[str, str]) -> bool:
    assignment = condition.get("env") or "="
    variable, separator, pattern = assignment.partition("=")
    if not separator:
        fail(f"the activation of the profile {profile_name} has 'env: {variable}': write {variable}=VALUE")
    if not _matches(condition.get("command", ""), "dev"):
        return False
    if not _matches(condition.get("kubeContext", ""), KUBE_CONTEXT):
        return False
    value = environment.get(variable, "")
    return _matches(pattern, value) if pattern else not value


def _matches(condition: str, text: str) -> bool:
    pattern = condition.removeprefix("!")
    is_match = pattern == text
    with suppress(patterns.PatternError):
        is_match |= patterns.search(pattern, text)
    is_negated = condition.startswith("!")
    return is_match != is_negated
