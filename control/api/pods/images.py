"""Find the images that an object refers to, so that they can be protected from pruning.

This module is pure (it does no I/O).
"""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from operator import attrgetter
from typing import Any

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import Kinds, by_name
from knarr.control.api.pods.references import containers_of
from knarr.control.api.serialization.custom_objects import PACKAGE

LIST_NAMESPACE, LIST_NAME, LIST_KEY = "kube-system", "knarr-workload-images", "images"
"""The ConfigMap that lists all workload images, one per line. It exists only with ``ctl up --kubernetes``."""
BUILT_LIST_NAME = "knarr-built-images"
"""The name of the ConfigMap in kube-system that lists the images built by the test kit."""
NAMED_IMAGES = "knarr.dev/images"
"""The annotation with a space-separated list of extra images that an object needs, such as for pods that it starts."""

_TEMPLATED = ("replicationcontrollers", "replicasets", "deployments", "daemonsets", "statefulsets", "jobs")
_POD_SPECS = {
    "Pod": attrgetter("spec"),
    "PodTemplate": attrgetter("template.spec"),
    "CronJob": attrgetter("spec.jobTemplate.spec.template.spec"),
}
_IN_TEMPLATE = attrgetter("spec.template.spec")
KINDS = tuple(map(by_name, ("pods", "podtemplates", "cronjobs", "controllerrevisions", *_TEMPLATED)))
_IMAGE_FIELD = re.compile(r".*[iI]mage(s|Name|Ref|Reference)?")
_REFERENCE = re.compile(r"[\w.:/@\[\]-]{1,512}")


def workload_kinds(kinds: Kinds) -> list[Kind]:
    """Return the kinds that can refer to images. All custom kinds are included, because any might be a workload."""
    return [*KINDS, *(kind for kind in kinds.stored() if kind.custom)]


def images_of(obj: Any) -> set[str]:
    """Return the images in a workload's containers, image volumes and ``knarr.dev/images`` annotation."""
    return _in_spec(obj).union(obj.metadata.annotations.get(NAMED_IMAGES, "").split())


def _in_spec(obj: Any) -> set[str]:
    if obj.DESCRIPTOR.file.package == PACKAGE:
        return _in_json(obj.content.raw)
    if obj.DESCRIPTOR.name == "ControllerRevision":
        return _in_json(obj.data.raw)
    spec = _POD_SPECS.get(obj.DESCRIPTOR.name, _IN_TEMPLATE)(obj)
    volumes = {volume.volumeSource.image.reference for volume in spec.volumes}
    return ({container.image for container in containers_of(spec)} | volumes) - {""}


def _in_json(data: bytes) -> set[str]:
    """Find images in JSON of unknown structure, by looking for fields such as ``image`` or ``sidecarImage``."""
    with suppress(ValueError, RecursionError):
        if b"mage" in data:  # most custom resources need not be parsed
            return {*filter(_REFERENCE.fullmatch, _find(json.loads(data), False))}
    return set()


def _find(value: object, is_image: bool) -> Iterator[str]:
    if isinstance(value, str) and is_image:
        yield value
    elif isinstance(value, list):
        for item in value:
            yield from _find(item, is_image)
    elif isinstance(value, dict):
        if is_image and {"repository", "tag"} <= value.keys():  # as in the values of Helm charts
            yield f"{value.get('registry') or ''}/{value['repository']}:{value['tag']}".lstrip("/")
        for key, item in value.items():
            yield from _find(item, bool(_IMAGE_FIELD.fullmatch(key)) or (is_image and key in ("reference", "name")))
