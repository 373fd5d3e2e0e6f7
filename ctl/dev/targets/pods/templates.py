"""Prepares the pod templates of an application for the edit loop. Pure.

Each template gets the images that were built, the project's label, and a revision: a hash of everything that its pods
depend on. A new revision makes the workload's controller replace the pods, and tells new pods from old ones.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import NamedTuple

from knarr.control.api.pods.images import NAMED_IMAGES
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import (
    PLACEHOLDER,
    PLACEHOLDER_PROGRAM,
    PROJECT,
    Key,
    accepts_metadata,
    add_metadata,
    containers_of,
    is_followed,
    key_of,
    template_of,
)
from knarr.ctl.dev.project.references import replace_references

REVISION = "knarr.dev/revision"
"""An annotation of pods."""
SETTINGS = ("ConfigMap", "Secret")
"""The kinds whose content is part of the revision of the pods that use them."""


class Version(NamedTuple):
    """The image that a service runs. ``token`` changes whenever its pods must be replaced."""

    image: str
    token: str
    synced_image: str = ""
    """``image`` with the files that were synced since, for the pods that others start. Empty if there are none."""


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


def insert_references(
    documents: Sequence[Document], builders: Mapping[str, str], versions: Mapping[str, Version]
) -> None:
    """Put the built images into the places outside containers, in place. ``builders`` are services by repository."""

    def build_of(repository: str) -> str | None:
        version = versions.get(builders.get(repository, ""))
        return (version.synced_image or version.image) if version else None

    inserted = [replace_references(document, build_of) for document in documents]
    # Unused images are removed, and only workloads count as users. Any of them may read a ConfigMap.
    shared = {image for item, own in zip(documents, inserted, strict=True) if not template_of(item) for image in own}
    for document, own in zip(documents, inserted, strict=True):
        if images := own | shared if template_of(document) else own:
            add_metadata(document, "annotations", NAMED_IMAGES, " ".join(sorted(images)))


def prepare(
    documents: Sequence[Document],
    project_id: str,
    service_of: Callable[[Document], str | None],
    versions: Mapping[str, Version],
) -> list[Workload]:
    """Change the templates of ``documents`` in place, and describe their workloads."""
    settings = {key_of(document): document for document in documents if document["kind"] in SETTINGS}
    workloads = []
    for document in documents:
        if not (template := template_of(document)):
            continue
        key, slots, tokens = key_of(document), [], []
        for container in containers_of(template):
            if {"name", "image"} <= container.keys() and (service := service_of(container) or "") in versions:
                version = versions[service]
                image = version.image if is_followed(document) else version.synced_image or version.image
                container.update(image=image, imagePullPolicy="IfNotPresent")
                if image.startswith(f"{PLACEHOLDER}/"):
                    _run_placeholder(template, container)
                tokens.append(versions[service].token)
                if container in template["spec"]["containers"]:
                    slots.append(_slot(template, container, service))
        if tokens and document["apiVersion"] == "apps/v1" and key.kind != "ReplicaSet":
            document["spec"].setdefault("revisionHistoryLimit", 0)  # old revisions would keep their images in use
        if not accepts_metadata(document):  # its pods can be neither recognized nor replaced
            continue
        used = [settings.get(Key(kind, key.namespace, name)) for kind, name in _references(template["spec"])]
        content = json.dumps([project_id, key, template, tokens, used], sort_keys=True)
        revision = sha256(content.encode()).hexdigest()[:16]
        add_metadata(template, "labels", PROJECT, project_id)
        add_metadata(template, "annotations", REVISION, revision)
        replicas = 0 if key.kind == "CronJob" else document["spec"].get("replicas")
        replicas = 1 if replicas is None else replicas
        counts = (document["spec"].get(name) for name in ("completions", "parallelism"))
        is_parallel = document["apiVersion"] == "batch/v1" and any(count not in (None, 1) for count in counts)
        is_task = key.kind in ("Job", "CronJob") or _is_task(template)
        workloads.append(Workload(key, document["apiVersion"], revision, replicas, slots, is_parallel, is_task))
    return workloads


def _run_placeholder(template: Document, container: Document) -> None:
    """The image has no other program, and no files with which an init container could fill volumes."""
    container["command"] = [PLACEHOLDER_PROGRAM]
    for field_name in ("args", "lifecycle"):
        container.pop(field_name, None)
    if container in (init_containers := template["spec"].get("initContainers") or []):
        init_containers.remove(container)


def _is_task(template: Document) -> bool:
    """A pod that is not restarted may still be a server, if it has a port or a readiness probe."""
    is_server = any(item.get("ports") or item.get("readinessProbe") for item in template["spec"]["containers"])
    is_bare_server = is_server and template.get("kind") == "Pod"
    return template["spec"].get("restartPolicy") in ("Never", "OnFailure") and not is_bare_server


def _slot(template: Document, container: Document, service: str) -> Slot:
    on_host = {volume.get("name") for volume in template["spec"].get("volumes") or () if "hostPath" in volume}
    mounts = [(mount.get("name"), mount.get("mountPath", "")) for mount in container.get("volumeMounts") or ()]
    host_mounts = tuple(path for name, path in mounts if name in on_host)
    return Slot(container["name"], service, tuple(path for _, path in mounts), host_mounts)


def _references(value: object) -> Iterator[tuple[str, str]]:
    """The kinds and names of the ConfigMaps and Secrets that a pod spec uses."""
    if not isinstance(value, (dict, list)):
        return
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        if key in ("configMap", "configMapRef", "configMapKeyRef") and isinstance(item, dict):
            yield "ConfigMap", item.get("name", "")
        elif key in ("secret", "secretRef", "secretKeyRef") and isinstance(item, dict):
            yield "Secret", item.get("secretName") or item.get("name", "")
        else:
            yield from _references(item)
