"""Derives the objects for ``ctl compose run`` from a converted project. This module is pure (it does no I/O)."""

from base64 import b64encode
from collections.abc import Collection, Iterable, Sequence
from copy import deepcopy

from knarr.control.api.pods.annotations import KEEP_ADDRESS, KEEP_COMPLETED
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import key_of, template_of
from knarr.ctl.dev.project.selection import selects
from knarr.ctl.dev.targets.pods.compose.continuity import unnamed_claim
from knarr.ctl.projects.compose.convert import hook_containers
from knarr.ctl.projects.compose.labels import ONE_OFF
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name

CLAIM = "PersistentVolumeClaim"
REFERENCES = {
    CLAIM: ("persistentVolumeClaim", "claimName"),
    "ConfigMap": ("configMap", "name"),
    "Secret": ("secret", "secretName"),
}
"""Maps each kind that a pod can mount to the path of the object's name in a volume, such as ``configMap.name``."""
IDLE_DIRECTORY = "/.knarr-run"


def objects_of(service: str, documents: Sequence[Document]) -> list[Document]:
    """Return a service's workload, followed by its Services, its NetworkPolicy and the objects that it mounts."""
    name = object_name(service)
    workload = next(item for item in documents if template_of(item) and key_of(item).name == name)
    used = {("NetworkPolicy", name)}
    for volume in workload["spec"]["template"]["spec"].get("volumes", ()):
        used |= {(kind, volume[field][key]) for kind, (field, key) in REFERENCES.items() if field in volume}
    others = [item for item in documents if (item["kind"], key_of(item).name) in used or selects(item, [workload])]
    return [workload, *others]


def storage_of(workload: Document) -> dict[str, tuple[str, str]]:
    """Map a workload's mount paths to (source, subpath), where the source is a named volume, host path or tmpfs."""
    spec = workload["spec"]["template"]["spec"]
    volumes = {volume["name"]: volume for volume in spec.get("volumes", ())}
    storage = {}
    for mount in spec["containers"][0].get("volumeMounts", ()):
        path = mount["mountPath"]
        volume = volumes[mount["name"]]
        for field, key in (REFERENCES[CLAIM], ("hostPath", "path"), ("emptyDir", "medium")):
            source = volume.get(field, {}).get(key)
            if source and source != unnamed_claim(workload, path):
                storage[path] = (source, mount.get("subPath", ""))
    return storage


def removable_claims(project: Project, workloads: Iterable[Document]) -> set[str]:
    """Return the claims that correspond to the volumes that Compose's ``down --volumes`` would delete.

    A volume with a custom name is left out, because a claim does not record the name under which it was deployed.
    """
    mounts = [mount for service in project.services.values() for mount in service.get("volumes", ())]
    used = {mount.get("source") for mount in mounts if mount["type"] == "volume"}
    claims = {
        object_name(key)
        for key, volume in project.model.get("volumes", {}).items()
        if key in used and not volume.get("external") and volume["name"] == f"{project.name}_{key}"
    }
    for workload in workloads:
        if workload["metadata"]["name"] in map(object_name, project.services):
            container = workload["spec"]["template"]["spec"]["containers"][0]
            claims |= {unnamed_claim(workload, mount["mountPath"]) for mount in container.get("volumeMounts", ())}
    return claims


def variables_of(workload: Document) -> dict[str, str]:
    """Return the environment variables that a workload sets."""
    container = workload["spec"]["template"]["spec"]["containers"][0]
    return {variable["name"]: variable.get("value", "") for variable in container.get("env", ())}


def command_of(service: Service, image: Document) -> list[str]:
    """Return the command line of a service. ``image`` is the OCI configuration of its image."""
    config = image.get("config") or {}
    entrypoint = service.get("entrypoint")
    if entrypoint is not None:
        return [*entrypoint, *(service.get("command") or ())]
    return [*(config.get("Entrypoint") or ()), *(service.get("command") or config.get("Cmd") or ())]


def one_off_objects(name: str, workload: Document, others: Sequence[Document]) -> list[Document]:
    """Return a pod that runs a workload's container once, followed by its own copies of the mounted files.

    The pod shares the named volumes, and gets empty anonymous volumes. No Service selects it, so that a command such as
    ``run db psql -h db`` reaches the server and not its own pod.
    """
    pod = {"apiVersion": "v1", "kind": "Pod", **deepcopy(workload["spec"]["template"])}
    pod["metadata"] |= {"name": name, "labels": {"app": name, ONE_OFF: "True"}}
    for annotation in (KEEP_ADDRESS, KEEP_COMPLETED):
        pod["metadata"].get("annotations", {}).pop(annotation, None)
    pod["spec"]["restartPolicy"] = "Never"
    for hook in hook_containers(pod["spec"]):  # as in Compose, they run only before the service itself
        pod["spec"]["initContainers"].remove(hook)
    container = pod["spec"]["containers"][0]
    container.pop("readinessProbe", None)
    container["imagePullPolicy"] = "IfNotPresent"
    unnamed = {unnamed_claim(workload, mount["mountPath"]) for mount in container.get("volumeMounts", ())}
    files = {(item["kind"], key_of(item).name): item for item in others if item["kind"] != CLAIM}
    objects = [pod]
    for volume in pod["spec"].get("volumes", ()):
        for kind, (field, key) in REFERENCES.items():
            source = volume.get(field, {}).get(key)
            if kind == CLAIM and source in unnamed:
                del volume[field]
                volume["emptyDir"] = {}
            elif (kind, source) in files:
                volume[field][key] = f"{name}-{len(objects)}"
                objects.append(files[kind, source] | {"metadata": {"name": volume[field][key]}})
    return objects


def make_idle(pod: Document, program: bytes) -> Document:
    """Make a pod run ``program`` instead of its command, and return the ConfigMap that holds the program."""
    name = f"{pod['metadata']['name']}-idle"
    container = pod["spec"]["containers"][0]
    container |= {"command": [f"{IDLE_DIRECTORY}/idle"], "args": [], "stdin": False, "tty": False}
    container.setdefault("volumeMounts", []).append({"name": "knarr-run", "mountPath": IDLE_DIRECTORY})
    volume = {"name": "knarr-run", "configMap": {"name": name, "defaultMode": 0o555}}
    pod["spec"].setdefault("volumes", []).append(volume)
    pod["spec"]["terminationGracePeriodSeconds"] = 1
    data = {"idle": b64encode(program).decode()}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "binaryData": data}


def one_off_policies(name: str, service: str, specs: Iterable[Document], isolated: Collection[str]) -> list[Document]:
    """Return the NetworkPolicies that give the pod ``name`` the same access as the replicas of ``service``.

    ``specs`` holds each service's result of ``security.network_policy``. Only the services in ``isolated`` have a
    policy in the cluster. No policy is added for another service, because that would block its other traffic.
    """
    pod = {"podSelector": {"matchLabels": {"app": name}}}
    added = []
    for spec in specs:
        selected = spec["podSelector"]["matchLabels"]["app"]
        if selected == service:
            added.append(spec | pod)
        peers = [peer["podSelector"] for rule in spec.get("ingress", ()) for peer in rule["from"]]
        if selected in isolated and any(service in peer["matchExpressions"][0]["values"] for peer in peers):
            added.append(spec | {"ingress": [{"from": [pod]}], "egress": [{"to": [pod]}]})
    header = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy"}
    return [{**header, "metadata": {"name": f"{name}-{number}"}, "spec": spec} for number, spec in enumerate(added)]
