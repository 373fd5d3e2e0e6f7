"""Copy rules into each aggregated ClusterRole from the roles that its ``aggregationRule`` selects.

The view, edit and admin roles also have rules of their own. An annotation records which rules were copied, so that only
the copied rules are replaced.
"""

import asyncio
import hashlib
import logging
from collections.abc import Iterable

from knarr.control.api import errors, meta
from knarr.control.api.formats.selectors import from_message
from knarr.control.apiserver.auth.default_roles import LEVELS
from knarr.control.apiserver.auth.rbac import CLUSTER_ROLES
from knarr.control.apiserver.objects.registry import Registry
from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole, PolicyRule

log = logging.getLogger(__name__)

AGGREGATED = "knarr.dev/aggregated-rules"
"""The annotation that lists the hashes of the rules that were aggregated into the view, edit or admin role."""
RETRY_S = 5.0


def _digest(rule: PolicyRule) -> str:
    return hashlib.sha256(rule.SerializeToString(deterministic=True)).hexdigest()[:12]


def aggregate(role: ClusterRole, roles: Iterable[ClusterRole]) -> ClusterRole:
    """Return a copy of ``role`` that includes the rules of all roles selected by its ``aggregationRule``."""
    result: ClusterRole = meta.copy_of(role)
    name = role.metadata.name
    annotations = result.metadata.annotations
    own: dict[str, PolicyRule] = {}
    if name in LEVELS:
        previous = annotations.pop(AGGREGATED, "").split()
        own = {_digest(rule): rule for rule in role.rules if _digest(rule) not in previous}
    others = sorted((other for other in roles if other.metadata.name != name), key=meta.key)
    selected = {
        _digest(rule): rule
        for selector in map(from_message, role.aggregationRule.clusterRoleSelectors)
        for other in others
        if selector.matches(other.metadata.labels)
        for rule in other.rules
    }
    if name in LEVELS and (added := sorted(selected.keys() - own.keys())):
        annotations[AGGREGATED] = " ".join(added)
    rules = own | selected
    if rules.keys() != set(map(_digest, role.rules)):  # ignore the order, which may never converge in a cycle of roles
        del result.rules[:]
        result.rules.extend(rules.values())
    return result


async def run_role_aggregation(registry: Registry) -> None:
    """Update the aggregated roles after every change of a ClusterRole. Runs until canceled."""
    cache = registry.feed.cache(CLUSTER_ROLES)
    await registry.feed.ready.wait()
    while True:
        changes = cache.changes
        roles = [item.obj for item in cache.items(CLUSTER_ROLES.registry_prefix)]
        results = [await _update(registry, role, roles) for role in roles if role.HasField("aggregationRule")]
        await (cache.changed(changes) if all(results) else asyncio.sleep(RETRY_S))


async def _update(registry: Registry, role: ClusterRole, roles: list[ClusterRole]) -> bool:
    """Update an aggregated role. Return False if the update should be retried."""
    try:
        if (desired := aggregate(role, roles)) != role:
            await registry.update(desired)
    except errors.NotFound, errors.Conflict:
        return True  # the role has changed, which starts another round
    except errors.ApiError as err:
        log.warning("cannot update an aggregated role", extra={"role": role.metadata.name, "cause": err.message})
        return False
    return True
