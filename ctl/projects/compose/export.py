"""Completes a converted project for ``ctl compose convert``, so that its volumes behave as they do in Compose.

Anonymous volumes come from the Compose file or from an image's ``VOLUME`` instruction, and often hold database files.
They would be lost with the pod, so each gets a PersistentVolumeClaim.
"""

import posixpath
from collections.abc import Callable

from knarr.control.api.pods.annotations import FILL_VOLUMES
from knarr.control.api.serialization.documents import Document
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.convert import SEEDER_SUFFIX, Conversion, claim_spec, escape_dollars, hook_containers
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project, replicas_of
from knarr.ctl.projects.compose.security import lost_protections
from knarr.ctl.projects.names import anonymous_claim, object_name

SEED = """\
n=0
for source; do
  volume=/.volumes/$n n=$((n + 1))
  [ ! -d "$source" ] || [ -n "$(ls -A $volume | grep -vx lost+found)" ] || cp -a "$source/." $volume || exit
done
"""
"""The script that fills empty volumes. A new disk counts as empty, although it has the directory lost+found."""


class Export(Conversion):
    """Converts a Compose project to manifests for any cluster. Raises CtlError.

    ``find_image`` returns an image's OCI configuration, or an empty dict if it is unknown. With ``uses_shell``, an init
    container fills new volumes. Otherwise an annotation asks the node to do that, which only knarr's nodes understand.
    """

    def __init__(self, project: Project, find_image: Callable[[str], Document], uses_shell: bool = False) -> None:
        if lost := lost_protections(project):
            fail(
                f"convert cannot translate these settings, which restrict access or protect data: {'; '.join(lost)}. "
                "Remove them, convert, and then add their equivalents to the manifests"
            )
        self._find_image = find_image
        self._uses_shell = uses_shell
        self._unknown_images: set[str] = set()
        self._filled: list[str] = []
        super().__init__(project)
        if self._filled:
            self.notes.append(
                f"only on knarr do the new volumes of {', '.join(self._filled)} get the files of their images: "
                "for other clusters, pass --fill-with-shell"
            )
        if self._unknown_images:
            self.notes.append(
                f"a VOLUME that is declared only in {', '.join(sorted(self._unknown_images))} gets no claim: list it "
                "in the Compose file, or pull or build the image with 'ctl compose', and convert again"
            )

    def _add_service(self, name: str, service: Service) -> None:
        super()._add_service(name, service)
        workload = self.objects.get(("Job", object_name(name))) or self.objects["Deployment", object_name(name)]
        reference = self._project.image_of(name)
        if not (image := self._find_image(reference)):
            self._unknown_images.add(reference)
        template = workload["spec"]["template"]
        container = template["spec"]["containers"][0]
        anonymous = _anonymous_paths(service, container, image)
        if replicas_of(service) > 1:  # each replica has its own volume, so they cannot share a claim
            self.notes += [
                f"{name}: it has several replicas, so the data in {path} is lost when their pods are replaced"
                for path in anonymous
            ]
            anonymous = []
        for path in anonymous:
            claim = self._add("v1", "PersistentVolumeClaim", anonymous_claim(name, path), spec=claim_spec())
            _mount_claim(workload, path, claim)
        if not (paths := _filled_paths(service, anonymous)):
            return
        if self._uses_shell:
            template["spec"].setdefault("initContainers", []).insert(0, _volume_seeder(container, paths))
        else:
            template["metadata"].setdefault("annotations", {})[FILL_VOLUMES] = "\n".join(paths)
            self._filled.append(name)


def _anonymous_paths(service: Service, container: Document, image: Document) -> list[str]:
    """Return the mount paths of a service's anonymous volumes."""
    declared = (image.get("config") or {}).get("Volumes") or ()
    paths = {posixpath.normpath("/" + path.lstrip("/")) for path in declared}
    paths -= {mount["mountPath"] for mount in container.get("volumeMounts", ())}
    for mount in service.get("volumes", ()):
        if mount["type"] == "volume" and not mount.get("source"):
            paths.add(mount["target"])
    return sorted(paths)


def _mount_claim(workload: Document, path: str, claim: str) -> None:
    """Mount a claim at ``path``, replacing any emptyDir there."""
    pod = workload["spec"]["template"]["spec"]
    container = pod["containers"][0]
    name = next((mount["name"] for mount in container.get("volumeMounts", ()) if mount["mountPath"] == path), "")
    if not name:
        name = claim
        for user in (container, *hook_containers(pod)):
            user.setdefault("volumeMounts", []).append({"name": name, "mountPath": path})
    others = [volume for volume in pod.get("volumes", ()) if volume["name"] != name]
    pod["volumes"] = [*others, {"name": name, "persistentVolumeClaim": {"claimName": claim}}]
    if workload["kind"] == "Deployment":
        workload["spec"]["strategy"] = {"type": "Recreate"}
        # Without a grace period, the API server forgets a pod at once, and the next one starts while it still runs.
        if pod.get("terminationGracePeriodSeconds") == 0:
            pod["terminationGracePeriodSeconds"] = 1


def _filled_paths(service: Service, anonymous: list[str]) -> list[str]:
    """Return the mount paths of the volumes that start with the image's files."""
    copies = dict.fromkeys(anonymous, True)
    for mount in service.get("volumes", ()):
        copies[mount["target"]] = mount["type"] == "volume" and not mount.get("volume", {}).get("nocopy")
    return [path for path, is_copied in copies.items() if is_copied]


def _volume_seeder(container: Document, paths: list[str]) -> Document:
    """Return an init container that copies the image's files into those volumes at ``paths`` that are empty."""
    mounts = [mount for mount in container["volumeMounts"] if mount["mountPath"] in paths]
    return {
        "name": container["name"][:50] + SEEDER_SUFFIX,
        "image": container["image"],
        "imagePullPolicy": container["imagePullPolicy"],
        "command": [*map(escape_dollars, ["sh", "-c", SEED, "sh", *(mount["mountPath"] for mount in mounts)])],
        "securityContext": {"runAsUser": 0},
        "volumeMounts": [
            {key: value for key, value in mount.items() if key != "readOnly"} | {"mountPath": f"/.volumes/{number}"}
            for number, mount in enumerate(mounts)
        ],
    }
