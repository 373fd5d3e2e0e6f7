"""Reads the manifests of static pods. See Kubernetes' task "Create static Pods"."""

import hashlib
import logging
from collections.abc import Callable, Iterator
from pathlib import Path

from knarr.control.api.defaults import set_defaults
from knarr.control.api.pods.pod_level import default_pod_level_requests
from knarr.control.api.pods.references import containers_of
from knarr.control.api.pods.staticpods import HASH, SOURCE
from knarr.control.api.serialization.decode import DecodeError, from_json
from knarr.control.api.serialization.documents import yaml_documents
from knarr.control.api.storage import claims
from knarr.control.api.validation import validate
from knarr.control.kubelet.storage.projection import objects_of_variables, objects_of_volumes
from knarr.formats.text import decode_source
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class BadManifest(Exception):
    """A file that does not describe a valid static pod."""


def manifests(source: Path) -> Iterator[Path]:
    """Yield ``source`` if it is a file, or else the non-hidden files in that directory. Raises OSError."""
    if source.is_file():
        yield source
    elif source.exists():
        yield from (path for path in sorted(source.iterdir()) if path.is_file() and not path.name.startswith("."))


def read(path: Path, node: str) -> core.Pod:
    """Read a static pod from a manifest file. Raises BadManifest or OSError."""

    def warn(message: str) -> None:
        log.warning("a static pod's manifest loses a value", extra={"path": str(path), "cause": message})

    try:
        return static_pod(decode_source(path.read_bytes()), str(path), node, warn)
    except (DecodeError, UnicodeDecodeError) as err:
        raise BadManifest(str(err)) from err


def static_pod(text: str, path: str, node: str, warn: Callable[[str], None] | None = None) -> core.Pod:
    """Parse and validate a static pod manifest. Raises BadManifest or DecodeError.

    The pod's UID is a hash of the manifest. It stays the same across kubelet restarts, and changes when the manifest
    changes.
    """
    documents = yaml_documents(text, warn=warn)
    if len(documents) != 1:
        raise BadManifest(f"it has {len(documents)} documents: write one pod per file")
    pod: core.Pod = from_json(documents[0], core.Pod)
    if not pod.metadata.name:
        raise BadManifest("metadata.name: Required value")
    set_defaults(pod)
    if pod.spec.resources.limits:  # deriving limits as well could change the QoS class of a pod that is running
        default_pod_level_requests(pod)
    digest = hashlib.sha256(f"{node}\0{path}\0{text}".encode()).hexdigest()[:32]
    metadata = pod.metadata
    metadata.uid = digest
    metadata.name, metadata.namespace = f"{metadata.name}-{node.lower()}", metadata.namespace or "default"
    metadata.annotations.update({SOURCE: "file", HASH: digest})
    pod.spec.nodeName = node
    pod.spec.tolerations.add(operator="Exists", effect="NoExecute")
    pod.status.phase = "Pending"
    if field_errors := validate(pod):
        raise BadManifest("; ".join(f"{error.field}: {error.message}" for error in field_errors))
    if references := sorted(_references(pod)):
        raise BadManifest(f"static pods must not refer to API objects: {', '.join(references)}")
    return pod


def _references(pod: core.Pod) -> Iterator[str]:
    """Yield the API objects that a pod refers to. Static pods must not refer to any."""
    maps, secrets = objects_of_variables(containers_of(pod.spec))
    mounted_maps, mounted_secrets = objects_of_volumes(pod.spec.volumes)
    maps |= mounted_maps
    secrets |= mounted_secrets
    secrets |= {reference.name for reference in pod.spec.imagePullSecrets}
    names = {"configmap": maps, "secret": secrets, "persistentvolumeclaim": set(claims.used_by(pod))}
    for kind, referenced in names.items():
        yield from (f"{kind} {name}" for name in referenced)
    if pod.spec.serviceAccountName:
        yield f"serviceaccount {pod.spec.serviceAccountName}"
