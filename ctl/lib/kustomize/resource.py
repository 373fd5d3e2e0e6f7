"""An object that a kustomization changes: its data and its former names. This module is pure (it does no I/O)."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize.scalars import as_text

DEFAULT_NAMESPACE = "default"
CLUSTER_SCOPE = "(cluster)"
"""The placeholder namespace in the IDs of cluster-scoped objects."""
OBJECT_LENGTH_MAX = 8 << 20
"""The number of characters to which replacements and JSON patches may grow an object. Each of them can double it."""

_CLUSTER_SCOPED = frozenset(
    (group, version, kind)
    for group, versions, kinds in (
        ("", "v1", "ComponentStatus Namespace Node PersistentVolume"),
        ("admissionregistration.k8s.io", "v1 v1beta1", "MutatingWebhookConfiguration ValidatingWebhookConfiguration"),
        ("apiextensions.k8s.io", "v1 v1beta1", "CustomResourceDefinition"),
        ("apiregistration.k8s.io", "v1 v1beta1", "APIService"),
        ("certificates.k8s.io", "v1 v1beta1", "CertificateSigningRequest"),
        ("flowcontrol.apiserver.k8s.io", "v1beta1", "FlowSchema PriorityLevelConfiguration"),
        ("networking.k8s.io", "v1 v1beta1", "IngressClass"),
        ("node.k8s.io", "v1 v1beta1", "RuntimeClass"),
        ("policy", "v1beta1", "PodSecurityPolicy"),
        ("rbac.authorization.k8s.io", "v1 v1beta1", "ClusterRole ClusterRoleBinding"),
        ("scheduling.k8s.io", "v1 v1beta1", "PriorityClass"),
        ("storage.k8s.io", "v1 v1beta1", "CSIDriver CSINode StorageClass VolumeAttachment"),
    )
    for version in versions.split()
    for kind in kinds.split()
)


class KustomizeError(CtlError):
    """The kustomization cannot be built."""


class NeedsKustomize(KustomizeError):
    """The kustomization uses a feature that only the real kustomize supports."""


class Type(NamedTuple):
    """Group, version and kind. In a selector, "" matches all."""

    group: str = ""
    version: str = ""
    kind: str = ""

    def fits(self, selector: Type) -> bool:
        """Whether ``selector`` matches this type."""
        return (
            selector.kind in ("", self.kind)
            and selector.group in ("", self.group)
            and selector.version in ("", self.version)
        )


class Id(NamedTuple):
    """A current or former ID of an object. ``namespace`` is ``default`` if the object has none."""

    type: Type
    name: str
    namespace: str

    def __str__(self) -> str:
        where = "" if self.namespace in (DEFAULT_NAMESPACE, CLUSTER_SCOPE) else f" in {self.namespace}"
        return f"{self.type.kind} {self.name}{where}"


def type_of(data: Mapping[str, Any]) -> Type:
    """Return an object's group, version and kind."""
    group, _, version = str(data.get("apiVersion") or "").rpartition("/")
    return Type(group, version, str(data.get("kind") or ""))


@dataclass(eq=False)
class Resource:
    """A Kubernetes object in a kustomization, with its previous IDs and the name prefixes and suffixes it received."""

    data: dict[str, Any]
    earlier: list[Id] = field(default_factory=list)
    prefixes: list[str] = field(default_factory=list)
    suffixes: list[str] = field(default_factory=list)
    behavior: str = ""
    is_hashed: bool = False
    """Whether the name gets a hash of the content as suffix."""

    @property
    def metadata(self) -> dict[str, Any]:
        """The object's metadata, created if there is none."""
        if not isinstance(self.data.get("metadata"), dict):
            self.data["metadata"] = {}
        metadata: dict[str, Any] = self.data["metadata"]
        return metadata

    @property
    def name(self) -> str:
        """The current name."""
        return str(self.metadata.get("name") or "")

    @property
    def namespace(self) -> str:
        """The object's ``metadata.namespace``, or an empty string."""
        return str(self.metadata.get("namespace") or "")

    @property
    def type(self) -> Type:
        """The object's current group, version and kind."""
        return type_of(self.data)

    @property
    def is_namespaced(self) -> bool:
        """Whether the object's kind is namespaced. As in kustomize, unknown kinds count as namespaced."""
        return self.type not in _CLUSTER_SCOPED

    @property
    def id(self) -> Id:
        """The object's current type, name and namespace."""
        return Id(self.type, self.name, (self.namespace or DEFAULT_NAMESPACE) if self.is_namespaced else CLUSTER_SCOPE)

    @property
    def ids(self) -> list[Id]:
        """All ids of the object, the original one first."""
        return [*self.earlier, self.id]

    @property
    def subjects(self) -> list[dict[str, Any]]:
        """The subjects of a role binding, or an empty list for other kinds."""
        subjects = self.data.get("subjects") if self.type.kind in ("RoleBinding", "ClusterRoleBinding") else None
        return [subject for subject in subjects if isinstance(subject, dict)] if isinstance(subjects, list) else []

    def normalize_annotations(self) -> None:
        """Convert annotation values to strings, and drop an empty ``annotations`` field, as kustomize does."""
        annotations = self.pairs("annotations")
        self.metadata.pop("annotations", None)
        if annotations:
            self.metadata["annotations"] = annotations

    def pairs(self, member: str) -> dict[str, str]:
        """Return the labels or annotations as text. Raises KustomizeError if they are not a mapping."""
        pairs = self.metadata.get(member) or {}
        if not isinstance(pairs, dict):
            raise KustomizeError(f"{self.id}: metadata.{member} must be a mapping, such as {{app: web}}")
        return {key: as_text(value) for key, value in pairs.items()}

    def require_room(self, length: int) -> None:
        """Raise CtlError if the object would be too large with ``length`` more characters."""
        if len(repr(self.data)) + length > OBJECT_LENGTH_MAX:
            problem = f"{self.id} grows to more than {OBJECT_LENGTH_MAX >> 20} MiB"
            raise CtlError(f"{problem}: look for replacements or patches that copy a field into itself")

    def remember(self) -> None:
        """Record the current ID, so that references to it can be updated."""
        self.earlier.append(self.id)


class Resources:
    """The objects of a kustomization, in order. Lookups use an index of names, so their cost is independent of the
    number of objects."""

    def __init__(self) -> None:
        self._ordered: dict[Resource, None] = {}
        self._by_name: dict[str, dict[Resource, None]] = {}

    def __iter__(self) -> Iterator[Resource]:
        return iter(self._ordered)

    def __contains__(self, resource: Resource) -> bool:
        return resource in self._ordered

    def add(self, more: Iterable[Resource]) -> None:
        """Append ``more``. Raises KustomizeError if an object exists already."""
        for resource in more:
            if self.with_current_id(resource.id):
                raise KustomizeError(f"duplicate {resource.id}: may not add resource with an already registered id")
            self._ordered[resource] = None
            self.index(resource)

    def remove(self, resource: Resource) -> None:
        """Remove an object."""
        del self._ordered[resource]

    def index(self, resource: Resource) -> None:
        """Record the names of an object. Call it after a change that may rename the object."""
        for name in (resource.name, *(known.name for known in resource.earlier)):
            self._by_name.setdefault(name, {})[resource] = None

    def named(self, name: str) -> list[Resource]:
        """The objects that have or had this name."""
        return [resource for resource in self._by_name.get(name, ()) if resource in self._ordered]

    def with_id(self, resource_id: Id) -> list[Resource]:
        """The objects that have or had this ID."""
        return [resource for resource in self.named(resource_id.name) if resource_id in resource.ids]

    def with_current_id(self, resource_id: Id) -> list[Resource]:
        """The objects that have this ID now."""
        return [resource for resource in self.named(resource_id.name) if resource.id == resource_id]
