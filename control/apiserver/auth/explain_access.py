"""Explains why a user may or may not make a request: the role that allows it, or the roles that would."""

import re
import shlex
from collections.abc import Iterator

from knarr.control.api.security.rules import allows
from knarr.control.apiserver.auth import rbac
from knarr.control.apiserver.auth.authorization import is_allowed, is_allowed_for_component
from knarr.control.apiserver.auth.default_roles import GROUPS
from knarr.control.apiserver.identity import AUTHENTICATED, MASTERS, User
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import prefix_of
from knarr.control.insight.formatting import because, join_names
from knarr.protos.k8s import rbac_v1_pb2
from knarr.protos.knarr import insight_pb2 as pb

ACCOUNT = "system:serviceaccount:"
COMPONENT_ROLE_PREFIXES = ("system:", "knarr:", "kubeadm:")
"""The name prefixes of component roles, which are never suggested as roles to grant to a user."""


def why_access(user: User, request: Attributes, feed: Feed, sees_roles: bool) -> pb.WhyResponse:
    """Explain whether ``user`` may make ``request``. ``sees_roles`` is whether the caller may read roles."""
    action = f"{request.verb} {request.resource}" + (f" {request.name!r}" if request.name else "")
    scope = f"in namespace {request.namespace}" if request.namespace else "at the cluster scope"
    if is_allowed(user, request, feed):
        return pb.WhyResponse(
            summary=f"{user.name} may {action} {scope}.",
            reasons=_allow_reasons(user, request, feed) if sees_roles else (),
        )
    response = pb.WhyResponse(summary=f"{user.name} may not {action} {scope}: no role allows it.", is_problem=True)
    if not sees_roles:
        response.reasons.append(because("Ask an administrator: you may not read the roles."))
        return response
    roles = (binding.roleRef for binding, _ in _bindings(user, request, feed))
    held = [f"{role.kind} {role.name}" for role in roles if AUTHENTICATED not in GROUPS.get(role.name, ())]
    response.reasons.append(because(f"Roles of {user.name} in that scope: {join_names(sorted(set(held)))}."))
    missing = list(dict.fromkeys(_candidate_roles(request, feed)))
    if missing:
        response.reasons.append(because(f"These roles allow it: {join_names([name for _, name in missing])}."))
    # Nobody should be told to grant everything in order to allow one request.
    grantable = [role for role in missing if role != ("clusterrole", "cluster-admin") or request.resource == "*"]
    if grantable:
        command = _binding_command(user, request, *grantable[0])
        response.next.add(command=command, purpose=f"grant this role to {user.name}")
        return response
    plural, slash, subresource = request.resource.partition("/")
    resource = (f"{plural}.{request.group}" if request.group else plural) + slash + subresource
    role = f"{request.verb}-{resource}".replace("/", "-").replace("*", "all")
    create = shlex.join(["ctl", "create", "clusterrole", role, f"--verb={request.verb}", f"--resource={resource}"])
    command = f"{create} && {_binding_command(user, request, 'clusterrole', role)}"
    response.next.add(command=command, purpose=f"create a role that allows only this, and grant it to {user.name}")
    return response


def _binding_command(user: User, request: Attributes, flag: str, role: str) -> str:
    """The command that grants the user a role in the scope of the request."""
    name = re.sub("[/%]", "-", user.name.removeprefix(ACCOUNT).removeprefix(f"{request.namespace}:"))
    subject = f"--user={user.name}"
    if user.name.startswith(ACCOUNT):
        subject = f"--serviceaccount={user.name.removeprefix(ACCOUNT)}"
    kind, where = ("rolebinding", f" -n {request.namespace}") if request.namespace else ("clusterrolebinding", "")
    return shlex.join(["ctl", "create", kind, f"{name}-{role}", f"--{flag}={role}", subject]) + where


def _bindings(user: User, request: Attributes, feed: Feed) -> Iterator[tuple[rbac.Binding, str]]:
    return rbac.bindings_of(user, request.namespace, feed)


def _allow_reasons(user: User, request: Attributes, feed: Feed) -> Iterator[pb.Reason]:
    if MASTERS in user.groups:
        yield because(f"Members of the group {MASTERS} may do everything.")
        return
    if is_allowed_for_component(user, request, feed):
        yield because(f"{user.name} is a cluster component, and needs this access for the objects that it serves.")
    attributes = (request.verb, request.group, request.resource, request.name)
    for binding, namespace in _bindings(user, request, feed):
        if any(allows(rule, *attributes) for rule in rbac.rules_of(binding.roleRef, namespace, feed)):
            kind = "RoleBinding" if namespace else "ClusterRoleBinding"
            role = f"{binding.roleRef.kind} {binding.roleRef.name}"
            yield because(f"{role} allows it, and {kind} {binding.metadata.name} grants that role to the user.")


def _candidate_roles(request: Attributes, feed: Feed) -> Iterator[tuple[str, str]]:
    """Yield a (command-line flag, role name) pair for each role that would allow the request.

    Roles come before ClusterRoles, and within each kind, narrower roles come first.
    """
    attributes = (request.verb, request.group, request.resource, request.name)
    for kind, flag in ((rbac.ROLES, "role"), (rbac.CLUSTER_ROLES, "clusterrole")):
        if kind is rbac.ROLES and not request.namespace:
            continue
        entries = feed.cache(kind).items(prefix_of(kind, request.namespace if kind is rbac.ROLES else ""))
        candidates = []
        for entry in entries:
            if entry.obj.metadata.name.startswith(COMPONENT_ROLE_PREFIXES):
                continue
            ref = rbac_v1_pb2.RoleRef(kind=kind.kind, name=entry.obj.metadata.name)
            rules = list(rbac.rules_of(ref, request.namespace if kind is rbac.ROLES else "", feed))
            if any(allows(rule, *attributes) for rule in rules):
                has_wildcard = any("*" in rule.verbs for rule in rules)
                breadth = sum(len(rule.verbs) * len(rule.resources) for rule in rules)
                candidates.append((has_wildcard, breadth, flag, entry.obj.metadata.name))
        yield from ((flag, name) for _, _, flag, name in sorted(candidates))
