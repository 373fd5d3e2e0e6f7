"""Prepares the pod templates of an application for the edit loop. Pure.

Each template gets the images that were built, the project's label, and a revision: a hash of everything that its pods
depend on. A new revision makes the workload's controller replace the pods, and tells new pods from old ones.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from hashlib import sha256
from typing import NamedTuple

from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import (
    PROJECT,
    Key,
    add_metadata,
    containers_of,
    key_of,
    template_of,
)

REVISION = "knarr.dev/revision"
"""An annotation of pods."""


class Version(NamedTuple):
    """The image that a service runs. ``token`` changes whenever its pods must be replaced."""

    image: str
    token: str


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


def prepare(
    documents: Sequence[Document],
    project_id: str,
    service_of: Callable[[Document], str | None],
    versions: Mapping[str, Version],
) -> list[Workload]:
    """Change the templates of ``documents`` in place, and describe their workloads."""
    settings = {key_of(document): document for document in documents if document["kind"] in ("ConfigMap", "Secret")}
    workloads = []
    for document in documents:
        if not (template := template_of(document)):
            continue
        key, slots, tokens = key_of(document), [], []
        for container in containers_of(template):
            if {"name", "image"} <= container.keys() and (service := service_of(container) or "") in versions:
                container.update(image=versions[service].image, imagePullPolicy="IfNotPresent")
                tokens.append(versions[service].token)
                if container in template["spec"]["containers"]:
                    slots.append(_slot(template, container, service))
        if tokens and document["apiVersion"] == "apps/v1" and key.kind != "ReplicaSet":
            document["spec"].setdefault("revisionHistoryLimit", 0)  # old revisions would keep their images in use
        if not _accepts_metadata(document):  # its pods can be neither recognized nor replaced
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
        workloads.append(Workload(key, document["apiVersion"], revision, replicas, slots, is_parallel))
    return workloads


def _accepts_metadata(document: Document) -> bool:
    """Whether an object's template may have labels and annotations. The schemas of many custom kinds omit them."""
    if "." not in document["apiVersion"] or not (template := template_of(trial := deepcopy(document))):
        return True
    for section in ("labels", "annotations"):
        add_metadata(template, section, PROJECT, "")
    try:
        from_json(trial)
    except DecodeError:
        return False
    return True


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
