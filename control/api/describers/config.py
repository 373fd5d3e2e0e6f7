"""Describe ConfigMaps and Secrets. Secret values are never shown, only their sizes."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, events, head

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core


def describe_config_map(config: core.ConfigMap, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a ConfigMap, including its data."""
    lines = [*head(config), "", "Data", "===="]
    for key in sorted(config.data):
        lines += [f"{key}:", "----", *config.data[key].split("\n"), ""]
    lines += ["", "BinaryData", "===="]
    lines += [f"{key}: {len(config.binaryData[key])} bytes" for key in sorted(config.binaryData)]
    return [*lines, "", *events(recent_events, now_s)]


def describe_secret(secret: core.Secret, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a Secret, showing the size of each entry instead of its value."""
    lines = [*head(secret), "", f"Type:\t{secret.type}", "", "Data", "===="]
    return lines + [f"{key}:\t{len(secret.data[key])} bytes" for key in sorted(secret.data)]
