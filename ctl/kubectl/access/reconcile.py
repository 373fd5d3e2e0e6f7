"""``ctl auth reconcile``: adds the rules and subjects in manifests to the existing roles and bindings."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Any

from knarr.control.api.security.rules import covers
from knarr.control.client import Client, errors
from knarr.ctl.client.command import cluster_command, dry_run, filenames, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.manifests import read_objects
from knarr.ctl.client.objects.resources import apply_namespace
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import rbac_v1_pb2 as rbac
from knarr.protos.k8s.core_v1_pb2 import Namespace

ROLES = (rbac.Role, rbac.ClusterRole)
BINDINGS = (rbac.RoleBinding, rbac.ClusterRoleBinding)
AUTOUPDATE = "rbac.authorization.kubernetes.io/autoupdate"
"""The annotation that protects an object from being reconciled if it is ``false``."""


@cluster_command()
@filenames
@dry_run
@output()
async def reconcile(
    context: Context,
    client: Client,
    files: Sequence[str],
    recursive: bool,
    dry_run: str,
    output_format: str,
    removes_rules: bool = cli.option("--remove-extra-permissions", help="Remove rules that the file lacks."),
    removes_subjects: bool = cli.option("--remove-extra-subjects", help="Remove subjects that the file lacks."),
) -> None:
    """Create the roles and bindings in a file, or add what the existing ones lack. Other kinds are skipped."""
    if not files:
        raise CtlError("must specify one of -f and -k")

    async def reconcile_one(desired: Any) -> tuple[Any, str]:
        apply_namespace(desired, context.current_namespace(), context.namespace is not None)
        name, namespace = desired.metadata.name, desired.metadata.namespace
        try:
            stored = await client.get(type(desired), name, namespace)
        except errors.NotFound:
            return await create(desired), "reconciled"
        if stored.metadata.annotations.get(AUTOUPDATE) == "false":
            cli.echo(f"Warning: {name} is not changed, because its annotation {AUTOUPDATE} is false", err=True)
            return stored, "reconciled"
        is_binding = isinstance(desired, BINDINGS)
        if is_binding and (stored.roleRef.kind, stored.roleRef.name) != (desired.roleRef.kind, desired.roleRef.name):
            if dry_run == "none":  # the role of a binding is immutable
                await client.delete(type(desired), name, namespace=namespace)
            return await create(desired), "reconciled"
        result = merged(stored, desired, removes_subjects if is_binding else removes_rules)
        return await client.update(result) if result != stored and dry_run == "none" else result, "reconciled"

    async def create(obj: Any) -> Any:
        if dry_run != "none":
            return obj
        obj.metadata.ClearField("resourceVersion")
        try:
            return await client.create(obj)
        except errors.NotFound:  # as in kubectl, a missing namespace is created
            await client.create(Namespace(metadata={"name": obj.metadata.namespace}))
            return await client.create(obj)

    objects = [obj for obj in read_objects(files, recursive) if isinstance(obj, ROLES + BINDINGS)]
    await write_each(objects, reconcile_one, output_format, dry_run)


def merged(stored: Any, desired: Any, removes_extras: bool) -> Any:
    """Return a copy of a role or binding that also has everything in ``desired``. Stored labels win, as in kubectl."""
    result = type(stored)()
    result.CopyFrom(stored)
    for field in ("labels", "annotations"):
        getattr(result.metadata, field).update({**getattr(desired.metadata, field), **getattr(stored.metadata, field)})
    if isinstance(desired, BINDINGS):
        if removes_extras:
            result.ClearField("subjects")
        known = {(subject.kind, subject.namespace, subject.name) for subject in result.subjects}
        result.subjects.extend(new for new in desired.subjects if (new.kind, new.namespace, new.name) not in known)
        return result
    if isinstance(desired, rbac.ClusterRole):
        if removes_extras or not desired.HasField("aggregationRule"):
            result.ClearField("aggregationRule")
        for selector in desired.aggregationRule.clusterRoleSelectors:
            if selector not in result.aggregationRule.clusterRoleSelectors:
                result.aggregationRule.clusterRoleSelectors.append(selector)
        if desired.HasField("aggregationRule"):  # a controller writes the rules
            return result
    if removes_extras:
        result.ClearField("rules")
        result.rules.extend(desired.rules)
    else:
        result.rules.extend(rule for rule in _single_rules(desired.rules) if not covers(stored.rules, rule))
    return result


def _single_rules(rules: Iterable[rbac.PolicyRule]) -> Iterator[rbac.PolicyRule]:
    """Split rules into rules that allow one verb on one resource or URL."""
    for rule in rules:
        names = [[name] for name in rule.resourceNames] or [[]]
        for group, resource, verb, name in product(rule.apiGroups, rule.resources, rule.verbs, names):
            yield rbac.PolicyRule(apiGroups=[group], resources=[resource], verbs=[verb], resourceNames=name)
        for url, verb in product(rule.nonResourceURLs, rule.verbs):
            yield rbac.PolicyRule(nonResourceURLs=[url], verbs=[verb])
