"""Why a container cannot start: its image, its settings, its volumes or its program. Pure.

The kubelet's message says what is missing. The patterns below also fit the messages of Kubernetes' own kubelet.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from shlex import quote

from control.api import claims
from control.insight import remedies
from control.insight.words import NAME, Finding, Step, answer, listed, sentence, within
from control.insight.world import World
from protos.k8s import core_v1_pb2 as core
from protos.knarr import insight_pb2 as pb

KINDS = {"configmap": ("ConfigMap", "configmap"), "secret": ("Secret", "secret generic")}
"""By the kubelet's word: the kind, and the words after ``ctl create``."""
IMAGES = "ctl image ls", "see which images this machine has"


@dataclass(frozen=True)
class Stuck:
    """A container that cannot start."""

    pod: core.Pod
    container: core.Container
    world: World

    def set_image(self, purpose: str) -> Step:
        """The step that gives the container another image."""
        return remedies.change(self.pod, self.world, "set image", f"{self.container.name}=IMAGE", purpose)

    def patch(self, fields: dict[str, object], purpose: str) -> Step:
        """The step that changes fields of the container."""
        return remedies.patch_container(self.pod, self.world, self.container.name, fields, purpose)

    def build(self, purpose: str, flags: str = "") -> Step:
        """The step that builds the container's image."""
        return f"ctl image build{flags} -t {quote(self.container.image)} DIRECTORY", purpose

    @property
    def registry(self) -> str:
        """The registry that the image's name has; "" for Docker Hub."""
        host, slash, _ = self.container.image.partition("/")
        return host if slash and ("." in host or ":" in host or host == "localhost") else ""


def why_stuck(pod: core.Pod, name: str, reason: str, message: str, world: World) -> pb.WhyResponse:
    """Explain why container ``name`` does not start, from the kubelet's ``reason`` and ``message``."""
    stuck, start = Stuck(pod, remedies.container_named(pod, name), world), f"Pod {pod.metadata.name} cannot start:"
    for pattern, explain in CAUSES:
        if match := re.search(pattern, f"{reason}: {message[:2000]}", re.IGNORECASE):
            cause, steps = explain(stuck, *match.groups())
            return answer(pod, f"{start} {cause}.", [f"The kubelet reports: {sentence(message or reason)}"], steps)
    steps = [remedies.describe(pod, "see the events and the configuration")]
    return answer(pod, f"{start} {sentence(message or reason)}", steps=steps)


# -- images -----------------------------------------------------------------------------------------------------------


def _invalid_name(stuck: Stuck) -> Finding:
    return f"{stuck.container.image} is not a valid name for an image", [stuck.set_image("correct the name")]


def _absent_image(stuck: Stuck) -> Finding:
    text = f"image {stuck.container.image} is not on node {stuck.pod.spec.nodeName}, and imagePullPolicy is Never"
    return text, [stuck.build("build it on that machine; a backup has no images"), IMAGES]


def _denied_pull(stuck: Stuck) -> Finding:
    pod, image = stuck.pod, stuck.container.image
    names = [each.name for each in pod.spec.imagePullSecrets]
    missing = [name for name in names if stuck.world.lacks("secrets", f"{pod.metadata.namespace}/{name}")]
    if not names and not stuck.registry:  # Docker Hub also demands a login for names that it does not know
        return _failed_pull(stuck)
    server = f" --docker-server={quote(stuck.registry)}" if stuck.registry else ""
    create = f"ctl create secret docker-registry {quote((missing or names or ['login'])[0])}{within(pod)}{server}"
    create += " --docker-username=USER --docker-password=PASSWORD"
    if missing:
        steps = [(create, "create it"), (f"ctl get secrets{within(pod)}", "see whether it has another name")]
        return f"its pull secret {missing[0]} does not exist, and {image} needs a login", steps
    if names:
        renew = f"{create} --dry-run=client -o yaml | ctl apply -f -", "replace the login"
        return f"the registry refuses {image} to the pull secret {listed(names)}", [renew]
    use = remedies.patch(pod, stuck.world, {"imagePullSecrets": [{"name": "login"}]}, "let the pod use it")
    return f"{image} needs a login, and the pod has no pull secret", [(create, "store your login"), use]


def _unknown_image(stuck: Stuck) -> Finding:
    if not stuck.registry:
        return _failed_pull(stuck)
    image = stuck.container.image
    push = f"ctl image push {quote(image)}", "push it, if the name is right; a backup has no images"
    return f"the registry has no image {image}", [stuck.set_image("correct the name or the tag"), push]


def _failed_pull(stuck: Stuck) -> Finding:
    image, node = stuck.container.image, stuck.pod.spec.nodeName
    pull = f"ctl image pull {quote(image)}", "try it by hand"
    if stuck.registry:
        return f"image {image} cannot be pulled from {stuck.registry}", [pull]
    if stuck.container.imagePullPolicy == "Always":
        steps = [stuck.patch({"imagePullPolicy": "IfNotPresent"}, "use an image that was built here"), pull]
        return f"image {image} cannot be pulled from Docker Hub, and imagePullPolicy Always ignores local ones", steps
    steps = [stuck.build("build it, if it is your own; a backup has no images"), stuck.set_image("or correct the name")]
    return f"image {image} is not on node {node}, and cannot be pulled from Docker Hub", [*steps, IMAGES]


def _architecture(stuck: Stuck) -> Finding:
    node = stuck.world.get("nodes", stuck.pod.spec.nodeName)
    own = node.status.nodeInfo.architecture if node is not None else ""
    text = f"image {stuck.container.image} is for another architecture than node {stuck.pod.spec.nodeName}"
    build = stuck.build("build it for the node", " --platform " + quote(f"linux/{own or 'ARCHITECTURE'}"))
    return text + (f" ({own})" if own else ""), [build, stuck.set_image("or use another image")]


def _foreign_program(stuck: Stuck) -> Finding:
    text, steps = _architecture(stuck)
    return f"{text}, or its program is a script without a first line '#!'", steps


def _no_program(stuck: Stuck) -> Finding:
    command = list(stuck.container.command)
    if not command:
        return f"the ENTRYPOINT or CMD of {stuck.container.image} is not in that image", [stuck.build("correct it")]
    step = stuck.patch({"command": ["PROGRAM", *command[1:]]}, "name a program that the image has")
    return f"its image has no program {command[0]}", [step]


def _root(stuck: Stuck) -> Finding:
    step = stuck.patch({"securityContext": {"runAsUser": 1000}}, "run it as another user")
    return "it demands runAsNonRoot, and its image runs as root", [step]


# -- settings and volumes ---------------------------------------------------------------------------------------------


def _no_settings(stuck: Stuck, word: str, name: str) -> Finding:
    kind, create = KINDS[word.lower()]
    spec, flag = stuck.pod.spec, within(stuck.pod)
    sources = [variable.valueFrom for each in (*spec.initContainers, *spec.containers) for variable in each.env]
    used = [each.configMapKeyRef if kind == "ConfigMap" else each.secretKeyRef for each in sources]
    keys = [each.key for each in used if each.localObjectReference.name == name]
    for source in (volume.volumeSource for volume in spec.volumes):
        if name == (source.configMap.localObjectReference.name if kind == "ConfigMap" else source.secret.secretName):
            keys += [item.key for item in (*source.configMap.items, *source.secret.items)]
    values = "".join(f" --from-literal={quote(key)}=VALUE" for key in dict.fromkeys(keys or ["KEY"]))
    step = f"ctl create {create} {name}{flag}{values}", "create it; the pod then starts by itself"
    return f"{kind} {name} does not exist", [
        step,
        (f"ctl get {word.lower()}s{flag}", "see whether it has another name"),
    ]


def _no_key(stuck: Stuck, key: str, word: str, name: str) -> Finding:
    kind = KINDS[word.lower()][0]
    data = remedies.as_patch({"data" if kind == "ConfigMap" else "stringData": {key: "VALUE"}})
    step = f"ctl patch {word.lower()}/{name}{within(stuck.pod)} {data}", "add it; the pod then starts by itself"
    return f"{kind} {name} has no key {key}", [step]


def _no_directory(stuck: Stuck, path: str) -> Finding:
    node = stuck.pod.spec.nodeName
    return f"its directory {path} is not on node {node}", [(f"mkdir -p {quote(path)}", f"create it on {node}")]


def _lost_volume(stuck: Stuck, path: str) -> Finding:
    node, used = stuck.pod.spec.nodeName, listed(list(claims.used_by(stuck.pod)))
    text = f"the data of its claim {used} is not on node {node}: {path} is missing"
    purpose = f"on {node}: put back your own copy of the data; a backup of the cluster has no volumes"
    copy = f"mkdir -p {quote(path)} && cp -a COPY/. {quote(path)}"
    return text, [(copy, purpose), (f"mkdir -p -m 777 {quote(path)}", "or begin with an empty volume")]


CAUSES: tuple[tuple[str, Callable[..., Finding]], ...] = (
    (r"InvalidImageName|invalid image name", _invalid_name),
    (r"ErrImageNeverPull", _absent_image),
    (r"no variant for|no match for platform", _architecture),
    (r"ImagePull.*(?:pull secret|unauthorized|access denied|authorization failed)", _denied_pull),
    (r"ImagePull.*not found", _unknown_image),
    (r"ImagePull", _failed_pull),
    (r"exec format error", _foreign_program),
    (r"no such program|executable file not found|cannot exec: no such file", _no_program),
    (r"runAsNonRoot and image will run as root", _root),
    (rf'(configmap|secret) "({NAME})" not found', _no_settings),
    (rf"couldn't find key (\S+) in (configmap|secret) {NAME}/({NAME})", _no_key),
    (r"hostPath type check failed: (.*) is not a directory", _no_directory),
    (rf"persistent volume {NAME}: (.*) is not on this node", _lost_volume),
)
"""Patterns for ``reason: message``. The first that fits explains it, and its groups are the further arguments."""
