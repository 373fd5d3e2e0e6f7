"""Histories of quotas, of garbage collection, and of the deletion of a namespace."""

from support.controller_histories.history import NODE, History, Move, NotApplicableError, reference_to
from support.controller_scenarios.cluster import Json
from support.controller_scenarios.manifests import CLAIM, template, workload

HOLD = "example.com/hold"


def quota(history: History) -> list[Move]:
    def add_pod() -> None:
        requests = {"cpu": history.one_of("250m", "0.5"), "memory": history.one_of("100M", "256Mi")}
        size = {"resources": history.some_of(0.75, requests=requests, limits={"cpu": "1", "memory": "0.5Gi"})}
        first = {"name": "first", "image": "v1"} | size | history.some_of(0.5, restartPolicy="Always")
        spec = history.some_of(0.3, activeDeadlineSeconds=9000, initContainers=[first])
        # The usage of a lingering pod must not expire, because Kubernetes notices that only every five minutes.
        history.add_pod(container=size, terminationGracePeriodSeconds=9000, **spec)

    amounts = {"pods": "3", "requests.cpu": "2", "limits.memory": "2Gi", "memory": "1G"}
    counts = {
        "count/pods": "5",
        "count/jobs.batch": "1",
        "count/herds.example.com": "1",
        "services": "2",
        "requests.storage": "12Mi",
        "none.storageclass.storage.k8s.io/persistentvolumeclaims": "2",
    }
    history.create("resourcequotas/all", {"hard": history.some_of(0.4, **amounts) | history.some_of(0.7, **counts)})
    scope = history.one_of("BestEffort", "NotBestEffort", "Terminating", "NotTerminating")
    history.create("resourcequotas/some", {"hard": {"pods": "2"}, "scopes": [scope]})
    return [
        *[add_pod] * 5,
        lambda: history.pod_becomes(0, 1),
        history.linger,
        lambda: history.delete(history.one_of("pods", "services", "persistentvolumeclaims", "herds")),
        lambda: history.create("persistentvolumeclaims", CLAIM | {"storageClassName": "none"}),
        lambda: history.create("services", {"ports": [{"port": 80}], "clusterIP": "None"}),
        lambda: history.create("herds"),
        *history.edits("resourcequotas", hard=[{"pods": count} for count in ("0", "5", None)]),
    ]


def _release(history: History, plural: str) -> None:
    metadata = history.pick(plural)["metadata"]
    if HOLD not in metadata.get("finalizers", ()):
        raise NotApplicableError
    remaining = [name for name in metadata["finalizers"] if name != HOLD]
    history.patch(f"{plural}/{metadata['name']}", metadata={"finalizers": remaining})


def collection(history: History) -> list[Move]:
    created: list[Json] = []

    def plural() -> str:
        return history.one_of("secrets", "secrets", "herds")

    def owners() -> Json:
        # An owner that is already in foreground deletion notices a new dependent only at an arbitrary later time.
        current = [obj["metadata"] for obj in (*history.items("secrets"), *history.items("herds"))]
        waiting = {metadata["uid"] for metadata in current if "foregroundDeletion" in metadata.get("finalizers", ())}
        possible = [obj for obj in created if obj["metadata"]["uid"] not in waiting]
        chosen = history.sample(possible, min(len(possible), history.one_of(0, 1, 1, 2)))
        return {"ownerReferences": [reference_to(obj, blockOwnerDeletion=history.random() < 0.7) for obj in chosen]}

    def add() -> None:
        finalizers = history.some_of(0.4, finalizers=[history.one_of(HOLD, HOLD, HOLD, "orphan")])
        created.append(history.create(plural(), metadata=owners() | finalizers))

    def delete() -> None:
        history.delete(plural(), history.one_of("Background", "Foreground", "Foreground", "Orphan"))

    for _ in range(8):
        add()
    return [*[delete] * 3, add, lambda: _release(history, plural()), lambda: history.patch(plural(), metadata=owners())]


def deletion(history: History) -> list[Move]:
    """The last move deletes the namespace. Finalizers may keep some of its contents."""

    def add() -> None:
        plural = history.one_of("secrets", "herds", "configmaps")
        history.create(plural, metadata=history.some_of(0.3, finalizers=[HOLD]))

    history.last_move = lambda: history.delete(f"namespaces/{history.namespace}")
    return [
        *[add] * 3,
        lambda: history.add_pod(metadata={"labels": {}} | history.some_of(0.2, finalizers=[HOLD])),
        lambda: history.create("deployments/web", workload(**template(nodeName=NODE))),
        lambda: history.create("persistentvolumeclaims", CLAIM),
        lambda: _release(history, history.one_of("secrets", "herds", "pods")),
    ]
