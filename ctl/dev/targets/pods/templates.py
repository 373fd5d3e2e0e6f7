"""Inserts the built images, the project label and a revision hash into pod templates.

The revision is a hash of everything that the pods depend on. When it changes, the workload's controller replaces the
pods. It also distinguishes new pods from old pods. This module is pure (it does no I/O).
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import NamedTuple

from knarr.containers.interception import PLACEHOLDER
from knarr.control.api.pods.images import NAMED_IMAGES
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import (
    PLACEHOLDER_PROGRAM,
    PROJECT,
    SETTINGS,
    Key,
    accepts_metadata,
    add_metadata,
    containers_of,
    is_followed,
    key_of,
    settings_in,
    template_of,
)
from knarr.ctl.dev.project.references import replace_references

REVISION = "knarr.dev/revision"
"""The pod annotation that holds a hash of the pod's template, ConfigMaps and Secrets."""


class Version(NamedTuple):
    """The image that a service runs. Changing ``token`` replaces its pods even if the image is the same."""

    image: str
    token: str
    synced_image: str = ""
    """A variant of the image that includes the synced files, for pods started by operators or CronJobs."""


@dataclass(frozen=True)
class Slot:
    """A container in a pod template, and the service that provides its image."""

    container: str
    service: str
    mounts: tuple[str, ...]
    """The mount paths of the container's volumes."""
    host_mounts: tuple[str, ...]
    """The mount paths of the container's hostPath volumes."""


@dataclass(frozen=True)
class Workload:
    """An object with a pod template. ``replicas`` is the expected number of pods, and is 0 for a CronJob."""

    key: Key
    api_version: str
    revision: str
    replicas: int
    slots: list[Slot] = field(default_factory=list)
    is_parallel_job: bool = False
    """Whether the workload is a Job that may need more than one successful pod."""
    is_task: bool = False
    """Whether the workload is expected to run to completion instead of becoming ready."""


def insert_references(
    documents: Sequence[Document], builders: Mapping[str, str], versions: Mapping[str, Version]
) -> None:
    """Replace image references in custom resources, variables and similar fields with the built images.

    ``builders`` maps each image repository to the service that builds it.
    """

    def build_of(repository: str) -> str | None:
        service = builders.get(repository, "")
        version = versions.get(service)
        if not version:
            return None
        return version.synced_image or version.image

    inserted = [replace_references(document, build_of) for document in documents]
    # The annotation protects the images from being removed as unused. Only workloads are checked for that, and any
    # workload may read a ConfigMap, so each workload lists the shared images too.
    shared: set[str] = set()
    for document, images in zip(documents, inserted, strict=True):
        if not template_of(document):
            shared |= images
    for document, images in zip(documents, inserted, strict=True):
        named = images | shared if template_of(document) else images
        if named:
            add_metadata(document, "annotations", NAMED_IMAGES, " ".join(sorted(named)))


def prepare(
    documents: Sequence[Document],
    project_id: str,
    service_of: Callable[[Document], str | None],
    versions: Mapping[str, Version],
) -> list[Workload]:
    """Add the built images, project label and revision hash to each pod template, and return the workloads."""
    settings = {key_of(item): item for item in documents if item["kind"] in SETTINGS}
    workloads = []
    for document in documents:
        template = template_of(document)
        if not template:
            continue
        key = key_of(document)
        tokens, slots = _insert_images(document, template, service_of, versions)
        if tokens and document["apiVersion"] == "apps/v1" and key.kind != "ReplicaSet":
            # Old revisions would keep their images in use.
            document["spec"].setdefault("revisionHistoryLimit", 0)
        if not accepts_metadata(document):  # its pods can be neither recognized nor replaced
            continue
        references = settings_in(template["spec"], key.namespace)
        used = [settings.get(setting) for setting, _, _ in references]
        content = json.dumps([project_id, key, template, tokens, used], sort_keys=True)
        revision = sha256(content.encode()).hexdigest()[:16]
        add_metadata(template, "labels", PROJECT, project_id)
        add_metadata(template, "annotations", REVISION, revision)
        workload = Workload(
            key=key,
            api_version=document["apiVersion"],
            revision=revision,
            replicas=_replicas_of(document),
            slots=slots,
            is_parallel_job=_is_parallel_job(document),
            is_task=key.kind in ("Job", "CronJob") or _is_task(template),
        )
        workloads.append(workload)
    return workloads


def _insert_images(
    document: Document,
    template: Document,
    service_of: Callable[[Document], str | None],
    versions: Mapping[str, Version],
) -> tuple[list[str], list[Slot]]:
    """Replace the container images in a pod template with their current builds, in place.

    Return two lists. The first has the ``Version.token`` of each updated container, which changes when its pods must be
    replaced. The second has a ``Slot`` that describes each updated container, except for init containers.
    """
    tokens = []
    slots = []
    for container in containers_of(template):
        if "name" not in container or "image" not in container:
            continue
        service = service_of(container) or ""
        if service not in versions:
            continue
        version = versions[service]
        image = version.image
        if not is_followed(document) and version.synced_image:
            image = version.synced_image
        container.update(image=image, imagePullPolicy="IfNotPresent")
        if image.startswith(f"{PLACEHOLDER}/"):
            _run_placeholder(template, container)
        tokens.append(version.token)
        if container in template["spec"]["containers"]:
            slots.append(_slot(template, container, service))
    return tokens, slots


def _run_placeholder(template: Document, container: Document) -> None:
    """Make a container run the placeholder image's idle program.

    An init container is removed instead, because the placeholder has no files to copy into volumes.
    """
    container["command"] = [PLACEHOLDER_PROGRAM]
    for field_name in ("args", "lifecycle"):
        container.pop(field_name, None)
    init_containers = template["spec"].get("initContainers") or []
    if container in init_containers:
        init_containers.remove(container)


def _replicas_of(document: Document) -> int:
    if document["kind"] == "CronJob":
        return 0
    replicas: int | None = document["spec"].get("replicas")
    return 1 if replicas is None else replicas


def _is_parallel_job(document: Document) -> bool:
    if document["apiVersion"] != "batch/v1":
        return False
    counts = [document["spec"].get(name) for name in ("completions", "parallelism")]
    return any(count not in (None, 1) for count in counts)


def _is_task(template: Document) -> bool:
    """Return whether a pod runs to completion. A bare Pod with a port or readiness probe counts as a server."""
    spec = template["spec"]
    is_server = any(item.get("ports") or item.get("readinessProbe") for item in spec["containers"])
    if is_server and template.get("kind") == "Pod":
        return False
    return spec.get("restartPolicy") in ("Never", "OnFailure")


def _slot(template: Document, container: Document, service: str) -> Slot:
    volumes = template["spec"].get("volumes") or ()
    host_volumes = {volume.get("name") for volume in volumes if "hostPath" in volume}
    mounts = container.get("volumeMounts") or ()
    paths = tuple(mount.get("mountPath", "") for mount in mounts)
    host_paths = tuple(mount.get("mountPath", "") for mount in mounts if mount.get("name") in host_volumes)
    return Slot(container["name"], service, paths, host_paths)
