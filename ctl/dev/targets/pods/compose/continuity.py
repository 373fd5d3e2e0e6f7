"""Gives a service's next pod what Compose gives its next container: the same volumes, and the same address. Pure.

A volume without a name is one of the Compose file, or a ``VOLUME`` of the image. Most database images keep their data
in one. A pod would lose it, so each gets a claim.
"""

import posixpath
from collections.abc import Iterator
from hashlib import sha256

from knarr.control.api.pods.annotations import FILL_VOLUMES, KEEP_ADDRESS
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import add_metadata
from knarr.ctl.dev.targets.mounts import DEPENDENCY_DIRECTORIES
from knarr.ctl.projects.compose.convert import SEEDER_SUFFIX, claim_spec
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.watch.rules import is_below


def unnamed_volumes(service: Service, workload: Document, image: Document) -> list[str]:
    """The paths of the volumes without a name whose data must be kept. ``image`` is its OCI configuration."""
    mounted = {mount["mountPath"] for mount in _container(workload).get("volumeMounts", ())}
    declared = {posixpath.normpath(f"/{path.lstrip('/')}") for path in (image.get("config") or {}).get("Volumes") or ()}
    anonymous = {
        mount["target"] for mount in service.get("volumes", ()) if mount["type"] == "volume" and not mount.get("source")
    }
    paths = anonymous | (declared - mounted)
    return sorted(path for path in paths if posixpath.basename(path) not in DEPENDENCY_DIRECTORIES)


def add_claim(workload: Document, path: str) -> Document:
    """Mount a claim at ``path``, in place of the emptyDir if there is one. Returns the claim."""
    # The hash tells /data of the service "db" from a named volume "db-data".
    owner = f"{workload['metadata']['name']}{path}"
    name = f"{object_name(owner)[:56].rstrip('-')}-{sha256(owner.encode()).hexdigest()[:6]}"
    pod, mounts = workload["spec"]["template"]["spec"], _container(workload).setdefault("volumeMounts", [])
    if not (mount := next((item for item in mounts if item["mountPath"] == path), None)):
        mounts.append(mount := {"name": name, "mountPath": path})
    pod["volumes"] = [volume for volume in pod.get("volumes", ()) if volume["name"] != mount["name"]]
    pod["volumes"].append({"name": mount["name"], "persistentVolumeClaim": {"claimName": name}})
    _stop_old_pods_first(workload)
    metadata = {key: value for key, value in workload["metadata"].items() if key in ("namespace", "labels")}
    metadata["name"] = name
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": claim_spec()}


def fill_volumes(service: Service, workload: Document, unnamed: list[str]) -> None:
    """Let new volumes get the image's files and owner. Even an empty annotation tells the pod from one of 0.2."""
    copies = dict.fromkeys(unnamed, True)
    for mount in service.get("volumes", ()):
        options = mount.get("volume", {})
        copies[mount["target"]] = mount["type"] == "volume" and not (options.get("nocopy") or options.get("subpath"))
    paths = [path for path, is_copied in copies.items() if is_copied]
    add_metadata(workload["spec"]["template"], "annotations", FILL_VOLUMES, "\n".join(paths))


def remove_seeder(workload: Document) -> None:
    """Leave all copying to the runtime. With keep-id, the copies of an init container would have other owners."""
    pod = workload["spec"]["template"]["spec"]
    if "initContainers" in pod:
        pod["initContainers"] = [item for item in pod["initContainers"] if not item["name"].endswith(SEEDER_SUFFIX)]


def keep_address(workload: Document) -> None:
    """Let new pods get the addresses of the old ones, for clients that resolve a name only once, as nginx does."""
    if workload["kind"] == "Deployment":
        add_metadata(workload["spec"]["template"], "annotations", KEEP_ADDRESS, workload["metadata"]["name"])
        _stop_old_pods_first(workload)


def hidden_copies(workload: Document, image: Document) -> list[str]:
    """The paths of the claims into which the Dockerfile copies files. They keep the files of their first image."""
    volumes = workload["spec"]["template"]["spec"].get("volumes", ())
    claims = {volume["name"] for volume in volumes if "persistentVolumeClaim" in volume}
    paths = [mount["mountPath"] for mount in _container(workload).get("volumeMounts", ()) if mount["name"] in claims]
    return [path for path in paths if any(is_below(target, [path]) for target in _copy_targets(image))]


def _copy_targets(image: Document) -> Iterator[str]:
    directory = "/"
    for step in image.get("history") or ():
        # Docker's classic builder records an instruction with this prefix, and BuildKit with this suffix.
        words = step.get("created_by", "").removeprefix("/bin/sh -c #(nop)").removesuffix("# buildkit").split() or [""]
        path = posixpath.normpath(posixpath.join(directory, words[-1].strip('"]')))
        if words[0] == "WORKDIR":
            directory = path
        elif words[0] in ("COPY", "ADD"):
            yield path


def _container(workload: Document) -> Document:
    container: Document = workload["spec"]["template"]["spec"]["containers"][0]
    return container


def _stop_old_pods_first(workload: Document) -> None:
    if workload["kind"] == "Deployment":
        workload["spec"]["strategy"] = {"type": "Recreate"}
        pod = workload["spec"]["template"]["spec"]
        # Without a grace period the API server forgets a pod at once, and the next one starts while it still runs.
        pod["terminationGracePeriodSeconds"] = max(pod["terminationGracePeriodSeconds"], 1)
