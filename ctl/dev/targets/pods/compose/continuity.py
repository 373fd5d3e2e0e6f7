"""Preserves a Compose service's volumes and IP address when its pod is replaced, as Compose does.

Anonymous volumes come from the Compose file or from an image's ``VOLUME`` instruction, and often hold database files.
They would be lost with the pod, so each gets a PersistentVolumeClaim. This module is pure (it does no I/O).
"""

import posixpath
from collections.abc import Collection, Iterator
from hashlib import sha256

from knarr.control.api.pods.annotations import FILL_VOLUMES, KEEP_ADDRESS
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import add_metadata
from knarr.ctl.dev.targets.mounts import DEPENDENCY_DIRECTORIES
from knarr.ctl.projects.compose.convert import SEEDER_SUFFIX, claim_spec, hook_containers
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.watch.rules import is_below


def unnamed_volumes(
    service: Service, workload: Document, image: Document, refilled: Collection[str] = DEPENDENCY_DIRECTORIES
) -> list[str]:
    """Return the mount paths of the anonymous volumes whose data must be preserved.

    ``image`` is the OCI configuration of the service's image. ``refilled`` holds the names of directories that get
    the image's files again in each new pod, and are therefore left out.
    """
    mounts = _container(workload).get("volumeMounts", ())
    mounted = {mount["mountPath"] for mount in mounts}
    config = image.get("config") or {}
    declared = {posixpath.normpath("/" + path.lstrip("/")) for path in config.get("Volumes") or ()}
    paths = declared - mounted
    for mount in service.get("volumes", ()):
        if mount["type"] == "volume" and not mount.get("source"):
            paths.add(mount["target"])
    return sorted(path for path in paths if posixpath.basename(path) not in refilled)


def add_claim(workload: Document, path: str) -> Document:
    """Mount a new PersistentVolumeClaim at ``path``, replacing any emptyDir there. Return the claim's manifest."""
    claim_name = unnamed_claim(workload, path)
    volume_name = _ensure_mount(workload, path, claim_name)
    pod = _pod_spec(workload)
    volumes = [volume for volume in pod.get("volumes", ()) if volume["name"] != volume_name]
    volumes.append({"name": volume_name, "persistentVolumeClaim": {"claimName": claim_name}})
    pod["volumes"] = volumes
    _stop_old_pods_first(workload)
    inherited = ("namespace", "labels")
    metadata = {key: value for key, value in workload["metadata"].items() if key in inherited}
    metadata["name"] = claim_name
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": metadata,
        "spec": claim_spec(),
    }


def filled_paths(service: Service, unnamed: list[str]) -> list[str]:
    """Return the mount paths of the volumes that start with the image's files."""
    copies = dict.fromkeys(unnamed, True)
    for mount in service.get("volumes", ()):
        options = mount.get("volume", {})
        copies[mount["target"]] = mount["type"] == "volume" and not options.get("nocopy")
    return [path for path, is_copied in copies.items() if is_copied]


def fill_volumes(service: Service, workload: Document, unnamed: list[str]) -> None:
    """Annotate a pod template so that new volumes are initialized with the image's files and ownership."""
    paths = filled_paths(service, unnamed)
    # The annotation is set even if it is empty, because its absence identifies pods from version 0.2.
    add_metadata(workload["spec"]["template"], "annotations", FILL_VOLUMES, "\n".join(paths))


def remove_seeder(workload: Document) -> None:
    """Remove the init container that fills volumes, so that the container runtime fills them instead.

    The init container needs a shell, and with the keep-id user mapping, its files would get the wrong owner.
    """
    pod = _pod_spec(workload)
    if others := [item for item in pod.pop("initContainers", ()) if not item["name"].endswith(SEEDER_SUFFIX)]:
        pod["initContainers"] = others


def keep_address(workload: Document) -> None:
    """Make replacement pods reuse the old IP addresses, for clients such as nginx that resolve a name only once."""
    if workload["kind"] != "Deployment":
        return
    template = workload["spec"]["template"]
    add_metadata(template, "annotations", KEEP_ADDRESS, workload["metadata"]["name"])
    _stop_old_pods_first(workload)


def hidden_copies(workload: Document, image: Document) -> list[str]:
    """Return the mount paths at which a persistent volume hides files that the Dockerfile copies."""
    volumes = _pod_spec(workload).get("volumes", ())
    claims = {volume["name"] for volume in volumes if "persistentVolumeClaim" in volume}
    mounts = _container(workload).get("volumeMounts", ())
    claim_paths = [mount["mountPath"] for mount in mounts if mount["name"] in claims]
    return [path for path in claim_paths if any(is_below(target, [path]) for target in _copy_targets(image))]


def unnamed_claim(workload: Document, path: str) -> str:
    """Return the name of the claim for a workload's anonymous volume at ``path``."""
    owner = f"{workload['metadata']['name']}{path}"
    prefix = object_name(owner)[:56].rstrip("-")
    # The hash tells /data of the service "db" from a named volume "db-data".
    digest = sha256(owner.encode()).hexdigest()
    return f"{prefix}-{digest[:6]}"


def _ensure_mount(workload: Document, path: str, default_name: str) -> str:
    """Add a mount at ``path`` if there is none, and return the name of its volume."""
    for mount in _container(workload).get("volumeMounts", ()):
        if mount["mountPath"] == path:
            return str(mount["name"])
    for container in (_container(workload), *hook_containers(_pod_spec(workload))):
        container.setdefault("volumeMounts", []).append({"name": default_name, "mountPath": path})
    return default_name


def _copy_targets(image: Document) -> Iterator[str]:
    directory = "/"
    for step in image.get("history") or ():
        instruction = step.get("created_by", "")
        instruction = instruction.removeprefix("/bin/sh -c #(nop)")  # Docker's classic builder
        instruction = instruction.removesuffix("# buildkit")
        words = instruction.split()
        if not words:
            continue
        last_argument = words[-1].strip('"]')
        path = posixpath.normpath(posixpath.join(directory, last_argument))
        if words[0] == "WORKDIR":
            directory = path
        elif words[0] in ("COPY", "ADD"):
            yield path


def _pod_spec(workload: Document) -> Document:
    spec: Document = workload["spec"]["template"]["spec"]
    return spec


def _container(workload: Document) -> Document:
    container: Document = _pod_spec(workload)["containers"][0]
    return container


def _stop_old_pods_first(workload: Document) -> None:
    if workload["kind"] != "Deployment":
        return
    workload["spec"]["strategy"] = {"type": "Recreate"}
    pod = _pod_spec(workload)
    # Without a grace period the API server forgets a pod at once, and the next one starts while it
    # still runs.
    if pod.get("terminationGracePeriodSeconds") == 0:
        pod["terminationGracePeriodSeconds"] = 1
