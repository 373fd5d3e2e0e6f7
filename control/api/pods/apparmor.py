"""Read a container's AppArmor profile from the deprecated pod annotation. This module is pure (it does no I/O)."""

from collections.abc import Mapping

from knarr.protos.k8s import core_v1_pb2 as core

APPARMOR_CONTAINER = "container.apparmor.security.beta.kubernetes.io/"
TYPES = {"runtime/default": "RuntimeDefault", "unconfined": "Unconfined"}


def annotated_profile(annotations: Mapping[str, str], container: str) -> core.AppArmorProfile | None:
    """Return the AppArmor profile from a container's annotation, or None if the annotation is missing or invalid."""
    value = annotations.get(APPARMOR_CONTAINER + container, "")
    if value.startswith("localhost/"):
        return core.AppArmorProfile(type="Localhost", localhostProfile=value.removeprefix("localhost/"))
    return core.AppArmorProfile(type=TYPES[value]) if value in TYPES else None
