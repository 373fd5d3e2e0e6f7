"""Extract the supported settings from the kubeadm patches in a kind config.

The ``take_*`` functions remove the keys that they handle, so that the caller can warn about the rest. This module is
pure (it does no I/O).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import PurePosixPath
from typing import Any

from knarr.control.api.serialization.errors import DecodeError
from knarr.control.api.serialization.parsing import yaml_documents
from knarr.control.kubelet.config.settings import TABLE
from knarr.ctl.kind.config import JsonPatch
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.upstream.binaries import Version

Document = dict[str, Any]
Warn = Callable[[str, str], None]
"""A callback that reports a warning, given a config key and a message."""

PROGRAMS = {
    "apiServer": "kube-apiserver",
    "controllerManager": "kube-controller-manager",
    "scheduler": "kube-scheduler",
}
KUBEADM = "kubeadm.k8s.io"
KUBEADM_VERSIONS = (((1, 36), "v1beta4"), ((1, 23), "v1beta3"), ((0, 0), "v1beta2"))
"""Pairs of (minimum Kubernetes version, the kubeadm config version that kind uses), newest first."""
OTHER_API_VERSIONS = {
    "KubeletConfiguration": "kubelet.config.k8s.io/v1beta1",
    "KubeProxyConfiguration": "kubeproxy.config.k8s.io/v1alpha1",
}
NODE_FIELDS = ("taints", "kubeletExtraArgs", "criSocket", "name")
PROGRAM_FIELDS = ("extraArgs", "extraVolumes", "certSANs")
MISPLACED_FIELDS = {
    "InitConfiguration": NODE_FIELDS,
    "JoinConfiguration": NODE_FIELDS,
    "ClusterConfiguration": (*PROGRAM_FIELDS, *NODE_FIELDS, "nodeRegistration"),
}
"""The fields that are often put by mistake at the top of a patch. kubeadm ignores them there."""
KUBELET_FIELDS = {setting.flag or setting.field: setting.field for setting in TABLE if setting.field}
"""Maps kubelet flags to the KubeletConfiguration fields that knarr supports."""


@dataclass
class Patch:
    """A kubeadm merge patch. ``key`` is its location in the kind config, for use in messages."""

    key: str
    kind: str
    api_version: str
    body: Document


@dataclass
class NodeRequests:
    """The node settings that kubeadm patches request. ``taints`` is None if the default taints apply."""

    labels: dict[str, str] = field(default_factory=dict)
    taints: list[str] | None = None
    pods_max: str = ""
    kubelet: Document = field(default_factory=dict)


@dataclass
class ProgramRequests:
    """The extra flags and volumes for a control plane component. ``volumes`` maps container paths to node paths."""

    flags: list[tuple[str, str]] = field(default_factory=list)
    volumes: dict[PurePosixPath, PurePosixPath] = field(default_factory=dict)


@dataclass
class ClusterRequests:
    """The control plane settings that kubeadm patches request. ``names`` lists extra API server certificate SANs."""

    programs: dict[str, ProgramRequests] = field(default_factory=dict)
    names: list[str] = field(default_factory=list)


def read_patches(prefix: str, texts: Sequence[str], json_patches: Sequence[JsonPatch], warn: Warn) -> list[Patch]:
    """Parse kubeadm merge patches and JSON patches. ``prefix`` locates them in the kind config. Raises CtlError."""
    patches = []
    for index, text in enumerate(texts):
        key = f"{prefix}kubeadmConfigPatches[{index}]"
        for body in _documents(key, text, dict, warn):
            kind = str(body.pop("kind", ""))
            api_version = _text(body.pop("apiVersion", None))
            body.pop("metadata", None)
            patches.append(Patch(key, kind, api_version, body))
    for index, patch in enumerate(json_patches):
        key = f"{prefix}kubeadmConfigPatchesJSON6902[{index}]"
        api_version = f"{patch.group}/{patch.version}" if patch.group else patch.version
        for operations in _documents(key, patch.patch, list, warn):
            patches += [Patch(key, patch.kind, api_version, _as_merge_patch(key, item)) for item in operations]
    return patches


def written_versions(kind: str, kubernetes: Version | None) -> list[str]:
    """Return the apiVersions that a patch for a kubeadm config object may have. The kind tool ignores other patches.

    If the Kubernetes version is unknown, both v1beta3 and v1beta4 of kubeadm's API are accepted.
    """
    if kind in OTHER_API_VERSIONS:
        return [OTHER_API_VERSIONS[kind]]
    if kubernetes is None:
        return [f"{KUBEADM}/v1beta3", f"{KUBEADM}/v1beta4"]
    version = next(version for since, version in KUBEADM_VERSIONS if kubernetes >= since)
    return [f"{KUBEADM}/{version}"]


def _documents(key: str, text: str, expected: type, warn: Warn) -> list[Any]:
    try:
        documents = yaml_documents(text, warn=partial(warn, key))
    except DecodeError as err:
        raise CtlError(f"{key} is not valid YAML: {err}") from err
    if not all(isinstance(document, expected) for document in documents):
        raise CtlError(f"{key} must be a YAML {'mapping' if expected is dict else 'list'}")
    return documents


def _as_merge_patch(key: str, operation: object) -> Document:
    """Convert a JSON patch ``add`` or ``replace`` operation to an equivalent merge patch."""
    if not isinstance(operation, dict) or not str(operation.get("path")).startswith("/"):
        raise CtlError(f"{key}: each operation needs an op, and a path that begins with /")
    if operation.get("op") not in ("add", "replace"):
        return {f"{operation.get('op')} {operation['path']}": True}  # no reader takes it, so it is reported
    value = operation.get("value")
    first, *steps = (step.replace("~1", "/").replace("~0", "~") for step in operation["path"].split("/")[1:])
    for step in reversed(steps):
        # Any list index means a new item, because the patched lists start out empty.
        value = [value] if step == "-" or step.isdecimal() else {step: value}
    return {first: value}


def take_node_requests(patch: Patch, requests: NodeRequests) -> None:
    """Move the supported node and kubelet settings from a kubeadm patch into ``requests``. Raises CtlError."""
    if patch.kind == "KubeletConfiguration":
        requests.pods_max = _text(patch.body.pop("maxPods", requests.pods_max))
        for name in patch.body.keys() & KUBELET_FIELDS.values():
            requests.kubelet[name] = patch.body.pop(name)
        return
    registration = _section(patch, patch.body, "nodeRegistration")
    if (taints := registration.pop("taints", None)) is not None:
        requests.taints = [
            f"{taint.get('key')}={_text(taint.get('value'))}:{taint.get('effect')}"
            for taint in _mappings(patch, "taints", taints)
        ]
    flags = dict(_take_flags(patch, registration, "kubeletExtraArgs"))
    for label in filter(None, map(str.strip, flags.pop("node-labels", "").split(","))):
        name, _, value = label.partition("=")
        requests.labels[name] = value
    if taint_texts := flags.pop("register-with-taints", ""):
        requests.taints = taint_texts.split(",")
    requests.pods_max = flags.pop("max-pods", requests.pods_max)
    for name in flags.keys() & KUBELET_FIELDS.keys():
        requests.kubelet[KUBELET_FIELDS[name]] = flags.pop(name)
    registration["kubeletExtraArgs"] = flags


def take_cluster_requests(patch: Patch, requests: ClusterRequests) -> None:
    """Move the supported settings from a ClusterConfiguration patch into ``requests``. Raises CtlError."""
    for key, program in PROGRAMS.items():
        section = _section(patch, patch.body, key)
        own = requests.programs.setdefault(program, ProgramRequests())
        own.flags += _take_flags(patch, section, "extraArgs")
        for volume in _mappings(patch, "extraVolumes", section.pop("extraVolumes", None) or []):
            own.volumes[PurePosixPath(_text(volume.get("mountPath")))] = PurePosixPath(_text(volume.get("hostPath")))
    names = patch.body["apiServer"].pop("certSANs", None) or []
    if not isinstance(names, list):
        raise CtlError(f"{patch.key}: certSANs must be a list")
    requests.names += map(_text, names)


def _section(patch: Patch, parent: Document, key: str) -> Document:
    section = parent.get(key) or {}
    parent[key] = section
    if not isinstance(section, dict):
        raise CtlError(f"{patch.key}: {key} must be a mapping")
    return section


def _mappings(patch: Patch, key: str, items: object) -> list[Document]:
    if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
        raise CtlError(f"{patch.key}: {key} must be a list of mappings")
    return items


def _take_flags(patch: Patch, section: Document, key: str) -> list[tuple[str, str]]:
    """Remove and return the extra flags under ``key``, which are a mapping in kubeadm v1beta3 and a list in v1beta4."""
    flags = section.pop(key, None) or {}
    if isinstance(flags, dict):
        return [(str(name), _text(value)) for name, value in flags.items() if value is not None]
    return [(_text(item.get("name")), _text(item.get("value"))) for item in _mappings(patch, key, flags)]


def _text(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)
