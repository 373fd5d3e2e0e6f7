"""The default priority levels and flow schemas.

``exempt`` and ``catch-all`` must exist. The others are those that Kubernetes suggests: they keep nodes, the control
plane and leader elections working while users or their programs flood the server. Source: Kubernetes' page "API
Priority and Fairness", mandatory and suggested objects.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Sequence

from knarr.control.apiserver.identity import AUTHENTICATED, MASTERS
from knarr.protos.k8s import flowcontrol_v1_pb2 as flowcontrol

UNAUTHENTICATED = "system:unauthenticated"
NODES = "system:nodes"
ACCOUNTS = "system:serviceaccounts"
MANAGER = "system:kube-controller-manager"
SCHEDULER = "system:kube-scheduler"
EVERYTHING = ("*",)
LEASES = (("get", "create", "update"), ("coordination.k8s.io",), ("leases",))

# (shares, lendable percent, queues, hand size)
LEVELS = {
    "system": (30, 33, 64, 6),
    "node-high": (40, 25, 64, 6),
    "leader-election": (10, 0, 16, 4),
    "workload-high": (40, 50, 128, 6),
    "workload-low": (100, 90, 128, 6),
    "global-default": (20, 50, 128, 6),
}
QUEUE_LENGTH = 50


def built_in() -> Iterator[flowcontrol.PriorityLevelConfiguration | flowcontrol.FlowSchema]:
    """Yield the default priority levels and FlowSchemas, each level before the schemas that use it."""
    yield _level("exempt", type="Exempt", exempt={"nominalConcurrencyShares": 0, "lendablePercent": 0})
    yield _schema("exempt", 1, [_group(MASTERS)])
    for name, (shares, lent, queues, hand_size) in LEVELS.items():
        queuing = {"queues": queues, "handSize": hand_size, "queueLengthLimit": QUEUE_LENGTH}
        response = {"type": "Queue", "queuing": queuing}
        limits = {"nominalConcurrencyShares": shares, "lendablePercent": lent, "limitResponse": response}
        yield _level(name, type="Limited", limited=limits)
    control_plane = [_user(MANAGER), _user(SCHEDULER)]
    system = [_account("kube-system", "*")]
    yield _schema("system-leader-election", 100, [*control_plane, *system], "leader-election", rules=(LEASES,))
    yield _schema("workload-leader-election", 200, [_group(ACCOUNTS)], "leader-election", rules=(LEASES,))
    heartbeats = ((EVERYTHING, ("",), ("nodes", "nodes/status")), (EVERYTHING, ("coordination.k8s.io",), ("leases",)))
    yield _schema("system-node-high", 400, [_group(NODES)], "node-high", rules=heartbeats)
    yield _schema("system-nodes", 500, [_group(NODES)], "system")
    yield _schema("kube-controller-manager", 800, [_user(MANAGER)], "workload-high", "ByNamespace")
    yield _schema("kube-scheduler", 800, [_user(SCHEDULER)], "workload-high", "ByNamespace")
    yield _schema("kube-system-service-accounts", 900, system, "workload-high", "ByNamespace")
    yield _schema("service-accounts", 9000, [_group(ACCOUNTS)], "workload-low")
    all_users = [_group(UNAUTHENTICATED), _group(AUTHENTICATED)]
    yield _schema("global-default", 9900, all_users, "global-default")
    limited = {"nominalConcurrencyShares": 5, "lendablePercent": 0, "limitResponse": {"type": "Reject"}}
    yield _level("catch-all", type="Limited", limited=limited)
    yield _schema("catch-all", 10000, all_users)


def _group(name: str) -> dict[str, object]:
    return {"kind": "Group", "group": {"name": name}}


def _user(name: str) -> dict[str, object]:
    return {"kind": "User", "user": {"name": name}}


def _account(namespace: str, name: str) -> dict[str, object]:
    return {"kind": "ServiceAccount", "serviceAccount": {"namespace": namespace, "name": name}}


def _level(name: str, **spec: object) -> flowcontrol.PriorityLevelConfiguration:
    return flowcontrol.PriorityLevelConfiguration(metadata={"name": name}, spec=spec)


def _schema(
    name: str,
    precedence: int,
    subjects: Sequence[dict[str, object]],
    level: str = "",
    method: str = "ByUser",
    rules: Sequence[tuple[Sequence[str], Sequence[str], Sequence[str]]] = (),
) -> flowcontrol.FlowSchema:
    """Build a FlowSchema for ``subjects``. ``level`` defaults to ``name``.

    Each rule is a (verbs, groups, resources) tuple. Without rules, the schema matches all requests of the subjects.
    """
    resources = [
        {"verbs": verbs, "apiGroups": groups, "resources": plurals, "namespaces": EVERYTHING, "clusterScope": True}
        for verbs, groups, plurals in rules or [(EVERYTHING, EVERYTHING, EVERYTHING)]
    ]
    others = [] if rules else [{"verbs": EVERYTHING, "nonResourceURLs": EVERYTHING}]
    rule = {"subjects": subjects, "resourceRules": resources, "nonResourceRules": others}
    spec = {"priorityLevelConfiguration": {"name": level or name}, "matchingPrecedence": precedence, "rules": [rule]}
    if name != "exempt":
        spec["distinguisherMethod"] = {"type": method}
    return flowcontrol.FlowSchema(metadata={"name": name}, spec=spec)
