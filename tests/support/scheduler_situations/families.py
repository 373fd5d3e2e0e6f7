"""The families of situations that concern nodes and other pods. Each function plays one random situation."""

from functools import partial

from support.controller_scenarios.cluster import HOST, ZONE, Json
from support.scheduler_situations.situation import AWAY, HOME, NEVER, Situation, among, container, taint_keys

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
GPU = "example.com/gpu"
EFFECTS = ("NoSchedule", "NoExecute", "PreferNoSchedule")
TAINTS = [{"key": "x", "effect": "NoSchedule"}]
WEB = {"app": "web"}
DB = {"app": "db"}


def _labels(s: Situation) -> Json:
    return s.one(WEB, DB) | s.maybe(0.7, rev=s.one("1", "2"))


def _selector(s: Situation) -> Json:
    expression = {"key": "app"} | s.one({"operator": "Exists"}, {"operator": "NotIn", "values": ["db"]})
    return s.one(
        {"matchLabels": WEB}, {"matchLabels": WEB}, {"matchLabels": DB}, {"matchExpressions": [expression]}, {}
    )


def _pod_term(s: Situation) -> Json:
    term = {"topologyKey": s.one(HOST, ZONE), "labelSelector": _selector(s)}
    term |= s.maybe(0.25, namespaces=s.one([AWAY], [HOME, AWAY]))
    term |= s.maybe(0.25, namespaceSelector=s.one({}, {"matchLabels": {"team": AWAY}}))
    return term | s.one({}, {}, {"matchLabelKeys": ["rev"]}, {"mismatchLabelKeys": ["rev"]})


def _node_term(s: Situation) -> Json:
    def expression() -> Json:
        key, value = s.one((ZONE, s.one(*"abc")), ("disk", "ssd"))
        return s.one(
            among(key, value),
            among(key, value) | {"operator": "NotIn"},
            {"key": key, "operator": s.one("Exists", "DoesNotExist")},
            among("rank", "5") | {"operator": s.one("Gt", "Lt")},
        )

    field = among("metadata.name", s.one(*s.nodes)) | {"operator": s.one("In", "NotIn")}
    return s.maybe(0.9, matchExpressions=[expression() for _ in s.times(1, 2)]) | s.maybe(0.2, matchFields=[field])


def _required(kind: str, labels: Json, key: str = HOST) -> Json:
    """The part of a pod's spec with one required term of podAffinity or podAntiAffinity."""
    return {"affinity": {kind: {REQUIRED: [{"topologyKey": key, "labelSelector": {"matchLabels": labels}}]}}}


def _constraint(key: str, action: str = "DoNotSchedule") -> Json:
    return {"topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": action, "labelSelector": {"matchLabels": WEB}}


def _random_constraints(s: Situation, action: str) -> list[Json]:
    return [
        _constraint(key, action)
        | s.maybe(0.35, maxSkew=2, nodeAffinityPolicy="Ignore", nodeTaintsPolicy="Honor", matchLabelKeys=["rev"])
        | s.maybe(0.7, labelSelector=_selector(s))
        | s.maybe(0.35 if action == "DoNotSchedule" else 0, minDomains=s.one(2, 3, 4))
        for key in s.one([ZONE], [HOST], [ZONE, HOST])
    ]


def resources(s: Situation) -> None:
    def part() -> Json:
        requests = s.maybe(0.8, cpu=s.one("250m", "1", "1.5", "2"), memory=s.one("500M", "2Gi", "3Gi"))
        return container(s.name("c"), **requests, **s.maybe(0.12, **{GPU: "1", "ephemeral-storage": "6Gi"}))

    def spec() -> Json:
        if s.chance(0.2):
            return {"resources": {s.one("requests", "limits"): {"cpu": s.one(*"246"), "memory": "4Gi"}}}
        return {
            "containers": [part() for _ in s.times(1, 2)],
            "initContainers": [part() | s.maybe(0.5, restartPolicy="Always") for _ in s.times(0, 3)],
            **s.maybe(0.25, runtimeClassName="heavy"),
        }

    for _ in s.times(1, 3):
        s.node(size=s.maybe(0.6, **{GPU: s.one("1", "2"), "ephemeral-storage": "10Gi"}) | s.maybe(0.2, pods="1"))
    for _ in s.times(0, 2):
        s.placed(**spec())
    for _ in range(3):
        s.schedule(**spec())


def taints_and_node_affinity(s: Situation) -> None:
    def toleration() -> Json:
        key = {"key": s.one(*"xyxy", "node.kubernetes.io/unschedulable")}
        form = s.one({"operator": "Exists"}, key, key | {"operator": "Exists"}, key | {"value": "1"})
        return form | s.maybe(0.6, effect=s.one(*EFFECTS))

    for _ in range(3):
        keys = s.one("", "", "x", "y", "xy")
        taints = [{"key": key, "effect": s.one(*EFFECTS)} | s.maybe(0.6, value="1") for key in keys]
        target = f"nodes/{s.node(taints=taints, **s.maybe(0.15, unschedulable=True))}"
        if s.chance(0.15):
            s.patch(f"{target}/status", status={"conditions": [{"type": "MemoryPressure", "status": "True"}]})
            s.wait(target, lambda node: "node.kubernetes.io/memory-pressure" in taint_keys(node))
    for _ in range(4):
        affinity = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [_node_term(s) for _ in s.times(1, 2)]}}}
        spec = s.maybe(0.7, affinity=affinity) | s.maybe(0.15, nodeSelector={"disk": "ssd"})
        s.schedule(tolerations=[toleration() for _ in s.times(0, 2)], **spec)


def pod_affinity(s: Situation) -> None:
    for _ in range(3):
        s.node()
    for _ in s.times(1, 4):
        affinity = s.maybe(0.25, podAntiAffinity={REQUIRED: [_pod_term(s)]})
        s.placed(_labels(s), namespace=s.one(HOME, HOME, AWAY), affinity=affinity)
    for _ in range(3):
        near = {REQUIRED: [_pod_term(s) for _ in s.times(1, 2)]}
        s.schedule(_labels(s), affinity=s.maybe(0.55, podAffinity=near, podAntiAffinity={REQUIRED: [_pod_term(s)]}))


def _populate_for_spread(s: Situation) -> None:
    for _ in s.times(3, 4):
        s.node(**s.maybe(0.25, taints=TAINTS))
    for _ in s.times(1, 4):
        s.placed(_labels(s), namespace=s.one(HOME, HOME, HOME, AWAY))
    if s.chance(0.3):
        s.delete(f"pods/{s.placed(WEB)}", grace_s=600)


def hard_spread(s: Situation, action: str = "DoNotSchedule") -> None:
    _populate_for_spread(s)
    spec = {"topologySpreadConstraints": _random_constraints(s, action)}
    spec |= s.maybe(0.25, nodeSelector=s.one({ZONE: "a"}, {"disk": "ssd"}))
    for _ in range(4):
        s.schedule(_labels(s) | WEB, **spec)


def soft_spread(s: Situation) -> None:
    hard_spread(s, "ScheduleAnyway")


def default_spread(s: Situation) -> None:
    _populate_for_spread(s)
    for selector in s.one([], [WEB], [WEB], [WEB, {"rev": "1"}], [DB]):
        s.create("services", {"selector": selector, "clusterIP": "None"})
    owned = WEB | {"owned": "yes"}
    owner = ""
    if plural := s.one("", "replicasets", "statefulsets", "replicationcontrollers"):
        selector = owned if plural == "replicationcontrollers" else {"matchLabels": owned}
        template = {"metadata": {"labels": owned}, "spec": {"containers": [container()]}}
        spec = {"replicas": 0, "selector": selector, "template": template}
        # The controller leaves the pods alone while their owner is being deleted.
        owner = f"{plural}/" + s.create(plural, spec, metadata={"finalizers": ["example.com/keep"]})
        for cluster in s.clusters:
            cluster.delete(owner)
    for _ in range(5):
        s.schedule(_labels(s) | owned, owner=owner)


def host_ports(s: Situation) -> None:
    for _ in s.times(1, 2):
        s.node()
    for _ in range(4):
        number = s.one(80, 80, 80, 81)
        port = {"containerPort": number, "hostPort": number}
        port |= s.maybe(0.25, protocol="UDP", hostIP=s.one("0.0.0.0", "127.0.0.1", "127.0.0.2"))
        holder = container("holder", cpu="500m", memory="1Gi") | {"ports": [port]}
        as_init = {"initContainers": [holder | s.maybe(0.6, restartPolicy="Always")]}
        s.schedule(**as_init if s.chance(0.35) else {"containers": [holder]}, **s.maybe(0.2, hostNetwork=True))


def preferences(s: Situation) -> None:
    def affinity(probability: float) -> Json:
        kinds = {}
        for kind in ("nodeAffinity", "podAffinity", "podAntiAffinity"):
            field, make_term = ("preference", _node_term) if kind == "nodeAffinity" else ("podAffinityTerm", _pod_term)
            kinds[kind] = {PREFERRED: [{"weight": s.one(1, 50, 100), field: make_term(s)} for _ in s.times(1, 2)]}
        return s.maybe(probability, **kinds)

    for _ in range(3):
        node = s.node(**s.maybe(0.15, taints=[{"key": "x", "effect": "PreferNoSchedule"}]))
        if s.chance(0.3):
            s.patch(f"nodes/{node}/status", status={"images": [{"names": ["none:latest"], "sizeBytes": 500 << 20}]})
    for _ in s.times(2, 4):
        s.placed(_labels(s), namespace=s.one(HOME, HOME, AWAY), affinity=affinity(0.25))
    for _ in range(3):
        s.schedule(_labels(s), affinity=affinity(0.4))


def preemption(s: Situation) -> None:
    guarded = 0
    for _ in s.times(1, 3):
        node = s.node(size={"cpu": "4", "memory": "8Gi"})
        for cpu in s.one((4,), (2, 2), (1, 3), (1, 1, 2), (1, 1, 1, 1), (1, 1)):
            labels = _labels(s)
            guarded += labels["app"] == "db"
            spec = _required("podAntiAffinity", WEB) if s.chance(0.1) else {}
            s.running(labels, node, cpu=cpu, priority=s.one(-10, -10, 0, 0, 10, 100), **spec)
    if s.chance(0.5):
        budget = s.create("poddisruptionbudgets", {"selector": {"matchLabels": DB}, "minAvailable": s.one(1, 2, 20)})
        s.wait(f"poddisruptionbudgets/{budget}", lambda obj: obj["status"].get("currentHealthy", 0) == guarded)
    key = s.one(HOST, HOST, ZONE)
    spread = {"topologySpreadConstraints": [_constraint(key)]}
    spec = s.one({}, {}, {}, spread, _required("podAntiAffinity", WEB, key), _required("podAffinity", DB, key))
    s.schedule(WEB, cpu=s.one(1, 2, 3, 4), priority=s.one(10, 100, 1000, 1000, 1000, NEVER), **spec)


def nomination(s: Situation) -> None:
    """Other pods arrive while a pod waits for its victim to terminate."""
    for _ in s.times(1, 2):
        s.running(DB, s.node({ZONE: "a"}, {"cpu": "4", "memory": "8Gi"}), cpu=s.one(1.5, 2))
    spec = s.one({"cpu": 3}, _required("podAntiAffinity", DB))
    name = s.pod(WEB, priority=100, **spec)
    s.wait(f"pods/{name}", lambda pod: pod["status"].get("nominatedNodeName"))
    for _ in range(2):
        key = s.one(HOST, ZONE)
        other = s.one({}, {"labels": DB}, {"priority": NEVER}, _required("podAffinity", WEB, key))
        s.schedule(**_required("podAntiAffinity", WEB) if s.chance(0.2) else other)
    if s.chance(0.3):
        s.node({})
        s.wait(f"pods/{name}", lambda pod: pod["spec"].get("nodeName"))
    s.compare_pod(name, must_fit=True)


def retry_after_node_or_own_change(s: Situation) -> None:
    """A pod does not fit, until it or the node changes."""
    node_spec, pod_spec, changed, change = s.one(
        ({"taints": TAINTS}, {}, "nodes/{node}", {"spec": {"taints": None}}),
        (
            {"taints": TAINTS},
            {},
            "pods/{pod}",
            {"spec": {"tolerations": [{"effect": "NoExecute", "operator": "Exists"}, *TAINTS]}},
        ),
        ({"unschedulable": True}, {}, "nodes/{node}", {"spec": {"unschedulable": False}}),
        ({}, {"nodeSelector": {"disk": "ssd"}}, "nodes/{node}", {"metadata": {"labels": {"disk": "ssd"}}}),
        ({}, {"schedulingGates": [{"name": "wait"}]}, "pods/{pod}", {"spec": {"schedulingGates": None}}),
        ({}, {"containers": [container(cpu="6")]}, "nodes/{node}/status", {"status": {"allocatable": {"cpu": "8"}}}),
    )
    node = s.node({}, **node_spec)
    name = s.pod(tolerations=[{"effect": "NoExecute", "operator": "Exists"}], **pod_spec)
    s.compare_pod(name)
    s.patch(changed.format(node=node, pod=name), **change)
    s.compare_pod(name, must_fit=True)


def retry_after_pod_change(s: Situation) -> None:
    """A pod does not fit, until another pod changes or a node is added."""
    s.node({})
    other = f"pods/{s.running(WEB, cpu=3)}"

    def report_cpu(cpu: str) -> None:
        status = {"name": "main", "resources": {"requests": {"cpu": cpu}}, "state": {"running": {}}}
        s.patch(f"{other}/status", status={"containerStatuses": [status]})

    def shrink() -> None:
        report_cpu("3")
        s.patch(f"{other}/resize", {"containers": [container(cpu="1")]})
        s.schedule(containers=[container(cpu="2")])  # the CPUs are free only once the kubelet has resized the pod
        report_cpu("1")

    relabel = partial(s.patch, other, metadata={"labels": DB})
    general = [partial(s.delete, other), partial(s.patch, f"{other}/status", status={"phase": "Succeeded"}), s.node]
    spec, remedies = s.one(
        ({"containers": [container(cpu="2")]}, [*general, shrink, shrink]),
        (_required("podAffinity", DB), [relabel, partial(s.placed, DB)]),
        (_required("podAntiAffinity", WEB), [*general, relabel]),
        ({"topologySpreadConstraints": [_constraint(HOST) | {"minDomains": 2}]}, [*general, relabel]),
    )
    name = s.pod(WEB, **spec)
    s.compare_pod(name)
    s.one(*remedies)()
    s.compare_pod(name, must_fit=True)
