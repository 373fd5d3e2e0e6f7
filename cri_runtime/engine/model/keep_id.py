"""Container settings for ``--userns=keep-id``, which maps the host user to a chosen user in the container.

Sources: podman-run(1), ``--userns``, and the Dev Containers specification, "Image Metadata". This module is pure (it
does no I/O).
"""

import json
import re
from collections.abc import Iterable, Mapping

from knarr.containers import id_sharing
from knarr.containers.id_sharing import Member
from knarr.cri_runtime.engine.model.docker_types import HostConfig
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.pod import extensions
from knarr.linux.id_swap import IdSwap

DEV_CONTAINER_LABEL = "devcontainer.metadata"
PROJECT_LABEL = "com.docker.compose.project"


def is_requested(host: HostConfig) -> bool:
    """Return whether the container was created with ``--userns=keep-id``."""
    return host["UsernsMode"].startswith("keep-id")


def requested_user(host: HostConfig, default: tuple[int | str, int | str] = ("", "")) -> str:
    """Extract ``UID:GID`` from ``--userns=keep-id:uid=UID,gid=GID``, using ``default`` for missing IDs."""
    options = dict(re.findall(r"([ug]id)=(\d+)", host["UsernsMode"]))
    return f"{options.get('uid', default[0])}:{options.get('gid', default[1])}"


def annotations(container: Container) -> dict[str, str]:
    """Return the CRI annotations that the runtime uses to choose the container's user ID mapping."""
    binds = _bind_sources(container)
    values = {
        extensions.KEEP_ID: _request(container.host) or "",
        extensions.BIND_SOURCES: json.dumps(binds) if binds else "",
        extensions.BIND_USER: remote_user(container.labels),
    }
    return {name: value for name, value in values.items() if value}


def _request(host: HostConfig) -> str | None:
    if host["UsernsMode"] == "host":
        return extensions.NO_KEEP_ID
    return requested_user(host) if is_requested(host) else None


def _bind_sources(container: Container) -> list[tuple[str, bool]]:
    return [(mount.source, mount.readonly) for mount in container.mounts if mount.kind == "bind"]


def volume_names(container: Container) -> set[str]:
    """The volumes that a container mounts."""
    return {mount.name for mount in container.mounts if mount.kind == "volume"}


def peers(container: Container, containers: Iterable[Container]) -> list[Member]:
    """Return the other containers in the same Compose project that share volumes with ``container``, transitively."""
    project = container.labels.get(PROJECT_LABEL)
    if not project:
        return []
    remaining = [other for other in containers if other is not container and other.labels.get(PROJECT_LABEL) == project]
    own = volume_names(container)
    reached = id_sharing.connected(own, {other.id: volume_names(other) for other in remaining})
    return [_to_member(other, not own.isdisjoint(volume_names(other))) for other in remaining if other.id in reached]


def _to_member(container: Container, is_adjacent: bool) -> Member:
    return Member(
        container.name,
        image=container.image_id,
        user=container.config["User"],
        request=_request(container.host),
        bind_user=remote_user(container.labels),
        sources=_bind_sources(container),
        needs_capabilities=has_limited_capabilities(container.host),
        is_adjacent=is_adjacent,
    )


def remote_user(labels: Mapping[str, str]) -> str:
    """Return the last ``remoteUser`` in a dev container's metadata label, or an empty string if there is none."""
    try:
        metadata = json.loads(labels.get(DEV_CONTAINER_LABEL, "[]"))
    except ValueError:
        return ""
    entries = metadata if isinstance(metadata, list) else [metadata]
    users = (entry.get("remoteUser") for entry in reversed(entries) if isinstance(entry, dict))
    return next((user for user in users if user and isinstance(user, str)), "")


def has_limited_capabilities(host: HostConfig) -> bool:
    """Return whether the container requests privileges that do not fully work with ``--userns=keep-id``."""
    return id_sharing.needs_capabilities(host["Privileged"], host["CapAdd"] or ())


def tmpfs_options(options: list[str], swap: IdSwap) -> dict[str, str]:
    """Return the ``NAME=VALUE`` options of a tmpfs, with ``uid`` and ``gid`` translated to the node's IDs."""
    values = {"uid": "0", "gid": "0"} | dict(option.split("=", 1) for option in options if "=" in option)
    uid, gid = values["uid"], values["gid"]
    if uid.isdecimal() and gid.isdecimal():  # the kernel reports other values
        values["uid"], values["gid"] = map(str, swap(int(uid), int(gid)))
    return values
