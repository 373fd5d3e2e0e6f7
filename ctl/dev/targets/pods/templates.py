"""Prepares the pod templates of an application for the edit loop. Pure.

Each template gets the images that were built, the project's label, and a revision: a hash of
everything that its pods depend on. A new revision makes the workload's controller replace the pods,
and tells new pods from old ones.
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
"""An annotation of pods."""


class Version(NamedTuple):
    """The image that a service runs. ``token`` changes whenever its pods must be replaced."""

    image: str
    token: str
    synced_image: str = ""
    """``image`` with the files that were synced since, if any, for the pods that others start."""


@dataclass(frozen=True)
class Slot:
    """A container of a template that runs the image of a service."""

    container: str
    service: str
    mounts: tuple[str, ...]
    """Where volumes hide the image's files."""
    host_mounts: tuple[str, ...]
    """Those of them that are paths of the host."""


@dataclass(frozen=True)
class Workload:
    """An object with a pod template. ``replicas`` is 0 if it need not have a pod."""

    key: Key
    api_version: str
    revision: str
    replicas: int
    slots: list[Slot] = field(default_factory=list)
    is_parallel_job: bool = False
    """Whether it is a Job that may need more than one successful pod."""
    is_task: bool = False
    """Whether its pods are meant to exit, so that it is never ready."""


@dataclass
class _BuiltContainers:
    """The containers of a template that run the images of services."""

    tokens: list[str] = field(default_factory=list)
    """The token of each one's version."""
    slots: list[Slot] = field(default_factory=list)
    """Those that are not init containers."""


def insert_references(
    documents: Sequence[Document], builders: Mapping[str, str], versions: Mapping[str, Version]
) -> None:
    """Put the built images into the places outside containers, in place.

    ``builders`` are services by repository.
    """

    def build_of(repository: str) -> str | None:
        service = builders.get(repository, "")
        version = versions.get(service)
        if not version:
            return None
        return version.synced_image or version.image

    inserted = [replace_references(document, build_of) for document in documents]
    # Unused images are removed, and only workloads count as users. Any may read a ConfigMap.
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
    """Change the templates of ``documents`` in place, and describe their workloads."""
    settings = {key_of(item): item for item in documents if item["kind"] in SETTINGS}
    workloads = []
    for document in documents:
        template = template_of(document)
        if not template:
            continue
        key = key_of(document)
        built = _insert_images(document, template, service_of, versions)
        if built.tokens and document["apiVersion"] == "apps/v1" and key.kind != "ReplicaSet":
            # Old revisions would keep their images in use.
            document["spec"].setdefault("revisionHistoryLimit", 0)
        if not accepts_metadata(document):  # its pods can be neither recognized nor replaced
            continue
        references = settings_in(template["spec"], key.namespace)
        used = [settings.get(setting) for setting, _, _ in references]
        content = json.dumps([project_id, key, template, built.tokens, used], sort_keys=True)
        revision = sha256(content.encode()).hexdigest()[:16]
        add_metadata(template, "labels", PROJECT, project_id)
        add_metadata(template, "annotations", REVISION, revision)
        workload = Workload(
            key=key,
            api_version=document["apiVersion"],
            revision=revision,
            replicas=_replicas_of(document),
            slots=built.slots,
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
) -> _BuiltContainers:
    """Give the containers of a document's template the images of their services, in place."""
    built = _BuiltContainers()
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
        built.tokens.append(version.token)
        if container in template["spec"]["containers"]:
            built.slots.append(_slot(template, container, service))
    return built


def _run_placeholder(template: Document, container: Document) -> None:
    """Run the only program of the placeholder image.

    An init container is removed, because the image has no files with which it could fill volumes.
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
    """A pod that is not restarted may still be a server, if it has a port or a readiness probe."""
    spec = template["spec"]
    is_server = any(item.get("ports") or item.get("readinessProbe") for item in spec["containers"])
    if is_server and template.get("kind") == "Pod":
        return False
    return spec.get("restartPolicy") in ("Never", "OnFailure")


def _slot(template: Document, container: Document, service: str) -> Slot:
    volumes = template["spec"].get("volumes") or ()
    host_volumes = {volume.get("name") for volume in volumes if "hostPath" in volume}
    mounts = []
    host_mounts = []
    for mount in container.get("volumeMounts") or ():
        path = mount.get("mountPath", "")
        mounts.append(path)
        if mount.get("name") in host_volumes:
            host_mounts.append(path)
    return Slot(container["name"], service, tuple(mounts), tuple(host_mounts))
