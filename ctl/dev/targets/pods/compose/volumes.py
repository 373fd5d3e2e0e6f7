"""Adds PersistentVolumeClaims for a Compose project's anonymous volumes, once its images are available.

Pods deployed by knarr 0.2 have no such claims, so replacing them would lose data. Their workloads are left alone until
they change for another reason. Jobs from 0.2 are also left alone, so that they do not run again.
"""

from collections.abc import Mapping, Sequence

from knarr.control.api.pods.annotations import FILL_VOLUMES, KEEP_ID_PEERS, NETWORK
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import add_metadata, key_of, template_of
from knarr.ctl.dev.targets.pods.compose import continuity
from knarr.ctl.dev.targets.pods.compose.image_configs import ImageConfigs
from knarr.ctl.dev.targets.pods.templates import REVISION, Version, Workload
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose import keep_id
from knarr.ctl.projects.compose.local import lost_data_note
from knarr.ctl.projects.compose.project import Project, replicas_of
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn


class ServiceVolumes:
    """Adds persistent storage for anonymous volumes to a Compose project's workloads.

    Before each apply, call ``add_to``, hash the pod templates, and then call ``find_blocked``.
    """

    def __init__(self, images: ImageConfigs, keeps_id: bool) -> None:
        self._images = images
        self._keeps_id = keeps_id
        self._old_revisions: dict[str, str] = {}
        """The pod template hash of each workload deployed by knarr 0.2, keyed by workload name."""
        self._missing: dict[str, str] = {}
        """Maps workload names to images that were not available yet when the workload was applied."""
        self._blocked: dict[str, str] = {}
        self._first_images: dict[str, Document] = {}

    def observe(self, name: str, annotations: Mapping[str, str]) -> None:
        """Remember the workload ``name`` if its pod annotations show that knarr 0.2 deployed it."""
        if FILL_VOLUMES not in annotations:
            self._old_revisions[name] = annotations.get(REVISION, "")

    def add_to(self, documents: list[Document], project: Project, versions: Mapping[str, Version]) -> None:
        """Add claims for anonymous volumes to ``documents``, and mount them in the workloads. Raises CtlError."""
        workloads = {key_of(item).name: item for item in documents if template_of(item)}
        services = project.services
        built = {project.image_of(name) for name in services if "build" in services[name]}
        self._missing = {}
        for name, service in services.items():
            workload_name = object_name(name)
            workload = workloads.get(workload_name)
            if not workload:
                continue
            reference = _current_image(project, name, versions)
            image = self._images.find(reference)
            if not image and project.image_of(name) not in built:
                self._missing[workload_name] = reference
                if service.get("pull_policy") != "never":
                    self._images.pull(reference)
            claims = self._change(project, name, workload, image)
            documents[:0] = claims
            if workload_name in self._old_revisions:
                _leave_to_policy(workload)
            elif self._keeps_id:
                self._name_peers(project, name, workload, versions)

    def _name_peers(self, project: Project, name: str, workload: Document, versions: Mapping[str, Version]) -> None:
        """Annotate a workload so that it gets the same user ID mapping as the services that share its volumes."""

        def user_of(other: str) -> str:
            image = self._images.find(_current_image(project, other, versions))
            config = image.get("config") or {}
            return str(config.get("User", ""))

        # The annotation has no image of a build, because every rebuild of a peer would then replace
        # these pods.
        peers = keep_id.peers_annotation(project, name, project.image_of, user_of)
        if peers:
            add_metadata(workload["spec"]["template"], "annotations", KEEP_ID_PEERS, peers)

    def find_blocked(self, workloads: Sequence[Workload]) -> dict[str, str]:
        """Return the workloads that must wait for an image or for their volumes, with the reason for each."""
        self._blocked = {}
        for name, image in self._missing.items():
            if self._images.is_pulling(image):
                self._blocked[name] = f"waiting for the image {image} to be pulled"
        for workload in workloads:
            name = workload.key.name
            is_changed = self._old_revisions.get(name, workload.revision) != workload.revision
            if is_changed:
                del self._old_revisions[name]
            if is_changed or self._has_image_appeared(name):
                self._blocked[name] = "waiting for its volumes"
        return self._blocked

    def needs_apply(self) -> bool:
        """Return whether to reapply because a workload was unblocked or its image has arrived. Raises CtlError."""
        for name in self._blocked:
            image = self._missing.get(name, "")
            if not self._images.is_pulling(image):
                return True
        return any(self._has_image_appeared(name) for name in self._missing)

    def _has_image_appeared(self, name: str) -> bool:
        """Return whether a workload's image was missing at the last apply and is now available."""
        return name in self._missing and bool(self._images.find(self._missing[name]))

    def _change(self, project: Project, name: str, workload: Document, image: Document) -> list[Document]:
        """Modify a workload in place so that its anonymous volumes persist, and return the new claims."""
        service = project.services[name]
        paths = continuity.unnamed_volumes(service, workload, image)
        if replicas_of(service) > 1:
            listed = {mount["target"] for mount in service.get("volumes", ())}
            for path in paths:
                # A volume that only the image declares was not yet known when 'ctl dev' chose to run the project in
                # pods instead of on the Docker engine.
                if path not in listed:
                    fail(
                        f"{lost_data_note(name, path)}. Mount a named volume or a tmpfs there, or run the project "
                        "with '--run-on engine'"
                    )
                warn(lost_data_note(name, path))
            paths = []
        if object_name(name) in self._old_revisions:
            if workload["kind"] == "Job":
                return []
            if paths:
                warn(
                    f"{name}: an earlier version of knarr started it without a claim for "
                    f"{', '.join(paths)}, so that data is lost when the service next changes: "
                    "export what you need. Later data is kept"
                )
                return []
            if not image:  # it is not known yet whether it has volumes
                return []
            del self._old_revisions[object_name(name)]
        claims = [continuity.add_claim(workload, path) for path in paths]
        continuity.fill_volumes(service, workload, paths)
        continuity.remove_seeder(workload)
        # Keeping the address means stopping the old pod first. That only pays off if another
        # service may use it.
        if len(project.services | project.inactive) > 1:
            continuity.keep_address(workload)
        if image and "build" in service:
            self._warn_about_hidden_copies(name, workload, image)
        return claims

    def _warn_about_hidden_copies(self, name: str, workload: Document, image: Document) -> None:
        first_image = self._first_images.setdefault(name, image)
        if image == first_image:
            return
        for path in continuity.hidden_copies(workload, image):
            warn(
                f"{name}: as in Compose, the volume at {path} hides the files that a rebuild "
                "copies there: to update them, add a sync rule or remove the volume"
            )


def _leave_to_policy(workload: Document) -> None:
    """Remove the annotation that confines a pod, because it would replace the pod. The NetworkPolicy still applies."""
    metadata = workload["spec"]["template"]["metadata"]
    if metadata.get("annotations", {}).pop(NETWORK, "") and not metadata["annotations"]:
        del metadata["annotations"]


def _current_image(project: Project, name: str, versions: Mapping[str, Version]) -> str:
    return versions[name].image if name in versions else project.image_of(name)
