"""Activates and applies the profiles of a Skaffold configuration. Pure."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from knarr.control.api.patching.patch import PatchError, apply_operations
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.skaffold.schema import PIPELINE
from knarr.ctl.lib.errors import fail

KUBE_CONTEXT = "knarr"
"""The context that activations are compared with, whichever kubectl has selected."""
_MERGED = ("build", "manifests", "deploy", "hooks", "logs", "resourceSelector")
"""The mappings in which a profile replaces single keys. It replaces all other values as a whole."""
_BUILD_ENVIRONMENTS = {"local", "cluster", "googleCloudBuild"}


def active_profiles(
    profiles: Sequence[Document], requested: Sequence[str], environment: Mapping[str, str]
) -> list[Document]:
    """Those that activate themselves, and then the ``requested`` ones. ``-NAME`` deactivates one. Raises CtlError."""
    known = {profile["name"]: profile for profile in profiles}
    active = {name: profile for name, profile in known.items() if _is_activated(profile, environment)}
    for name in requested:
        if name.startswith("-"):
            active.pop(name[1:], None)
        elif name in known:
            active[name] = known[name]
    return [*active.values()]


def is_for_local_clusters(profile: Document) -> bool:
    """Whether the context of minikube, kind or a similar cluster would activate a profile."""
    contexts = (condition.get("kubeContext", "") for condition in profile.get("activation", ()))
    return any(re.match(r"(?!!).*(minikube|kind|k3d|desktop|orbstack|colima)", context) for context in contexts)


def apply_profile(config: Document, profile: Document, where: str) -> Document:
    """The configuration with the profile's sections, and then its patches. Raises CtlError."""
    result: Any = _overlay(config, {key: profile[key] for key in PIPELINE if key in profile})
    for patch in profile.get("patches", ()):
        try:
            result = apply_operations(result, [{"op": "replace", "value": None, **patch}])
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
    results = []
    for condition in profile.get("activation", ()):
        name, separator, pattern = (condition.get("env") or "=").partition("=")
        if not separator:
            fail(f"the activation of the profile {profile['name']} has 'env: {name}': write {name}=VALUE")
        results.append(
            _matches(condition.get("command", ""), "dev")
            and _matches(condition.get("kubeContext", ""), KUBE_CONTEXT)
            and (_matches(pattern, environment.get(name, "")) if pattern else not environment.get(name))
        )
    return any(results) and (all(results) or not profile.get("requiresAllActivations"))


def _matches(condition: str, text: str) -> bool:
    pattern = condition.removeprefix("!")
    is_match = pattern == text
    with suppress(re.error):
        is_match |= bool(re.search(pattern, text))
    return is_match != condition.startswith("!")
