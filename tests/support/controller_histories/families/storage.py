"""Histories of volumes, and of the claims that are created for pods."""

from support.controller_histories.agents import status_patch
from support.controller_histories.history import History, Move, NotApplicableError
from support.controller_scenarios.cluster import Json
from support.controller_scenarios.manifests import CLAIM, LABELS, SELECTOR

DRIVER = "csi.example.com"


def _volume(handle: str, gigabytes: int) -> Json:
    return {"capacity": {"storage": f"{gigabytes}Gi"}, "csi": {"driver": DRIVER, "volumeHandle": handle}}


def _using(claim: str) -> list[Json]:
    return [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]


def binding(history: History) -> list[Move]:
    sizes = iter(history.sample(range(1, 40), 39))  # all differ, so that one volume is the best for a claim

    def access() -> Json:
        modes = history.one_of(*[["ReadWriteOnce"]] * 3, ["ReadWriteMany"], ["ReadWriteOnce", "ReadWriteMany"])
        return {"storageClassName": history.namespace, "accessModes": modes}

    def avoid_competition() -> None:
        """If several claims wait for a volume, it is not defined which of them gets it."""
        if sum(claim["status"]["phase"] == "Pending" for claim in history.items("persistentvolumeclaims")) > 1:
            raise NotApplicableError

    def add_volume() -> None:
        avoid_competition()
        reserved = history.some_of(0.2, claimRef={"namespace": history.namespace, "name": history.choice("abc")})
        spec = access() | _volume(history.new_name(), next(sizes)) | reserved
        history.create("persistentvolumes", spec, metadata=history.some_of(0.5, labels=LABELS))

    def free_volume() -> None:
        avoid_competition()
        history.patch("persistentvolumes", {"claimRef": None})

    def add_claim() -> None:
        spec = access() | {"resources": {"requests": {"storage": f"{history.randint(1, 20)}Gi"}}}
        spec |= history.some_of(0.2, selector=SELECTOR, volumeName=history.pick_name("persistentvolumes"))
        history.create(f"persistentvolumeclaims/{history.choice('abcd')}", spec)

    for _ in range(3):
        add_volume()
    return [
        *[add_claim] * 5,
        *[lambda: history.delete("persistentvolumeclaims")] * 2,
        add_volume,
        free_volume,
        lambda: history.add_pod(volumes=_using(history.pick_name("persistentvolumeclaims"))),
        lambda: history.pod_becomes(0),
        lambda: history.delete("persistentvolumes"),
    ]


def attachments(history: History) -> list[Move]:
    def add_pod() -> None:
        history.add_pod(nodeName=history.pick_name("nodes"), volumes=_using(history.choice("ab")))

    def report_mounts() -> None:
        node = history.pick("nodes")
        attached = [volume["name"] for volume in node["status"].get("volumesAttached", ())]
        mounted = history.one_of(attached, attached, None)
        history.patch(f"nodes/{node['metadata']['name']}/status", status={"volumesInUse": mounted})

    for claim in "ab":
        history.add_node()
        name = history.new_name()
        access = {"storageClassName": name, "accessModes": [history.one_of("ReadWriteOnce", "ReadWriteMany")]}
        history.create("persistentvolumes", access | _volume(name, 1))
        history.create(f"persistentvolumeclaims/{claim}", CLAIM | access)
    return [
        *[add_pod, report_mounts, lambda: history.delete("pods")] * 2,
        lambda: history.pod_becomes(0),
        history.linger,
    ]


def pod_claims(history: History) -> list[Move]:
    def add_pod() -> None:
        volume = {"name": "data", "ephemeral": {"volumeClaimTemplate": {"metadata": {"labels": LABELS}, "spec": CLAIM}}}
        source = history.one_of({"resourceClaimTemplateName": "gpu"}, {"resourceClaimName": "shared"})
        history.add_pod(**history.some_of(0.7, volumes=[volume], resourceClaims=[{"name": "gpu"} | source]))

    def allocate() -> None:
        """Allocate a device to a claim and reserve it for a pod, as a scheduler would."""
        pod = history.pick("pods")
        entries = pod["status"].get("resourceClaimStatuses") or pod["spec"].get("resourceClaims")
        if not entries:
            raise NotApplicableError
        target = f"resourceclaims/{entries[0]['resourceClaimName']}"
        device = {"request": "gpu", "driver": "example.com", "pool": history.namespace, "device": "gpu"}
        consumer = {"resource": "pods", "name": pod["metadata"]["name"], "uid": pod["metadata"]["uid"]}
        status = {"allocation": {"devices": {"results": [device]}}, "reservedFor": [consumer]}
        history.patch(target, metadata=history.some_of(0.8, finalizers=["resource.kubernetes.io/delete-protection"]))
        history.patch(f"{target}/status", status=status)

    def finish_pod() -> None:
        """Kubernetes can reserve and release a shared claim for a finished pod forever, so its pods keep running."""
        pod = history.pick("pods")
        if any("resourceClaimName" in entry for entry in pod["spec"].get("resourceClaims", ())):
            raise NotApplicableError
        history.send("PATCH", f"pods/{pod['metadata']['name']}/status", status_patch(pod, history.one_of(0, 1)))

    devices = {"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpu"}}]}}
    history.create("resourceclaimtemplates/gpu", {"metadata": {"labels": LABELS}, "spec": devices})
    history.create("resourceclaims/shared", devices)
    return [
        *[add_pod, allocate] * 3,
        finish_pod,
        lambda: history.delete("pods"),
        lambda: history.delete(history.one_of("persistentvolumeclaims", "resourceclaims")),
        history.linger,
    ]
