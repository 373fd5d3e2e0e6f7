"""The AppArmor profile of a container, which a field or a deprecated annotation selects. Pure."""

from collections.abc import Mapping

from knarr.protos.k8s import core_v1_pb2 as core

APPARMOR_CONTAINER = "container.apparmor.security.beta.kubernetes.io/"
TYPES = {"runtime/default": "RuntimeDefault", "unconfined": "Unconfined"}


def annotated_profile(annotations: Mapping[str, str], container: str) -> core.AppArmorProfile | None:
    """The profile that a container's annotation names; None if there is no valid one."""
    value = annotations.get(APPARMOR_CONTAINER + container, "")
    if value.startswith("localhost/"):
        return core.AppArmorProfile(type="Localhost", localhostProfile=value.removeprefix("localhost/"))
    return core.AppArmorProfile(type=TYPES[value]) if value in TYPES else None
