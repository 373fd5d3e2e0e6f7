"""Adapts a pod's container to the diagnostic checks that are shared with Docker containers.

This module is pure (it does no I/O).
"""

from posixpath import basename
from shlex import quote
from typing import TYPE_CHECKING

from knarr.control.api.storage import claims
from knarr.control.insight import configuration, portability, remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding, Step, namespace_flag, object_arg
from knarr.control.insight.shared.subject import DEFAULT_SHM_BYTES, DEV_PROJECT, RESET, Mount, Subject
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import DeniedFile, InspectResponse

READ_ONLY_SOURCES = ("configMap", "secret", "downwardAPI", "projected")
GROUP_OWNED_SOURCES = (*READ_ONLY_SOURCES, "emptyDir")
"""The volumes to which ``fsGroup`` always applies."""


class PodSubject(Subject):
    """Adapts a pod's container to the diagnostic checks. Suggested changes apply to the workload that owns the pod."""

    def __init__(self, pod: core.Pod, name: str, cluster: ClusterView) -> None:
        self.pod = pod
        self.spec = remedies.container_named(pod, name)
        self.cluster = cluster

    @property
    def name(self) -> str:
        return str(remedies.top_owner(self.pod, self.cluster).metadata.name)

    def facts(self) -> InspectResponse | None:
        return self.cluster.container(self.pod, self.spec.name)

    def mounts(self) -> list[Mount]:
        return list(self._sources())

    def _sources(self) -> dict[Mount, core.VolumeSource]:
        volumes = {volume.name: volume.volumeSource for volume in self.pod.spec.volumes}
        sources = {}
        for mount in self.spec.volumeMounts:
            source = volumes.get(mount.name, core.VolumeSource())
            is_read_only = mount.readOnly or any(map(source.HasField, READ_ONLY_SOURCES))
            host_path = source.hostPath.path and f"{source.hostPath.path}/{mount.subPath}".removesuffix("/")
            sources[Mount(mount.mountPath.rstrip("/"), f"volume {mount.name}", is_read_only, host_path)] = source
        return sources

    def configuration_files(self) -> set[str]:
        return configuration.mounted_files(self.pod, self.spec, self.cluster)

    def variables(self) -> dict[str, str | None]:
        settings = configuration.variables(self.pod, self.spec, self.cluster, insert_secrets=True)
        values = {name: value.decode(errors="replace") for name, (value, _) in settings.items() if b"$(" not in value}
        return {**dict.fromkeys([*settings, *(variable.name for variable in self.spec.env)]), **values}

    def received(self) -> core.Container:
        return configuration.expanded(self.pod, self.spec, self.cluster)

    def user(self) -> int:
        context = self.spec.securityContext
        user = context.runAsUser if context.HasField("runAsUser") else self.pod.spec.securityContext.runAsUser
        return user or super().user()

    def shm_bytes(self) -> int:
        return DEFAULT_SHM_BYTES

    def volume_sharing(self) -> Finding | None:
        pod = self.pod
        owner = remedies.top_owner(self.pod, self.cluster)
        for other in self.cluster.visible("pods", pod.metadata.namespace) or ():
            shared = sorted(set(claims.used_by(pod)) & set(claims.used_by(other)))
            if shared and other.metadata.name != pod.metadata.name and other.status.phase == "Running":
                step = self.edit("give each pod its own claim, as a StatefulSet does")
                if portability.surges(owner) and owner.spec.replicas == 1:
                    step = portability.recreate(owner)
                return f"pod {other.metadata.name} also uses claim {shared[0]}", [step]
        return None

    def peers(self) -> list[Subject]:
        pods = self.cluster.visible("pods", self.pod.metadata.namespace) or ()
        containers = [(pod, spec.name) for pod in pods for spec in (*pod.spec.initContainers, *pod.spec.containers)]
        own = self.pod.metadata.name, self.spec.name
        return [PodSubject(pod, name, self.cluster) for pod, name in containers if (pod.metadata.name, name) != own]

    def reset_data(self) -> Step:
        pod = self.pod
        flag = namespace_flag(pod)
        if DEV_PROJECT in remedies.top_owner(pod, self.cluster).metadata.labels:
            return f"ctl dev{flag} --reset {quote(self.name)}", f"{RESET}; run this in the project's directory"
        names = [f"pvc/{claim}" for claim in claims.used_by(pod)]
        if not names:
            return f"ctl describe {object_arg(pod)}{flag}", f"{RESET} from the volume that this shows"
        command = f"ctl delete{flag} {' '.join(names)} {object_arg(pod)}"
        return command, f"{RESET}; then apply the claim again, unless a StatefulSet creates it"

    def wrong_architecture(self) -> Finding:
        node = self.cluster.get("nodes", self.pod.spec.nodeName)
        architecture = node.status.nodeInfo.architecture if node is not None else ""
        text = f"image {self.spec.image} does not match the architecture of node {self.pod.spec.nodeName}"
        build = self.build("build it for the node", " --platform " + quote(f"linux/{architecture or 'ARCHITECTURE'}"))
        return text + (f" ({architecture})" if architecture else ""), [build, self.set_image("or use another image")]

    def term(self, pod: str, docker: str) -> str:
        return pod

    def edit(self, change: str) -> Step:
        return remedies.manifest(self.pod, self.cluster, change)

    def patch(self, fields: dict[str, object], change: str) -> Step:
        return remedies.patch_container(self.pod, self.cluster, self.spec.name, fields, change)

    def set_image(self, purpose: str) -> Step:
        """Suggest a command that changes the container's image."""
        return remedies.change(self.pod, self.cluster, "set image", f"{self.spec.name}=IMAGE", purpose)

    def add_scratch_space(self, path: str) -> Step:
        name = f"scratch-{basename(path)}"
        group = "initContainers" if remedies.is_init(self.pod, self.spec.name) else "containers"
        fields = {
            "volumes": [{"name": name, "emptyDir": {"medium": "Memory"} if path == "/dev/shm" else {}}],
            group: [{"name": self.spec.name, "volumeMounts": [{"name": name, "mountPath": path}]}],
        }
        return remedies.patch(self.pod, self.cluster, fields, f"mount an emptyDir volume on {path}")

    def grant(self, file: DeniedFile, mount: Mount) -> Step:
        needs_owner = file.action.startswith("change ")
        if not needs_owner and any(map(self._sources()[mount].HasField, GROUP_OWNED_SOURCES)):
            fields = {"securityContext": {"fsGroup": file.user}}
            return remedies.patch(self.pod, self.cluster, fields, "give the user's group access")
        # fsGroup has no effect on host paths and local volumes, and never changes the user that owns a file.
        return self.edit(f"add an init container that runs 'chown -R {file.user} {mount.path}' as root")
