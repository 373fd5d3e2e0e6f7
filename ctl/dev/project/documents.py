"""Helpers for inspecting and labeling Kubernetes objects in dict form. This module is pure (it does no I/O)."""

from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from typing import Any, NamedTuple

from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.kinds import KINDS
from knarr.control.api.serialization.documents import Document

PLACEHOLDER_PROGRAM = "/knarr-placeholder"
"""The path of the idle program in the placeholder image that ``ctl dev --local`` uses."""
PROJECT = "knarr.dev/project"
"""The label that holds the project ID, on objects that ``ctl dev`` creates and pods that it tracks."""
SKAFFOLD = "knarr.dev/skaffold"
"""The annotation that marks objects deployed from a Skaffold configuration."""
CHART = "knarr.dev/chart"
"""The annotation that identifies an object's Helm release by its 1-based position in the list of releases."""
UNKNOWN_KIND = "knarr.dev/unknown-kind"
"""The annotation that marks an object of an unknown kind."""
SWITCH = "knarr.dev/switch"
"""The annotation that records which Helm value disables an object of a rendered chart."""
OMITTED = "knarr.dev/omitted"
"""The annotation that marks an object to skip if the cluster does not serve its kind."""
SETTINGS = ("ConfigMap", "Secret")
"""The kinds that hold pod configuration. A change to their content replaces the pods that use them."""
_BUILT_IN_GROUPS = {"extensions", *(kind.group for kind in KINDS)}
WEBHOOK_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")


class Key(NamedTuple):
    """Identifies a Kubernetes object by its kind, namespace and name."""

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
    """Return a document's kind, namespace and name. Its namespace must already have been assigned."""
    kind = document["kind"]
    metadata = document["metadata"]
    return Key(kind, metadata.get("namespace", ""), metadata.get("name", ""))


def chart_of(document: Document) -> str:
    """Return the number of the object's Helm release, or an empty string if Helm does not deploy the object."""
    return str(value_at(document, "metadata", "annotations", CHART) or "")


def template_of(document: Document) -> Document | None:
    """Return a workload's pod template, the object itself for a Pod, or None if there is no template."""
    template: Any = document
    if document["kind"] == "CronJob":
        template = value_at(document, "spec", "jobTemplate", "spec", "template")
    elif document["kind"] != "Pod":
        template = value_at(document, "spec", "template")
    containers = value_at(template, "spec", "containers")
    return template if containers and isinstance(containers, list) else None


def value_at(value: Any, *keys: str) -> Any:
    """Look up a path of keys in nested dicts. Return None if any step is missing or is not a dict."""
    for key in keys:
        if not isinstance(value, dict):
            return None
        value = value.get(key)
    return value


def group_of(api_version: str) -> str:
    """Return the group part of an apiVersion, or an empty string for the core group."""
    return api_version.rpartition("/")[0]


def is_custom(api_version: str) -> bool:
    """Return whether an apiVersion belongs to a group that is not built into Kubernetes."""
    return group_of(api_version) not in _BUILT_IN_GROUPS


def settings_in(value: object, namespace: str) -> Iterator[tuple[Key, str, Document]]:
    """Yield (object key, field name, field value) for each ConfigMap or Secret reference in a pod spec."""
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
    """Return a predicate that tests whether an object's kind is defined by a CRD in ``documents``."""
    specs = [item.get("spec") for item in documents if item["kind"] == "CustomResourceDefinition"]
    kinds = {(value_at(spec, "group"), value_at(spec, "names", "kind")) for spec in specs}
    return lambda document: (document["apiVersion"].partition("/")[0], document["kind"]) in kinds


def containers_of(template: Document) -> list[Document]:
    """The init containers and containers of a template."""
    spec = template["spec"]
    init_containers = spec.get("initContainers") or ()
    return [*init_containers, *spec["containers"]]


def containers_in(document: Document) -> list[Document]:
    """The init containers and containers of an object. The list is empty if the object is not a workload."""
    template = template_of(document)
    return containers_of(template) if template else []


def images_of(documents: Sequence[Document]) -> dict[str, list[str]]:
    """Map each container image to the names of the workloads that run it, sorted by image."""
    images: dict[str, list[str]] = {}
    for document in documents:
        for container in containers_in(document):
            if container.get("image"):
                images.setdefault(container["image"], []).append(value_at(document, "metadata", "name") or "")
    return dict(sorted(images.items()))


def name_empty_images(documents: Sequence[Document]) -> None:
    """Set each missing container image to a placeholder named after the workload, such as ``<web>``.

    Custom resources are skipped, because their operator may supply the image.
    """
    for document in documents:
        if is_custom(document["apiVersion"]):
            continue
        workload = value_at(document, "metadata", "name")
        empty = [container for container in containers_in(document) if not container.get("image")]
        for container in empty:
            suffix = f"-{container.get('name')}" if len(empty) > 1 else ""
            container["image"] = f"<{workload}{suffix}>"


def add_metadata(document: Document, section: str, key: str, value: str) -> None:
    """Add a label or an annotation to a document."""
    # Copy the mappings, because a selector may share the same dict.
    metadata = document.get("metadata") or {}
    entries = metadata.get(section) or {}
    document["metadata"] = {**metadata, section: {**entries, key: value}}


def accepts_metadata(document: Document) -> bool:
    """Return whether an object's schema allows labels and annotations in its pod template. Many CRDs do not."""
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
    """Return whether files can be synced into a workload's pods. CronJob pods are too short-lived for that."""
    return workload["kind"] != "CronJob" and accepts_metadata(workload)
