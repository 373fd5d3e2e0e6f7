"""Creates a project's networks and volumes, and recreates those whose settings have changed."""

import json
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from hashlib import sha256
from typing import TYPE_CHECKING

from knarr.ctl.client.engine.api import Client
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.compose.model import ResourceKind
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.engine import engine_requests
from knarr.ctl.projects.engine.containers import (
    Container,
    containers_of,
    remove_container,
    run_in_reverse_order,
    stop_container,
)
from knarr.ctl.projects.engine.images import find
from knarr.ctl.projects.progress import report_detail, report_progress, warn

if TYPE_CHECKING:
    from knarr.containers.docker_responses import Resource

SETTINGS_HASH = "knarr.dev/config-hash"
"""The label that holds a hash of a network's or volume's settings.

Docker Compose's label is not reused, because Compose computes a different hash and would offer to delete unchanged
volumes.
"""
_BODIES: dict[ResourceKind, Callable[[Project, str], Data]] = {
    "networks": engine_requests.network_body,
    "volumes": engine_requests.volume_body,
}


class Drift(Enum):
    """How an existing network or volume differs from its definition in the Compose file."""

    NONE = auto()
    FOREIGN = auto()
    """The resource has different settings but was not created for this definition, so it is never recreated."""
    CHANGED = auto()


@dataclass
class Change:
    """A network or volume to create or recreate. ``users`` lists the containers that must release it first."""

    kind: str
    body: Data
    exists: bool = False
    users: list[Container] = field(default_factory=list)


def plan_changes(
    client: Client, project: Project, services: Collection[str], may_delete: Callable[[str], bool]
) -> list[Change]:
    """Return the networks and volumes that must be created or recreated.

    ``may_delete(name)`` decides whether a changed volume may lose its data. Raises CtlError if a container outside
    ``services`` would be affected.
    """
    changes: list[Change] = []
    for section in _BODIES:
        kind = section[:-1]
        for key, resource in project.used(section).items():
            name = resource["name"]
            body = labeled_body(project, section, key)
            existing = find(client.inspect_resource, f"/{kind}s/{name}")
            if not existing or existing["Name"] != name:  # a network also matches by ID prefix
                if resource.get("external"):
                    fail(f"external {kind} {name} not found: create it with 'ctl container {kind} create {name}'")
                if all((change.kind, change.body["Name"]) != (kind, name) for change in changes):
                    changes.append(Change(kind, body))
            elif not resource.get("external") and _needs_recreation(kind, body, existing, may_delete):
                users = _find_users(client, project, services, section, key)
                changes.append(Change(kind, body, exists=True, users=users))
    return changes


def labeled_body(project: Project, section: ResourceKind, key: str) -> Data:
    """Return the request that creates a network or volume, with the hash of its settings."""
    body = _BODIES[section](project, key)
    body["Labels"][SETTINGS_HASH] = sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()
    return body


def apply_change(
    client: Client, project: Project, change: Change, timeout: int | None, extra_labels: Mapping[str, str]
) -> None:
    """Create or recreate a network or volume, first stopping the containers that use it."""
    kind = change.kind
    name = change.body["Name"]
    if change.exists:
        ids = {container.id for container in change.users}  # an earlier change may have stopped or removed some
        users = [container for container in containers_of(client, project.name) if container.id in ids]
        run_in_reverse_order(users, lambda container: stop_container(client, container, timeout, project))
        # A container looks up its networks by name when it starts, so only the users of a volume must be removed.
        for container in users if kind == "volume" else ():
            remove_container(client, container)
        client.delete(f"/{kind}s/{name}")
    body = {**change.body, "Labels": {**change.body["Labels"], **extra_labels}}
    if warning := client.create(f"/{kind}s/create", body).get("Warning"):
        report_progress(f"Warning: {kind} {name}: {warning}")
    report_detail(f"{kind.title()} {name} {'Recreated' if change.exists else 'Created'}")


def find_drift(kind: str, desired: Data, existing: Resource) -> Drift:
    """Compare an existing network or volume with the request that would create it."""
    marks = existing.get("Labels") or {}
    if any(marks.get(label) != desired["Labels"][label] for label in (labels.PROJECT, f"{labels.LABEL}.{kind}")):
        return Drift.FOREIGN if _lacks_setting(desired, existing) else Drift.NONE
    if SETTINGS_HASH in marks:
        has_changed = bool(marks[SETTINGS_HASH] != desired["Labels"][SETTINGS_HASH])
    else:  # docker compose or an earlier release has created it
        has_changed = _lacks_setting(desired, existing)
    return Drift.CHANGED if has_changed else Drift.NONE


def _needs_recreation(kind: str, desired: Data, existing: Resource, may_delete: Callable[[str], bool]) -> bool:
    name = desired["Name"]
    drift = find_drift(kind, desired, existing)
    if drift is Drift.FOREIGN:
        # Other differences are only warnings, but this one would give isolated services access to the outside.
        if desired.get("Internal") and not existing.get("Internal"):
            fail(f"network {name} is not internal, and was not created for this file: remove it, or use another name")
        warn(f"{kind} {name} was not created for this file, and keeps its other settings until it is removed")
    if drift is Drift.CHANGED and kind == "volume" and not may_delete(name):
        warn(f"volume {name} keeps its earlier settings until it is removed, which deletes its data")
        return False
    return drift is Drift.CHANGED


def _lacks_setting(desired: Data, existing: Resource) -> bool:
    """Return whether an existing network or volume lacks any of the desired settings."""
    subnets = [
        {pool.get("Subnet") for pool in ipam.get("Config") or ()} - {None}
        for ipam in (desired.get("IPAM", {}), existing.get("IPAM", {}))
    ]
    options = desired.get("Options") or desired.get("DriverOpts") or {}
    return (
        any(desired.get(flag, False) != existing.get(flag, False) for flag in ("Internal", "EnableIPv6"))
        or not subnets[0] <= subnets[1]
        or not options.items() <= (existing.get("Options") or {}).items()
    )


def _find_users(
    client: Client, project: Project, services: Collection[str], section: ResourceKind, key: str
) -> list[Container]:
    """Return the containers that use a network or volume, or are configured to use it.

    Raises CtlError if a container outside ``services`` uses the resource.
    """
    kind = section[:-1]
    name = project.model[section][key]["name"]
    own = [c for c in containers_of(client, project.name) if c.service in services and not c.is_one_off]
    # A stopped container still holds its volumes, but not its networks.
    current = [*map(Container, client.list_containers(all=kind == "volume", filters={kind: [name]}))]
    if others := sorted({container.name for container in current} - {container.name for container in own}):
        fail(
            f"{kind} {name} must be recreated with its new settings, but is in use by {', '.join(others)}: "
            "start all services of the project together, or remove these containers"
        )
    ids = {container.id for container in current}
    ids |= {container.id for container in own if (section, key) in project.references(container.service)}
    joined = {f"container:{user}" for user in ids}  # these would be left in the namespace of a stopped container
    return [c for c in own if c.id in ids or (kind == "network" and c.summary["HostConfig"]["NetworkMode"] in joined)]
