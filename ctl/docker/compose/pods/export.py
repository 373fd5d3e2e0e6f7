"""Converts a Compose project for ``ctl compose convert``, whose manifests must keep their data without ``ctl dev``."""

from collections.abc import Callable

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.context import Context, is_listening
from knarr.ctl.dev.targets.pods.compose import continuity
from knarr.ctl.dev.targets.pods.compose.image_configs import ImageConfigs
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.convert import SEED, Conversion, volume_seeder
from knarr.ctl.projects.compose.local import lost_data_note
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project, replicas_of
from knarr.ctl.projects.compose.security import lost_protections
from knarr.ctl.projects.names import object_name

SEED_ON_DISK = SEED.replace("ls -A $volume", "ls -A $volume | grep -vx lost+found")
"""The script that fills empty volumes. A new disk counts as empty, although it has the directory lost+found."""


def image_finder(context: Context) -> Callable[[str], Document]:
    """Return a function that reads an image's configuration if the runtime is running.

    The runtime is not started for this, because it would also start containers.
    """
    socket = str(context.layout.runtime_socket)
    return ImageConfigs(f"unix://{socket}").find if is_listening(socket) else lambda name: {}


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
        unnamed = continuity.unnamed_volumes(service, workload, image, refilled=())
        if replicas_of(service) > 1:  # each replica has its own volume, so they cannot share a claim
            self.notes += [lost_data_note(name, path) for path in unnamed]
            unnamed = []
        for path in unnamed:
            claim = continuity.add_claim(workload, path)
            self.objects[claim["kind"], claim["metadata"]["name"]] = claim
        continuity.remove_seeder(workload)
        if not (paths := continuity.filled_paths(service, unnamed)):
            return
        if self._uses_shell:
            pod = workload["spec"]["template"]["spec"]
            container = pod["containers"][0]
            mounts = [mount for mount in container["volumeMounts"] if mount["mountPath"] in paths]
            pod.setdefault("initContainers", []).insert(0, volume_seeder(container, mounts, SEED_ON_DISK))
        else:
            continuity.fill_volumes(service, workload, unnamed)
            self._filled.append(name)
