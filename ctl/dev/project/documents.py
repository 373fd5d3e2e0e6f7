"""Reads and labels the documents of Kubernetes objects. Pure."""

from collections.abc import Callable, Sequence
from copy import deepcopy
from typing import Any, NamedTuple

from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.serialization.documents import Document

PLACEHOLDER, PLACEHOLDER_PROGRAM = "knarr-placeholder", "/knarr-placeholder"
"""The first part of the name of an image that ``plan/local.py`` builds for an unbuilt service, and its only file."""
PROJECT = "knarr.dev/project"
"""The label of the objects that ``ctl dev`` has created, and of the pods that it follows."""
SKAFFOLD = "knarr.dev/skaffold"
"""An annotation of the objects that a Skaffold configuration lists."""
CHART = "knarr.dev/chart"
"""An annotation of the objects of a Helm release: its position among the application's releases, from 1."""
WEBHOOK_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")


class Key(NamedTuple):
    """The identity of an object."""

    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind.lower()}/{self.name}"


def key_of(document: Document) -> Key:
    """The key of a document that has its final namespace."""
    return Key(document["kind"], document["metadata"].get("namespace", ""), document["metadata"].get("name", ""))


def chart_of(document: Document) -> str:
    """The value of ``CHART``; empty unless helm deploys the object."""
    return str(((document.get("metadata") or {}).get("annotations") or {}).get(CHART, ""))


def template_of(document: Document) -> Document | None:
    """The pod template of an object, which for a pod is the object itself."""
    template: Any = document
    if document["kind"] != "Pod":
        for key in ("spec", *(("jobTemplate", "spec") if document["kind"] == "CronJob" else ()), "template"):
            template = template.get(key) if isinstance(template, dict) else None
    spec = template.get("spec") if isinstance(template, dict) else None
    return template if isinstance(spec, dict) and spec.get("containers") else None


def defined_by(documents: Sequence[Document]) -> Callable[[Document], bool]:
    """A function that returns whether an object is of a kind that ``documents`` define, like an operator's sample."""
    specs = (item.get("spec") or {} for item in documents if item["kind"] == "CustomResourceDefinition")
    kinds = {(spec.get("group"), (spec.get("names") or {}).get("kind")) for spec in specs}
    return lambda document: (document["apiVersion"].partition("/")[0], document["kind"]) in kinds


def containers_of(template: Document) -> list[Document]:
    """The init containers and containers of a template."""
    return [*(template["spec"].get("initContainers") or ()), *template["spec"]["containers"]]


def add_metadata(document: Document, section: str, key: str, value: str) -> None:
    """Add a label or an annotation. The old mappings stay as they are, because a selector may be one of them."""
    metadata = document.get("metadata") or {}
    document["metadata"] = {**metadata, section: {**(metadata.get(section) or {}), key: value}}


def accepts_metadata(document: Document) -> bool:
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


def is_followed(workload: Document) -> bool:
    """Whether the pods of a workload can get synced files. Those of a CronJob exist too briefly."""
    return workload["kind"] != "CronJob" and accepts_metadata(workload)
