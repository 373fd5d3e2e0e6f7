"""The families of situations that concern volumes. Each function plays one random situation."""

from typing import Any

from support.controller_scenarios.cluster import HOST, ZONE, Cluster, Json
from support.scheduler_situations.situation import DRIVER, HOME, Situation, among
from support.waiting import until

ONCE = ["ReadWriteOnce"]
ONCE_OR_MANY = ["ReadWriteOnce", "ReadWriteMany"]


class StorageClass:
    """Creates a class without a provisioner, and its volumes and claims. Sizes are in GiB."""

    def __init__(self, s: Situation, mode: str = "WaitForFirstConsumer") -> None:
        self._s = s
        name = s.create(
            "storageclasses", name=s.name("class"), provisioner="kubernetes.io/no-provisioner", volumeBindingMode=mode
        )
        self._spec = {"storageClassName": name, "accessModes": ONCE}

    def volume(self, size: int = 1, labels: Json | None = None, place: Json | None = None, **spec: Any) -> str:
        name = self._s.name("volume")
        spec |= {"capacity": {"storage": f"{size}Gi"}, "csi": {"driver": DRIVER, "volumeHandle": name}}
        if place:
            spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [{"matchExpressions": [place]}]}}
        self._s.create("persistentvolumes", self._spec | spec, name, metadata={"labels": labels or {}})
        self._s.wait(f"persistentvolumes/{name}", lambda volume: volume["status"]["phase"] != "Pending")
        return name

    def claim(self, size: int = 1, name: str = "", **spec: Any) -> str:
        spec["resources"] = {"requests": {"storage": f"{size}Gi"}}
        self._s.pause()
        return self._s.create("persistentvolumeclaims", self._spec | spec, name or self._s.name("claim"))


def _mounts(*claims: str) -> list[Json]:
    return [{"name": f"v{at}", "persistentVolumeClaim": {"claimName": claim}} for at, claim in enumerate(claims)]


def local_volumes(s: Situation) -> None:
    """Claims are bound when their pod is placed. All sizes differ, because Kubernetes breaks ties at random."""
    for _ in s.times(2, 3):
        s.node()
    storage = StorageClass(s)
    for size in s.random.sample(range(1, 7), s.one(2, 3, 4, 5)):
        place = among(HOST, s.one(*s.nodes)) if s.chance(0.8) else among(ZONE, "a")
        storage.volume(size, s.maybe(0.5, disk="ssd"), place, **s.maybe(0.3, accessModes=ONCE_OR_MANY))
    for _ in range(2):
        sizes = s.random.sample((1, 2, 3), s.one(1, 2))
        claims = [storage.claim(size, **s.maybe(0.2, selector={"matchLabels": {"disk": "ssd"}})) for size in sizes]
        s.schedule(volumes=_mounts(*claims))
    if s.chance(0.3):
        name = s.pod(volumes=_mounts(storage.claim(9)))
        s.compare_pod(name)
        volume = storage.volume(9)
        # kube-scheduler sometimes misses a new volume, and then waits for the next change.
        s.pause()
        s.clusters[1].patch(f"persistentvolumes/{volume}", metadata={"labels": {"changed": "yes"}})
        s.compare_pod(name, must_fit=True)


def bound_volumes(s: Situation) -> None:
    """Bound volumes restrict a pod by their affinity, their zone, their access mode and their driver's limit."""
    has_limits = s.chance(0.5)
    for _ in s.times(1, 3):
        node = s.node()
        if has_limits:
            s.create("csinodes", {"drivers": [{"name": DRIVER, "nodeID": node, "allocatable": {"count": 1}}]}, node)
    storage = StorageClass(s)
    claims = []
    for _ in range(2):
        modes = s.one(ONCE, ONCE, ["ReadWriteOncePod"])
        place = {"place": s.one(among(ZONE, s.one("a", "b")), among(HOST, s.one(*s.nodes)))}
        restriction = s.one({}, place, place, {"labels": {ZONE: s.one("a", "b__c")}})
        claims.append(storage.claim(volumeName=storage.volume(accessModes=modes, **restriction), accessModes=modes))
        s.wait(f"persistentvolumeclaims/{claims[-1]}", lambda claim: claim["status"]["phase"] == "Bound")
    if s.chance(0.4):
        s.running(volumes=_mounts(claims[0]), priority=-10)
    for _ in range(3):
        s.schedule(volumes=_mounts(*s.random.sample(claims, s.one(1, 1, 2))))
    s.schedule(volumes=_mounts(s.one("missing", storage.claim(storageClassName=""))))


def immediate_claims(s: Situation) -> None:
    """The controller binds claims without a pod. Some claims name a volume, and some volumes name a claim."""

    def traits() -> Json:
        return s.maybe(0.35, accessModes=ONCE_OR_MANY) | s.maybe(0.15, volumeMode="Block", storageClassName=other_class)

    storage = StorageClass(s, "Immediate")
    other_class = s.name("class")
    claims = [s.name("claim") for _ in range(3)]
    volumes = []
    for size, claim in zip(s.random.sample(range(1, 7), 3), claims, strict=True):
        reservation = s.maybe(0.25, claimRef={"namespace": HOME, "name": claim})
        volumes.append(storage.volume(size, s.maybe(0.5, disk="ssd"), **traits(), **reservation))
    for claim in claims:
        wishes = s.maybe(0.4, volumeName=s.one(*volumes)) | s.maybe(0.2, selector={"matchLabels": {"disk": "ssd"}})
        storage.claim(s.one(1, 2, 3), claim, **traits(), **wishes)
        s.compare(claim, *(_binding(cluster, claim) for cluster in s.clusters))


def _binding(cluster: Cluster, name: str) -> Json:
    """Wait until a claim is bound or an event explains why it is not, and return the result."""

    def result() -> Json | None:
        claim = cluster.get(f"persistentvolumeclaims/{name}")
        if claim["status"]["phase"] == "Bound":
            volume = cluster.get(f"persistentvolumes/{claim['spec']['volumeName']}")
            annotations = [obj["metadata"].get("annotations") for obj in (claim, volume)]
            return {"volume": volume["metadata"]["name"], "annotations": annotations}
        events = cluster.items(f"events/?fieldSelector=involvedObject.name={name}")
        mismatches = {event["message"] for event in events if event["reason"] == "VolumeMismatch"}
        return {"volume": None, "mismatches": mismatches} if events else None

    return until(result, f"the binding of {name}")
