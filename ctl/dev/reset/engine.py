"""Deletes the data of a service that runs on the Compose engine.

The containers are recreated along with the volumes, because a volume cannot be removed while a container uses it.
"""

from collections.abc import Collection, Sequence
from typing import Any

from knarr.containers.docker_responses import ContainerDetails
from knarr.ctl.dev.reset.decisions import Volume
from knarr.ctl.dev.targets.engine.resources import Resources
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.containers import Container, remove_container, stop_container
from knarr.ctl.projects.engine.up import Up

ENDPOINT_SETTINGS = ("Aliases", "IPAMConfig", "Links", "DriverOpts")


class EngineService:
    """A Compose service whose data can be reset. ``project`` is needed only to run its hooks."""

    def __init__(self, resources: Resources, containers: Sequence[Container], project: Project | None) -> None:
        self._resources = resources
        self._client = resources.client
        self._containers = containers
        self._project = project

    def find_volumes(self) -> list[Volume]:
        """Return the service's volumes and writable bind mounts."""
        own = {container.id for container in self._containers}
        summaries = self._client.list_containers(all=True)
        others = [Container(summary) for summary in summaries if summary["Id"] not in own]
        stored = {volume["Name"]: volume for volume in self._client.list_volumes()}
        volumes = []
        for container in self._containers:
            for mount in container.summary["Mounts"]:
                name = mount.get("Name")
                if name:
                    users = [other.name for other in others if name in _volume_names(other)]
                    is_marked = self._resources.owns(stored[name]["Labels"])
                    # A volume with a device is only a view of the user's directory or disk.
                    is_own = is_marked and not stored[name].get("Options")
                    volumes.append(Volume(_describe(name), is_own, users))
                elif mount["Type"] == "bind" and mount["RW"]:
                    volumes.append(Volume(f"the host's {mount['Source']}", is_own=False))
        return volumes

    def reset(self, names: Collection[str]) -> None:
        """Recreate the service's containers, replacing the named volumes with empty volumes."""
        client = self._client
        volumes = [item for item in client.list_volumes() if _describe(item["Name"]) in names]
        bodies = {}
        for container in self._containers:
            details = client.inspect_container(container.path)
            bodies[container.name] = _copy_of(details)
        for container in self._containers:
            stop_container(client, container, None, self._project)
            remove_container(client, container)
        for volume in volumes:
            client.delete(f"/volumes/{volume['Name']}")
            client.create("/volumes/create", {"Name": volume["Name"], "Labels": volume["Labels"]})
        for name, body in bodies.items():
            client.create("/containers/create", body, name=name)
        created = [container for container in self._resources.containers() if container.name in bodies]
        if self._project and created[0].service in self._project.services:
            Up(client, self._project).run_pre_start(created[0].service, created)
        for container in created:
            client.post(f"{container.path}/start")


def _describe(volume: str) -> str:
    return f"volume {volume}"


def _volume_names(container: Container) -> set[str]:
    return {mount.get("Name", "") for mount in container.summary["Mounts"]}


def _copy_of(details: ContainerDetails) -> dict[str, Any]:
    """Return the request body that recreates an inspected container."""
    networks: dict[str, Any] = {**(details["NetworkSettings"].get("Networks") or {})}
    endpoints = {}
    for name, network in networks.items():
        endpoints[name] = {key: network.get(key) for key in ENDPOINT_SETTINGS}
    return {
        **details["Config"],
        "HostConfig": details["HostConfig"],
        "NetworkingConfig": {"EndpointsConfig": endpoints},
    }
