"""Labels, finds and removes the containers, networks and volumes that ``ctl dev`` creates on the engine.

These resources use Compose's names and labels, so ``ctl compose`` works with them. They also carry an ownership label,
and nothing without that label is removed. Containers created by ``compose up`` from the same directory are updated as
``compose watch`` would, but never get the ownership label.
"""

import os
import posixpath
import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from knarr.ctl.client.advice import suggest
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets.engine import decisions
from knarr.ctl.dev.targets.engine.decisions import RUN, TRANSFER, Labels
from knarr.ctl.dev.targets.mounts import DEPENDENCY_DIRECTORIES
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.model import ResourceKind, Service
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.engine import pre_start
from knarr.ctl.projects.engine.containers import (
    Container,
    containers_of,
    remove_container,
    remove_resource,
    run_in_reverse_order,
    stop_container,
)
from knarr.ctl.projects.engine.images import find
from knarr.ctl.projects.engine.up import Up
from knarr.ctl.projects.markers import MOUNT
from knarr.ctl.projects.origin import ORIGIN, Origin, project_id
from knarr.ctl.projects.ownership import Mark, format_apart, format_choice, format_take_over
from knarr.ctl.projects.progress import report_progress
from knarr.ctl.projects.watch.images import Image

if TYPE_CHECKING:
    from knarr.containers.docker_responses import Volume


class Resources:
    """Manages one project's containers, networks and volumes on the Compose engine. The methods raise CtlError."""

    def __init__(self, client: Client, origin: Origin, arguments: Sequence[str] = ()) -> None:
        """``arguments`` holds the command-line arguments to repeat in suggested commands."""
        self.client = client
        self._origin = origin
        self._arguments = arguments
        self.labels = {
            PROJECT: project_id(*origin),
            ORIGIN: origin.annotation(),
            RUN: os.urandom(8).hex(),
        }
        self._transfers = self._read_transfers()

    def owns(self, found: Labels | None) -> bool:
        """Return whether a resource with these labels was created or taken over by this project."""
        return self._mark_of(found).project == self.labels[PROJECT]

    def find_marks(self) -> set[Mark]:
        """Return the owners of all resources that ``ctl dev`` has created on the engine."""
        return {self._mark_of(found) for found in self._all_labels()}

    def find_names(self, adopted: Collection[Mark]) -> set[str]:
        """Return the Compose project names on resources owned by this project or by an owner in ``adopted``."""
        names = set()
        for found in self._all_labels():
            is_own = self.owns(found) or self._mark_of(found) in adopted
            if is_own and labels.PROJECT in found:
                names.add(found[labels.PROJECT])
        return names

    def take_over(self, adopted: Collection[Mark]) -> None:
        """Transfer the resources of the owners in ``adopted`` to this project."""
        if not adopted:
            return
        keys = set()
        for found in self._all_labels():
            if self._mark_of(found) in adopted:
                current = decisions.resolve(found, self._transfers)
                keys.add(decisions.transfer_key(current))
        if not keys:
            return
        run = os.urandom(8).hex()
        transfer = self.labels | {TRANSFER: " ".join(sorted(keys)), RUN: run}
        body = {"Name": f"ctl-dev-transfer-{run}", "Labels": transfer}
        self.client.create("/volumes/create", body)
        self._transfers = self._read_transfers()

    def containers(self) -> list[Container]:
        """Return the containers that this project owns."""
        containers = containers_of(self.client, "")
        return [container for container in containers if self.owns(container.labels)]

    def composed(self, project: Project) -> list[Container]:
        """The containers that ``compose up`` has created from the project's directory."""
        containers = containers_of(self.client, self.name_for(project))
        return [item for item in containers if _is_composed(item, project) and not item.is_one_off]

    def name_for(self, project: Project) -> str:
        """Return the Compose project name to use. An existing name is kept, because volume names depend on it."""
        existing: list[Labels] = [container.labels for container in self.containers()]
        existing += [volume["Labels"] for volume in self._volumes()]
        if existing:
            return str(existing[0][labels.PROJECT])
        if self._origin.namespace == "default":
            return project.name
        # The engine has no namespaces, so only the name keeps the copies of a project apart.
        return f"{project.name}-{self._origin.namespace}"

    def check(self, project: Project) -> list[str]:
        """Check for name conflicts with other projects and for missing external resources.

        Return messages about existing resources that the project will use without owning them.
        """
        require_external(self.client, project)
        notes = self._check_containers(project)
        notes += self._check_volumes(project)
        return notes

    def _check_containers(self, project: Project) -> list[str]:
        containers = containers_of(self.client, project.name)
        others = [container for container in containers if not self.owns(container.labels)]
        for container in others:
            if not _is_composed(container, project):
                self._refuse_container(container, project)
        names = ", ".join(container.name for container in others if not container.is_one_off)
        if not names:
            return []
        return [f"Updating the containers of 'compose up', which 'ctl dev --down' will not remove: {names}"]

    def _refuse_container(self, container: Container, project: Project) -> NoReturn:
        mark = self._mark_of(container.labels)
        if mark.origin:
            place = str(mark.directory)
        else:
            place = container.labels.get(labels.DIRECTORY, "another directory")
        problem = f"the container {container.name} belongs to the project {project.name} in {place}"
        fail(problem + self._format_remedy(mark))

    def _check_volumes(self, project: Project) -> list[str]:
        notes = []
        existing = {item["Name"]: item["Labels"] or {} for item in self.client.list_volumes()}
        for key, volume in project.used("volumes").items():
            name = volume["name"]
            if name not in existing or volume.get("external") or self.owns(existing[name]):
                continue
            mark = self._mark_of(existing[name])
            if mark.project:
                has_default_name = name == f"{project.name}_{key}"
                self._require_shareable(name, mark, has_default_name)
            notes.append(f"Using the existing volume {name}, which 'ctl dev --down --volumes' will not delete.")
        return notes

    def _require_shareable(self, volume: str, mark: Mark, has_default_name: bool) -> None:
        """Raise CtlError unless this project may share a volume that another project owns."""
        problem = f"the volume {volume} belongs to 'ctl dev' in {mark.directory}"
        if has_default_name:
            fail(problem + self._format_remedy(mark))
        # An explicit name is the same in every namespace, so the project's own copies share it.
        if mark.directory == self._origin.directory:
            return
        remedy = "To share it, declare it with 'external: true'. To start apart, change or omit its name"
        if mark.has_identity(self._origin.namespace):
            remedy += f". To take it over, run:\n  {format_take_over(mark, self._arguments)}"
        fail(f"{problem}. {remedy}")

    def remove_containers(self, project: Project | None, kept: Collection[str] = ()) -> None:
        """Remove the project's containers, except for the services in ``kept``.

        ``project`` is needed only to run ``pre_stop`` hooks.
        """

        def take_down(container: Container) -> None:
            stop_container(self.client, container, None, project)
            remove_container(self.client, container)

        removed = [container for container in self.containers() if container.service not in kept]
        for name, service in {(container.labels[labels.PROJECT], container.service) for container in removed}:
            pre_start.remove_leftovers(self.client, name, [service])
        run_in_reverse_order(removed, take_down)

    def remove_all(self, project: Project | None, with_volumes: bool) -> bool:
        """Remove the project's containers, networks and optionally volumes. Return whether any existed."""
        networks = [item for item in self.client.list_networks() if self.owns(item["Labels"])]
        volumes = self._volumes()
        containers = self.containers()
        if project:
            for container in self.composed(project):
                report_progress(f"Container {container.name} kept: 'ctl dev' did not create it")
        self.remove_containers(project)
        for network in networks:
            remove_resource(self.client, "network", network["Name"])
        for volume in volumes:
            if decisions.is_deleted_by_down(volume["Labels"], with_volumes):
                remove_resource(self.client, "volume", volume["Name"])
            else:
                _report_kept(volume, self._origin)
        # A transfer stays as long as anything that it may cover, such as a volume that is in use.
        if not any(self.owns(item) for item in self._all_labels()):
            self._remove_transfers()
        return bool(containers or networks or volumes)

    def images_in_use(self) -> set[str]:
        """The images of all containers of the engine."""
        return {container["Image"] for container in self.client.list_containers(all=True)}

    def anonymous_volume(self, use: Mapping[str, str]) -> str:
        """Return the name of the project's volume that has all the labels in ``use``, or else a new random name."""
        for volume in self._volumes():
            if use.items() <= volume["Labels"].items():
                return str(volume["Name"])
        return os.urandom(32).hex()

    def remove_old_packages(self, service: str) -> None:
        """Remove a service's unused package volumes (such as node_modules) left over from earlier images."""
        for volume in self._volumes():
            if decisions.has_only_packages(volume["Labels"], service):
                with suppress(DaemonError):  # the current one is in use
                    self.client.delete(f"/volumes/{volume['Name']}")

    def _volumes(self) -> list[Volume]:
        owned = [item for item in self.client.list_volumes() if self.owns(item["Labels"])]
        return [item for item in owned if TRANSFER not in item["Labels"]]

    def _all_labels(self) -> list[Labels]:
        """Return the labels of each ``ctl dev`` resource, except volumes that record an ownership transfer."""
        found = [container.labels for container in containers_of(self.client, "")]
        found += [item["Labels"] or {} for item in self.client.list_networks()]
        found += [item["Labels"] or {} for item in self.client.list_volumes()]
        return [item for item in found if PROJECT in item and TRANSFER not in item]

    def _read_transfers(self) -> dict[str, Labels]:
        volumes = self.client.list_volumes()
        return decisions.index_transfers(volume["Labels"] or {} for volume in volumes)

    def _remove_transfers(self) -> None:
        for volume in self.client.list_volumes():
            if self.owns(volume["Labels"]) and TRANSFER in volume["Labels"]:
                self.client.delete(f"/volumes/{volume['Name']}")

    def _mark_of(self, found: Labels | None) -> Mark:
        return decisions.mark_of(found or {}, self._transfers)

    def _format_remedy(self, mark: Mark) -> str:
        if mark.has_identity(self._origin.namespace):
            return f".{format_choice(mark, self._origin, self._arguments)}"
        command = format_apart(self._origin, self._arguments)
        return f": to start apart from it, in another namespace, run:\n  {command}"


def _report_kept(volume: Volume, origin: Origin) -> None:
    name = volume["Name"]
    if MOUNT in volume["Labels"]:
        name += f" ({volume['Labels'][MOUNT]})"
    report_progress(f"Volume {name} kept: '{origin.purge_command}' deletes it")


def _is_composed(container: Container, project: Project) -> bool:
    if PROJECT in container.labels:
        return False
    directory = Path(container.labels.get(labels.DIRECTORY) or "/")
    return directory.resolve() == project.directory.resolve()


class LabeledUp(Up):
    """A variant of ``compose up`` that adds ownership labels and runs the exact image builds in ``pinned``.

    These changes do not affect a service's configuration hash.
    """

    def __init__(self, resources: Resources, project: Project, pinned: Mapping[str, Image]) -> None:
        super().__init__(resources.client, project)
        self._resources = resources
        self._pinned = dict(pinned)
        self.resource_labels = resources.labels

    def build_of(self, image: str) -> str:
        """Return the unique tag of the latest local build of ``image``, or ``image`` itself if there is none."""
        pinned = self._pinned.get(full_name(image))
        return pinned.name if pinned else image

    def create_container(self, name: str, service: Service, body: Data) -> str:
        """Create a container with the project's ownership label. The label is omitted if another replica lacks it."""
        replicas = self._containers(body["Labels"][labels.SERVICE])
        if labels.HOOK not in body["Labels"] and all(self._resources.owns(replica.labels) for replica in replicas):
            body["Labels"] |= self.resource_labels
            self._name_anonymous_volumes(body)
        return super().create_container(name, service, body)

    def _name_anonymous_volumes(self, body: Data) -> None:
        """Name and label a container's anonymous volumes, so that they can be reused after ``--down``."""
        host = body["HostConfig"]
        own = body["Labels"]
        for target in self._unmounted_image_volumes(body):
            host["Mounts"].append({"Type": "volume", "Target": target})
        for mount in filter(_is_anonymous, host["Mounts"]):
            target = mount["Target"]
            use = {MOUNT: f"{own[labels.SERVICE]}:{target}", labels.NUMBER: own[labels.NUMBER]}
            if posixpath.basename(target) in DEPENDENCY_DIRECTORIES:
                # A new image gets a new volume, with its own packages.
                use[labels.IMAGE] = own[labels.IMAGE]
            elif mount.get("Source"):
                continue
            mount["Source"] = self._resources.anonymous_volume(use)
            options = mount.setdefault("VolumeOptions", {})
            marks = self.resource_labels | use | {labels.PROJECT: self._project.name}
            options["Labels"] = options.get("Labels", {}) | marks

    def _unmounted_image_volumes(self, body: Data) -> list[str]:
        """The paths that the image declares as volumes, and at which nothing else is mounted."""
        host = body["HostConfig"]
        taken = list(host["Tmpfs"])
        taken += [bind.split(":")[-2] for bind in host["Binds"]]
        taken += [mount["Target"] for mount in host["Mounts"]]
        for source in host.get("VolumesFrom", ()):
            container = source.partition(":")[0]
            details = self._client.inspect_container(f"/containers/{container}")
            taken += [mount["Destination"] for mount in details["Mounts"]]
        image = self._client.inspect_image(body["Image"])
        declared = image["Config"].get("Volumes") or ()
        targets = {_absolute(path) for path in declared}
        targets -= {_absolute(path) for path in taken}
        return sorted(targets)


def _is_anonymous(mount: Data) -> bool:
    """Return whether a mount uses an anonymous volume, either new or inherited from the previous container."""
    if mount["Type"] != "volume":
        return False
    return bool(re.fullmatch("([0-9a-f]{64})?", mount.get("Source", "")))


def _absolute(path: str) -> str:
    return posixpath.normpath(posixpath.join("/", path))


def require_external(client: Client, project: Project) -> None:
    """Raise CtlError if an external network or volume is missing."""
    sections: dict[str, ResourceKind] = {"network": "networks", "volume": "volumes"}
    commands = []
    for kind, section in sections.items():
        names = [item["name"] for item in project.used(section).values() if item.get("external")]
        for name in names:
            if not find(client.inspect_resource, f"/{section}/{name}"):
                commands.append(f"\n  {suggest('ctl container')} {kind} create {name}")
    if commands:
        problem = "the project uses external networks or volumes that do not exist."
        fail(f"{problem} To create them, run:{''.join(commands)}")
