"""Describe roles, their bindings and service accounts, and list the rules of a role."""

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.describers.common import Lines, events, mapping, table, visible_annotations
from knarr.control.api.printers.common import NONE

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole, ClusterRoleBinding, Role, RoleBinding

COLUMNS = ("Resources", "Non-Resource URLs", "Resource Names", "Verbs")


def describe_role(role: Role | ClusterRole, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a role and its rules."""
    return [*_head(role), "PolicyRule:", *table([COLUMNS, *rows(role.rules)])]


def describe_binding(
    binding: RoleBinding | ClusterRoleBinding, recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """Describe a role binding: its role and its subjects."""
    role = ["Role:", f"  Kind:\t{binding.roleRef.kind}", f"  Name:\t{binding.roleRef.name}"]
    subjects = [(subject.kind, subject.name, subject.namespace) for subject in binding.subjects]
    return [*_head(binding), *role, "Subjects:", *table([("Kind", "Name", "Namespace"), *subjects])]


def describe_service_account(
    account: core.ServiceAccount, recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """Describe a service account and its image pull secrets."""
    meta = account.metadata
    names = [secret.name for secret in account.imagePullSecrets] or [NONE]
    pulls = [f"Image pull secrets:\t{names[0]}", *(f"                   \t{name}" for name in names[1:])]
    name, *labels = _head(account)
    return [name, f"Namespace:\t{meta.namespace}", *labels, *pulls, *events(recent_events, now_s)]


def _head(obj: ApiObject) -> Lines:
    """Format an object's name, labels and annotations. Like kubectl, leave out the namespace."""
    meta = obj.metadata
    labels = mapping("Labels", meta.labels), mapping("Annotations", visible_annotations(meta))
    return [f"Name:\t{meta.name}", *labels[0], *labels[1]]


def rows(rules: Iterable[Any]) -> list[tuple[str, str, str, str]]:
    """Convert RBAC rules to table rows of (resource, non-resource URL, resource name, verbs).

    The verbs of a resource are combined in one row. As in kubectl, URLs get a separate row for each rule and verb.
    """
    verbs_of: dict[tuple[str, str, str, str], list[str]] = {}
    for number, rule in enumerate(rules):
        for verb in rule.verbs:
            for group, resource, name, url in _targets(rule):
                known = verbs_of.setdefault((group, resource, name, url and f"{url}] {number:05} {verb}"), [])
                if verb not in known:
                    known.append(verb)
    ordered = sorted((f"{' '.join(verbs)}]", *(f"{part}]" for part in key)) for key, verbs in verbs_of.items())
    return [_row(*(cell.partition("]")[0] for cell in cells)) for cells in ordered]


def _targets(rule: Any) -> Iterator[tuple[str, str, str, str]]:
    """Yield (group, resource, name, URL) for everything that a PolicyRule, ResourceRule or NonResourceRule covers."""
    for group in getattr(rule, "apiGroups", ()):
        for resource in rule.resources:
            yield from ((group, resource, name, "") for name in rule.resourceNames or [""])
    yield from (("", "", "", url) for url in getattr(rule, "nonResourceURLs", ()))


def _row(verbs: str, group: str, resource: str, name: str, url: str) -> tuple[str, str, str, str]:
    word, slash, part = resource.partition("/")
    full = f"{word}.{group}{slash}{part}" if group else resource
    return full, f"[{url}]", f"[{name}]", f"[{verbs}]"
