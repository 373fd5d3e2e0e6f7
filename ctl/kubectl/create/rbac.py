"""``ctl create role``, ``clusterrole`` and their bindings."""

from collections.abc import Iterator, Sequence

from knarr.control.api.kinds import UnknownKind, by_name
from knarr.ctl.client.objects.generators import parse_pairs
from knarr.ctl.kubectl.create.common import generator
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.protos.k8s import rbac_v1_pb2 as rbac

GROUP = "rbac.authorization.k8s.io"
VERBS = cli.option(
    "--verb", "verbs", multiple=True, metavar="VERB,...", help="Allowed verb, such as get or list; repeatable."
)
RESOURCES = cli.option(
    "--resource",
    "resources",
    multiple=True,
    metavar="RESOURCE[.GROUP][/SUBRESOURCE],...",
    help="Resource that the rule applies to; repeatable.",
)
NAMES = cli.option(
    "--resource-name",
    "names",
    multiple=True,
    metavar="NAME",
    help="Name of an object that the rule is limited to; repeatable.",
)


def _split_commas(texts: Sequence[str]) -> list[str]:
    return list(dict.fromkeys(word.strip() for text in texts for word in text.split(",") if word.strip()))


def _rules(verbs: Sequence[str], resources: Sequence[str], names: Sequence[str]) -> Iterator[rbac.PolicyRule]:
    """Yield one PolicyRule for each API group among the resources."""
    if not _split_commas(verbs):
        raise CtlError("at least one verb must be specified")
    if not _split_commas(resources):
        raise CtlError("at least one resource must be specified")
    groups: dict[str, list[str]] = {}
    for word in _split_commas(resources):
        group, plural = _resource(word)
        groups.setdefault(group, []).append(plural)
    for group, plurals in sorted(groups.items()):
        yield rbac.PolicyRule(
            verbs=_verbs(verbs), apiGroups=[group], resources=plurals, resourceNames=dict.fromkeys(names)
        )


def _verbs(texts: Sequence[str]) -> list[str]:
    verbs = _split_commas(texts)
    return ["*"] if "*" in verbs else verbs


def _resource(word: str) -> tuple[str, str]:
    """Resolve ``deployments.apps`` or ``pods/log`` to an API group and a resource name. Raises CtlError."""
    name, slash, subresource = word.partition("/")
    if name.partition(".")[0] == "*":
        return name.partition(".")[2], "*" + slash + subresource
    try:
        kind = by_name(name)
    except UnknownKind as err:
        raise CtlError(str(err)) from err
    return kind.group, kind.plural + slash + subresource


@generator("role")
@VERBS
@RESOURCES
@NAMES
def role(verbs: Sequence[str], resources: Sequence[str], names: Sequence[str], name: str = cli.argument()) -> rbac.Role:
    """Create a role: 'ctl create role reader --verb=get,list,watch --resource=pods,deployments.apps'."""
    return rbac.Role(metadata={"name": name}, rules=_rules(verbs, resources, names))


@generator("clusterrole")
@VERBS
@RESOURCES
@NAMES
def cluster_role(
    verbs: Sequence[str],
    resources: Sequence[str],
    names: Sequence[str],
    name: str = cli.argument(),
    urls: Sequence[str] = cli.option(
        "--non-resource-url",
        multiple=True,
        metavar="PATH,...",
        help="URL path that the rule applies to, such as /metrics; repeatable.",
    ),
    aggregated: Sequence[str] = cli.option(
        "--aggregation-rule",
        multiple=True,
        metavar="KEY=VALUE,...",
        help="Combine the rules of the cluster roles with these labels.",
    ),
) -> rbac.ClusterRole:
    """Create a cluster role, which can apply to all namespaces and to cluster-scoped resources."""
    role = rbac.ClusterRole(metadata={"name": name})
    if aggregated:
        rules = {"--verb": verbs, "--resource": resources, "--resource-name": names, "--non-resource-url": urls}
        refuse_with("--aggregation-rule", rules)
        role.aggregationRule.clusterRoleSelectors.add(matchLabels=parse_pairs(aggregated, "--aggregation-rule"))
    elif resources or not urls:
        role.rules.extend(_rules(verbs, resources, names))
    if urls:
        role.rules.add(verbs=_verbs(verbs), nonResourceURLs=_split_commas(urls))
    return role


SUBJECTS = (
    cli.option("--user", "users", multiple=True, metavar="NAME", help="User to bind the role to; repeatable."),
    cli.option("--group", "groups", multiple=True, metavar="NAME", help="Group to bind the role to; repeatable."),
    cli.option(
        "--serviceaccount",
        "accounts",
        multiple=True,
        metavar="NAMESPACE:NAME",
        help="Service account to bind the role to; repeatable.",
    ),
)


def _bind[Binding: (rbac.RoleBinding, rbac.ClusterRoleBinding)](
    binding: Binding, roles: dict[str, str], users: Sequence[str], groups: Sequence[str], accounts: Sequence[str]
) -> Binding:
    """Set a binding's role and subjects. ``roles`` maps role kinds to names, and exactly one name must be set."""
    specified = [(kind, name) for kind, name in roles.items() if name]
    if len(specified) != 1:
        raise CtlError(f"exactly one of {' and '.join('--' + kind.lower() for kind in roles)} must be specified")
    binding.roleRef.apiGroup, (binding.roleRef.kind, binding.roleRef.name) = GROUP, specified[0]
    binding.subjects.extend(subjects_of(users, groups, accounts))
    return binding


def subjects_of(
    users: Sequence[str], groups: Sequence[str], accounts: Sequence[str], default_namespace: str = ""
) -> list[rbac.Subject]:
    """Build RBAC subjects from ``--user``, ``--group`` and ``--serviceaccount``. Raises CtlError."""
    subjects = [rbac.Subject(apiGroup=GROUP, kind="User", name=name) for name in users]
    subjects += [rbac.Subject(apiGroup=GROUP, kind="Group", name=name) for name in groups]
    for account in accounts:
        namespace, colon, name = account.partition(":")
        namespace = namespace or default_namespace
        if not (colon and namespace and name):
            raise CtlError(f'--serviceaccount "{account}" is not of the form NAMESPACE:NAME')
        subjects.append(rbac.Subject(kind="ServiceAccount", namespace=namespace, name=name))
    return subjects


@generator("rolebinding")
@SUBJECTS[0]
@SUBJECTS[1]
@SUBJECTS[2]
def role_binding(
    users: Sequence[str],
    groups: Sequence[str],
    accounts: Sequence[str],
    name: str = cli.argument(),
    role_name: str = cli.option("--role", default="", metavar="NAME", help="Role to bind."),
    cluster_role_name: str = cli.option("--clusterrole", default="", metavar="NAME", help="ClusterRole to bind."),
) -> rbac.RoleBinding:
    """Grant a role to users, groups or service accounts in this namespace."""
    roles = {"ClusterRole": cluster_role_name, "Role": role_name}
    return _bind(rbac.RoleBinding(metadata={"name": name}), roles, users, groups, accounts)


@generator("clusterrolebinding")
@SUBJECTS[0]
@SUBJECTS[1]
@SUBJECTS[2]
def cluster_role_binding(
    users: Sequence[str],
    groups: Sequence[str],
    accounts: Sequence[str],
    name: str = cli.argument(),
    cluster_role_name: str = cli.option("--clusterrole", default="", metavar="NAME", help="ClusterRole to bind."),
) -> rbac.ClusterRoleBinding:
    """Grant a cluster role to users, groups or service accounts, cluster-wide."""
    binding = rbac.ClusterRoleBinding(metadata={"name": name})
    return _bind(binding, {"ClusterRole": cluster_role_name}, users, groups, accounts)
