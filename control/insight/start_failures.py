"""Explains why a container cannot start: its image, configuration, volumes or command. Pure.

The kubelet's message identifies the cause. The patterns below also match the messages of the Kubernetes kubelet.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from shlex import quote

from control.api.storage import claims
from control.insight import remedies
from control.insight.cluster_view import ClusterView
from control.insight.formatting import NAME, Finding, Step, build_response, join_names, namespace_flag, sentence
from knarr.image_names import has_host
from protos.k8s import core_v1_pb2 as core
from protos.knarr import insight_pb2 as pb

KINDS = {"configmap": ("ConfigMap", "configmap"), "secret": ("Secret", "secret generic")}
"""The kind and the arguments of ``ctl create``, by the name that the kubelet's message uses."""
LIST_IMAGES_STEP = "ctl image ls", "list the images on this host"


@dataclass(frozen=True)
class StuckContainer:
    """A container that cannot start."""

    pod: core.Pod
    container: core.Container
    world: ClusterView

    def set_image(self, purpose: str) -> Step:
        """The step that changes the container's image."""
        return remedies.change(self.pod, self.world, "set image", f"{self.container.name}=IMAGE", purpose)

    def patch(self, fields: dict[str, object], purpose: str) -> Step:
        """The step that changes fields of the container."""
        return remedies.patch_container(self.pod, self.world, self.container.name, fields, purpose)

    def build(self, purpose: str, flags: str = "") -> Step:
        """The step that builds the container's image."""
        return f"ctl image build{flags} -t {quote(self.container.image)} DIRECTORY", purpose

    @property
    def registry(self) -> str:
        """The registry in the image name; "" for Docker Hub."""
        return self.container.image.partition("/")[0] if has_host(self.container.image) else ""


def why_stuck(pod: core.Pod, name: str, reason: str, message: str, world: ClusterView) -> pb.WhyResponse:
    """Explain why container ``name`` does not start, from the kubelet's ``reason`` and ``message``."""
    stuck, start = (
        StuckContainer(pod, remedies.container_named(pod, name), world),
        f"Pod {pod.metadata.name} cannot start:",
    )
    for pattern, explain in CAUSES:
        if match := re.search(pattern, f"{reason}: {message[:2000]}", re.IGNORECASE):
            cause, steps = explain(stuck, *match.groups())
            return build_response(
                pod, f"{start} {cause}.", [f"The kubelet reports: {sentence(message or reason)}"], steps
            )
    steps = [remedies.describe(pod, "show its events and configuration")]
    return build_response(pod, f"{start} {sentence(message or reason)}", steps=steps)


# -- images -----------------------------------------------------------------------------------------------------------


def _invalid_name(stuck: StuckContainer) -> Finding:
    return f"{stuck.container.image} is not a valid image name", [stuck.set_image("correct the name")]


def _absent_image(stuck: StuckContainer) -> Finding:
    text = f"image {stuck.container.image} is not on node {stuck.pod.spec.nodeName}, and imagePullPolicy is Never"
    return text, [stuck.build("build it on that node; backups do not include images"), LIST_IMAGES_STEP]


def _denied_pull(stuck: StuckContainer) -> Finding:
    pod, image = stuck.pod, stuck.container.image
    names = [secret.name for secret in pod.spec.imagePullSecrets]
    missing = [name for name in names if stuck.world.lacks("secrets", f"{pod.metadata.namespace}/{name}")]
    if not names and not stuck.registry:  # Docker Hub also requires authentication for names that do not exist
        return _failed_pull(stuck)
    server = f" --docker-server={quote(stuck.registry)}" if stuck.registry else ""
    create = (
        f"ctl create secret docker-registry {quote((missing or names or ['login'])[0])}{namespace_flag(pod)}{server}"
    )
    create += " --docker-username=USER --docker-password=PASSWORD"
    if missing:
        steps = [
            (create, "create it"),
            (f"ctl get secrets{namespace_flag(pod)}", "check whether it has a different name"),
        ]
        return f"its pull secret {missing[0]} does not exist, and {image} requires authentication", steps
    if names:
        renew = f"{create} --dry-run=client -o yaml | ctl apply -f -", "replace the credentials"
        return f"the registry denies access to {image} with the pull secret {join_names(names)}", [renew]
    use = remedies.patch(pod, stuck.world, {"imagePullSecrets": [{"name": "login"}]}, "add the secret to the pod")
    return f"{image} requires authentication, and the pod has no pull secret", [(create, "store your credentials"), use]


def _unknown_image(stuck: StuckContainer) -> Finding:
    if not stuck.registry:
        return _failed_pull(stuck)
    image = stuck.container.image
    push = f"ctl image push {quote(image)}", "push it, if the name is correct; backups do not include images"
    return f"the registry has no image {image}", [stuck.set_image("correct the name or the tag"), push]


def _failed_pull(stuck: StuckContainer) -> Finding:
    image, node = stuck.container.image, stuck.pod.spec.nodeName
    pull = f"ctl image pull {quote(image)}", "try to pull it manually"
    if stuck.registry:
        return f"image {image} cannot be pulled from {stuck.registry}", [pull]
    if stuck.container.imagePullPolicy == "Always":
        steps = [stuck.patch({"imagePullPolicy": "IfNotPresent"}, "use a locally built image"), pull]
        return f"image {image} cannot be pulled from Docker Hub, and imagePullPolicy Always ignores local ones", steps
    steps = [stuck.build("build it, if it is yours; backups do not include images"), stuck.set_image("or fix the name")]
    return f"image {image} is not on node {node}, and cannot be pulled from Docker Hub", [*steps, LIST_IMAGES_STEP]


def _wrong_architecture(stuck: StuckContainer) -> Finding:
    node = stuck.world.get("nodes", stuck.pod.spec.nodeName)
    architecture = node.status.nodeInfo.architecture if node is not None else ""
    text = f"image {stuck.container.image} does not match the architecture of node {stuck.pod.spec.nodeName}"
    build = stuck.build("build it for the node", " --platform " + quote(f"linux/{architecture or 'ARCHITECTURE'}"))
    return text + (f" ({architecture})" if architecture else ""), [build, stuck.set_image("or use another image")]


def _exec_format_error(stuck: StuckContainer) -> Finding:
    text, steps = _wrong_architecture(stuck)
    return f"{text}, or its command is a script without a '#!' line", steps


def _missing_executable(stuck: StuckContainer) -> Finding:
    command = list(stuck.container.command)
    if not command:
        return f"the ENTRYPOINT or CMD of {stuck.container.image} is not in that image", [stuck.build("correct it")]
    step = stuck.patch({"command": ["PROGRAM", *command[1:]]}, "use an executable that exists in the image")
    return f"its image has no executable {command[0]}", [step]


def _runs_as_root(stuck: StuckContainer) -> Finding:
    step = stuck.patch({"securityContext": {"runAsUser": 1000}}, "run it as another user")
    return "it sets runAsNonRoot, but its image runs as root", [step]


# -- configuration and volumes ----------------------------------------------------------------------------------------


def _missing_config(stuck: StuckContainer, word: str, name: str) -> Finding:
    kind, create = KINDS[word.lower()]
    spec, flag = stuck.pod.spec, namespace_flag(stuck.pod)
    sources = [
        variable.valueFrom for container in (*spec.initContainers, *spec.containers) for variable in container.env
    ]
    used = [source.configMapKeyRef if kind == "ConfigMap" else source.secretKeyRef for source in sources]
    keys = [ref.key for ref in used if ref.localObjectReference.name == name]
    for source in (volume.volumeSource for volume in spec.volumes):
        if name == (source.configMap.localObjectReference.name if kind == "ConfigMap" else source.secret.secretName):
            keys += [item.key for item in (*source.configMap.items, *source.secret.items)]
    values = "".join(f" --from-literal={quote(key)}=VALUE" for key in dict.fromkeys(keys or ["KEY"]))
    step = f"ctl create {create} {name}{flag}{values}", "create it; the pod then starts automatically"
    return f"{kind} {name} does not exist", [
        step,
        (f"ctl get {word.lower()}s{flag}", "check whether it has a different name"),
    ]


def _missing_key(stuck: StuckContainer, key: str, word: str, name: str) -> Finding:
    kind = KINDS[word.lower()][0]
    data = remedies.as_patch({"data" if kind == "ConfigMap" else "stringData": {key: "VALUE"}})
    step = (
        f"ctl patch {word.lower()}/{name}{namespace_flag(stuck.pod)} {data}",
        "add it; the pod then starts automatically",
    )
    return f"{kind} {name} has no key {key}", [step]


def _missing_directory(stuck: StuckContainer, path: str) -> Finding:
    node = stuck.pod.spec.nodeName
    return f"its directory {path} is not on node {node}", [(f"mkdir -p {quote(path)}", f"create it on {node}")]


def _missing_volume_data(stuck: StuckContainer, path: str) -> Finding:
    node, used = stuck.pod.spec.nodeName, join_names(list(claims.used_by(stuck.pod)))
    text = f"the data of its claim {used} is not on node {node}: {path} is missing"
    purpose = f"on {node}: restore your own copy of the data; cluster backups do not include volumes"
    copy = f"mkdir -p {quote(path)} && cp -a COPY/. {quote(path)}"
    return text, [(copy, purpose), (f"mkdir -p -m 777 {quote(path)}", "or start with an empty volume")]


CAUSES: tuple[tuple[str, Callable[..., Finding]], ...] = (
    (r"InvalidImageName|invalid image name", _invalid_name),
    (r"ErrImageNeverPull", _absent_image),
    (r"no variant for|no match for platform", _wrong_architecture),
    (r"ImagePull.*(?:pull secret|unauthorized|access denied|authorization failed)", _denied_pull),
    (r"ImagePull.*not found", _unknown_image),
    (r"ImagePull", _failed_pull),
    (r"exec format error", _exec_format_error),
    (r"no such program|executable file not found|cannot exec: no such file", _missing_executable),
    (r"runAsNonRoot and image will run as root", _runs_as_root),
    (rf'(configmap|secret) "({NAME})" not found', _missing_config),
    (rf"couldn't find key (\S+) in (configmap|secret) {NAME}/({NAME})", _missing_key),
    (r"hostPath type check failed: (.*) is not a directory", _missing_directory),
    (rf"persistent volume {NAME}: (.*) is not on this node", _missing_volume_data),
)
"""Patterns for ``reason: message``. The first match applies, and its groups are passed as additional arguments."""
