"""Reads and labels the documents of Kubernetes objects. Pure."""

from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from typing import Any, NamedTuple

from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.kinds import KINDS
from knarr.control.api.serialization.documents import Document

PLACEHOLDER_PROGRAM = "/knarr-placeholder"
"""The only file of the image that ``plan/local.py`` builds for an unbuilt service."""
PROJECT = "knarr.dev/project"
"""The label of the objects that ``ctl dev`` has created, and of the pods that it follows."""
SKAFFOLD = "knarr.dev/skaffold"
"""An annotation of the objects that a Skaffold configuration lists."""
CHART = "knarr.dev/chart"
"""An annotation of a Helm release's objects: its position among all releases, from 1."""
UNKNOWN_KIND = "knarr.dev/unknown-kind"
"""An annotation of the objects of unknown kinds: the chart's value that enables it, if any."""
OMITTED = "knarr.dev/omitted"
"""An annotation of the objects without which the rest is deployed, if their kind is unknown."""
SETTINGS = ("ConfigMap", "Secret")
"""The kinds whose content is part of the revision of the pods that use them."""
_BUILT_IN_GROUPS = {"extensions", *(kind.group for kind in KINDS)}
WEBHOOK_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")


class Key(NamedTuple):
    """The identity of an object."""

    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind.lower()}/{self.name}"

    @property
    def qualified(self) -> str:
        """The arguments that select the object in a command, such as ``secret/db -n shop``."""
        return f"{self} -n {self.namespace}" if self.namespace else str(self)


def key_of(document: Document) -> Key:
    """The key of a document that has its final namespace."""
    kind = document["kind"]
    metadata = document["metadata"]
    return Key(kind, metadata.get("namespace", ""), metadata.get("name", ""))


def chart_of(document: Document) -> str:
    """The value of ``CHART``; empty unless helm deploys the object."""
    metadata = document.get("metadata") or {}
    annotations = metadata.get("annotations") or {}
    return str(annotations.get(CHART, ""))


def template_of(document: Document) -> Document | None:
    """The pod template of an object, which for a pod is the object itself."""
    template: Any = document
    if document["kind"] == "CronJob":
        template = value_at(document, "spec", "jobTemplate", "spec", "template")
    elif document["kind"] != "Pod":
        template = value_at(document, "spec", "template")
    has_containers = bool(value_at(template, "spec", "containers"))
    return template if has_containers else None


def value_at(value: Any, *keys: str) -> Any:
    """The value at a path of keys; None if the path leads through anything but mappings."""
    for key in keys:
        if not isinstance(value, dict):
            return None
        value = value.get(key)
    return value


def group_of(api_version: str) -> str:
    """The API group; empty for the core group."""
    return api_version.rpartition("/")[0]


def is_custom(api_version: str) -> bool:
    """Whether a group is not one of those that Kubernetes has, or once had."""
    return group_of(api_version) not in _BUILT_IN_GROUPS


def settings_in(value: object, namespace: str) -> Iterator[tuple[Key, str, Document]]:
    """The ConfigMaps and Secrets that a pod spec uses, each with its field's name and value."""
    if isinstance(value, list):
        for item in value:
            yield from settings_in(item, namespace)
    elif isinstance(value, dict):
        for field, item in value.items():
            if not isinstance(item, dict):
                yield from settings_in(item, namespace)
            elif field in ("configMap", "configMapRef", "configMapKeyRef"):
                yield Key("ConfigMap", namespace, item.get("name", "")), field, item
            elif field in ("secret", "secretRef", "secretKeyRef"):
                name = item.get("secretName") or item.get("name", "")
                yield Key("Secret", namespace, name), field, item
            else:
                yield from settings_in(item, namespace)


def defined_by(documents: Sequence[Document]) -> Callable[[Document], bool]:
    """A function that returns whether an object is of a kind that ``documents`` define.

    An operator's sample is such an object.
    """
    kinds = set()
    for definition in documents:
        if definition["kind"] == "CustomResourceDefinition":
            spec = definition.get("spec") or {}
            names = spec.get("names") or {}
            kinds.add((spec.get("group"), names.get("kind")))

    def is_defined(document: Document) -> bool:
        group = document["apiVersion"].partition("/")[0]
        return (group, document["kind"]) in kinds

    return is_defined


def containers_of(template: Document) -> list[Document]:
    """The init containers and containers of a template."""
    spec = template["spec"]
    init_containers = spec.get("initContainers") or ()
    return [*init_containers, *spec["containers"]]


def images_of(documents: Sequence[Document]) -> dict[str, list[str]]:
    """The images in alphabetical order, each with the names of the workloads that run it."""
    images: dict[str, list[str]] = {}
    for document in documents:
        template = template_of(document)
        if not template:
            continue
        metadata = document.get("metadata") or {}
        for container in containers_of(template):
            if container.get("image"):
                images.setdefault(container["image"], []).append(metadata.get("name", ""))
    return dict(sorted(images.items()))


def name_empty_images(documents: Sequence[Document]) -> None:
    """Give each container without an image a placeholder such as ``<web>``, in place.

    Its name is the workload's, so that each gets its own build. An operator may supply the image
    of a custom resource.
    """
    for document in documents:
        template = template_of(document)
        if not template or is_custom(document["apiVersion"]):
            continue
        workload = value_at(document, "metadata", "name")
        empty = [container for container in containers_of(template) if not container.get("image")]
        for container in empty:
            suffix = f"-{container.get('name')}" if len(empty) > 1 else ""
            container["image"] = f"<{workload}{suffix}>"


def add_metadata(document: Document, section: str, key: str, value: str) -> None:
    """Add a label or an annotation.

    The old mappings stay as they are, because a selector may be one of them.
    """
    metadata = document.get("metadata") or {}
    entries = metadata.get(section) or {}
    document["metadata"] = {**metadata, section: {**entries, key: value}}


def accepts_metadata(document: Document) -> bool:
    """Whether an object's template may have labels and annotations.

    The schemas of many custom kinds omit them.
    """
    if "." not in document["apiVersion"]:
        return True
    trial = deepcopy(document)
    template = template_of(trial)
    if not template:
        return True
    for section in ("labels", "annotations"):
        add_metadata(template, section, PROJECT, "")
    try:
        from_json(trial)
    except DecodeError:
        return False
    return True


def is_followed(workload: Document) -> bool:
    """Whether the pods of a workload can get synced files. Those of a CronJob exist too briefly."""
    return workload["kind"] != "CronJob" and accepts_metadata(workload)
