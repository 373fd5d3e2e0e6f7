"""References between Gateway API objects: lookups, ReferenceGrants, and hostname matching."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from knarr.control.api.gateway import fields, names

if TYPE_CHECKING:
    pass


class Cluster(Protocol):
    """Read access to the Gateway API objects, Services, Secrets and Namespaces needed to resolve routes."""

    def list(self, resource: str) -> Iterable[Any]:
        """Return all objects of a Gateway API resource. The result is empty if the CRD is not installed."""

    def get(self, resource: str, key: str) -> Any | None:
        """Return a Service, Secret or Namespace by its key, or None if it does not exist."""


class Problem(NamedTuple):
    """The reason and message for a status condition that reports a failure."""

    reason: str
    message: str


class Reference(NamedTuple):
    """A reference to a Kubernetes object."""

    group: str
    kind: str
    namespace: str
    name: str

    @classmethod
    def parse(cls, ref: Mapping[str, Any], namespace: str, kind: str, group: str = "") -> Reference:
        """Parse an object reference, using ``namespace``, ``kind`` and ``group`` as defaults for missing fields."""
        return cls(ref.get("group", group), ref.get("kind", kind), ref.get("namespace", namespace), ref.get("name", ""))

    @property
    def key(self) -> str:
        """The referenced object's key, as ``namespace/name``."""
        return f"{self.namespace}/{self.name}"

    @property
    def full_kind(self) -> str:
        """``Kind.group``, or ``Kind`` in the core group."""
        return f"{self.kind}.{self.group}".rstrip(".")


def check_grant(cluster: Cluster, kind: str, namespace: str, target: Reference) -> Problem | None:
    """Check that an object of ``kind`` in ``namespace`` may refer to ``target``."""
    if target.namespace == namespace:
        return None
    source = {"group": names.GROUP, "kind": kind, "namespace": namespace}
    for grant in cluster.list(names.GRANTS):
        if grant.metadata.namespace != target.namespace:
            continue
        spec, unsupported = fields.read_spec(grant, fields.GRANT)
        if unsupported or source not in spec.get("from", ()):
            continue
        for to in spec.get("to", ()):
            if (to.get("group", ""), to.get("kind"), to.get("name", target.name)) == (*target[:2], target.name):
                return None
    message = f"no ReferenceGrant allows {kind}s in namespace {namespace} to refer to {target.kind} {target.key}"
    return Problem("RefNotPermitted", message)


def covers(pattern: str, hostname: str) -> bool:
    """Whether every name that ``hostname`` matches is also matched by ``pattern``.

    An empty pattern matches all names, and a wildcard matches one or more labels.
    """
    return pattern in ("", hostname) or (pattern.startswith("*.") and hostname.endswith(pattern[1:]))


def intersect(one: str, other: str) -> bool:
    """Whether some name matches both hostnames."""
    return covers(one, other) or covers(other, one)
