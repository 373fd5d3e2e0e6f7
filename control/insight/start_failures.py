"""Explains why a container cannot start: its image, configuration, volumes or command.

The kubelet's message identifies the cause. The patterns below also match the messages of the Kubernetes kubelet.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable
from shlex import quote

from knarr.containers.image_names import has_host, similar_image
from knarr.control.api.storage import claims
from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import (
    NAME,
    Finding,
    Step,
    build_response,
    join_names,
    namespace_flag,
    sentence,
    similar_names,
)
from knarr.control.insight.pod_subject import PodSubject
from knarr.control.insight.shared import programs
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

KINDS = {"configmap": ("ConfigMap", "configmap"), "secret": ("Secret", "secret generic")}
"""Maps the words in kubelet messages to the object kind and the matching ``ctl create`` subcommand."""
LIST_IMAGES_STEP = "ctl image ls", "list the images on this host"


def why_stuck(pod: core.Pod, name: str, reason: str, message: str, cluster: ClusterView) -> pb.WhyResponse:
    """Explain why container ``name`` does not start, from the kubelet's ``reason`` and ``message``."""
    start = f"Pod {pod.metadata.name} cannot start:"
    report = sentence(message or reason)
    notes = [f"This concerns init container {name}."] if remedies.is_init(pod, name) else []
    stuck = PodSubject(pod, name, cluster)
    if finding := _find_cause(stuck, f"{reason}: {message[:2000]}"):
        if re.search("Image(Never)?Pull", reason):
            finding = _with_similar_image(stuck, *finding)
        return build_response(
            pod, f"{start} {finding[0]}.", [f"The kubelet reports: {report}", *notes], finding[1], brief=finding[0]
        )
    steps = [remedies.describe(pod, "show its events and configuration")]
    return build_response(pod, f"{start} {report}", notes, steps, brief=report)


def _find_cause(stuck: PodSubject, error: str) -> Finding | None:
    for pattern, explain in CAUSES:
        if match := re.search(pattern, error, re.IGNORECASE):
            return explain(stuck, *match.groups())
    return programs.why_not_started(stuck, error)


# -- images -----------------------------------------------------------------------------------------------------------


def _registry(stuck: PodSubject) -> str:
    """Return the registry host in the image name, or "" if the name has no host."""
    return stuck.spec.image.partition("/")[0] if has_host(stuck.spec.image) else ""


def _with_similar_image(stuck: PodSubject, text: str, steps: list[Step]) -> Finding:
    """Extend the explanation of a missing image if the pod's node has an image with nearly the same name."""
    node = stuck.cluster.peek("nodes", stuck.pod.spec.nodeName) or core.Node()
    similar = similar_image(stuck.spec.image, [name for image in node.status.images for name in image.names])
    if not similar:
        return text, steps
    purpose = "use that image, if you meant it"
    step = remedies.change(stuck.pod, stuck.cluster, "set image", f"{stuck.spec.name}={quote(similar)}", purpose)
    if stuck.spec.imagePullPolicy == "Always":
        step = stuck.patch({"image": similar, "imagePullPolicy": "IfNotPresent"}, purpose)
    # If the registry denies access, the node's image may only be an older version.
    steps = [*steps, step] if "denies access" in text else [step, *steps]
    return f"{text}. The node has an image with a similar name, {similar}", steps


def _invalid_name(stuck: PodSubject) -> Finding:
    return f"{stuck.spec.image} is not a valid image name", [stuck.set_image("correct the name")]


def _absent_image(stuck: PodSubject) -> Finding:
    text = f"image {stuck.spec.image} is not on node {stuck.pod.spec.nodeName}, and imagePullPolicy is Never"
    return text, [stuck.build("build it on that node; backups do not include images"), LIST_IMAGES_STEP]


def _denied_pull(stuck: PodSubject) -> Finding:
    pod = stuck.pod
    image = stuck.spec.image
    names = [secret.name for secret in pod.spec.imagePullSecrets]
    missing = [name for name in names if stuck.cluster.lacks("secrets", f"{pod.metadata.namespace}/{name}")]
    if not names and not _registry(stuck):  # Docker Hub also requires authentication for names that do not exist
        return _failed_pull(stuck)
    server = f" --docker-server={quote(_registry(stuck))}" if _registry(stuck) else ""
    create = (
        f"ctl create secret docker-registry {quote((missing or names or ['login'])[0])}{namespace_flag(pod)}{server}"
    )
    create += " --docker-username=USER --docker-password=PASSWORD"
    if missing:
        steps = [
            (create, "create it"),
            (f"ctl get secrets{namespace_flag(pod)}", "check whether it has a different name"),
        ]
        return f"its pull secret {missing[0]} does not exist, and the registry denies access to {image}", steps
    if names:
        renew = f"{create} --dry-run=client -o yaml | ctl apply -f -", "replace the credentials"
        return f"the registry denies access to {image} with the pull secret {join_names(names)}", [renew]
    use = remedies.patch(pod, stuck.cluster, {"imagePullSecrets": [{"name": "login"}]}, "add the secret to the pod")
    return f"the registry denies access to {image}, and the pod has no pull secret", [
        (create, "store your credentials"),
        use,
    ]


def _unknown_image(stuck: PodSubject) -> Finding:
    if not _registry(stuck):
        return _failed_pull(stuck)
    image = stuck.spec.image
    push = f"ctl image push {quote(image)}", "push it, if the name is correct; backups do not include images"
    return f"the registry has no image {image}", [stuck.set_image("correct the name or the tag"), push]


def _failed_pull(stuck: PodSubject) -> Finding:
    image = stuck.spec.image
    node = stuck.pod.spec.nodeName
    pull = f"ctl image pull {quote(image)}", "try to pull it manually"
    if _registry(stuck):
        return f"image {image} cannot be pulled from {_registry(stuck)}", [pull]
    if stuck.spec.imagePullPolicy == "Always":
        steps = [stuck.patch({"imagePullPolicy": "IfNotPresent"}, "use a locally built image"), pull]
        return f"image {image} cannot be pulled from Docker Hub, and imagePullPolicy Always ignores local ones", steps
    steps = [stuck.build("build it, if it is yours; backups do not include images"), stuck.set_image("or fix the name")]
    return f"image {image} is not on node {node}, and cannot be pulled from Docker Hub", [*steps, LIST_IMAGES_STEP]


def _runs_as_root(stuck: PodSubject) -> Finding:
    step = stuck.patch({"securityContext": {"runAsUser": 1000}}, "run it as another user")
    return "it sets runAsNonRoot, but its image runs as root", [step]


def _root_requested(stuck: PodSubject) -> Finding:
    step = stuck.patch({"securityContext": {"runAsUser": 1000}}, "run it as another user")
    return "it sets runAsNonRoot, but also runAsUser 0, which is root", [step]


def _named_user(stuck: PodSubject) -> Finding:
    step = stuck.patch({"securityContext": {"runAsUser": 1000}}, "set the numeric ID of the image's user")
    return "it sets runAsNonRoot, which cannot be verified because the image's USER is a name, not a number", [step]


# -- configuration and volumes ----------------------------------------------------------------------------------------


def _missing_config(stuck: PodSubject, word: str, name: str) -> Finding:
    kind, create = KINDS[word.lower()]
    spec = stuck.pod.spec
    flag = namespace_flag(stuck.pod)
    if stuck.cluster.peek(f"{word.lower()}s", f"{stuck.pod.metadata.namespace}/{name}") is not None:
        return f"{kind} {name} did not exist at the kubelet's last attempt, but exists now", [_check_again(stuck)]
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
    return f"{kind} {name} does not exist{_similar_config(stuck, kind, name)}", [
        step,
        (f"ctl get {word.lower()}s{flag}", "check whether it has a different name"),
    ]


def _check_again(stuck: PodSubject) -> Step:
    return f"ctl why pod/{stuck.pod.metadata.name}{namespace_flag(stuck.pod)}", "check again after the next attempt"


def _similar_config(stuck: PodSubject, kind: str, name: str) -> str:
    """Return a hint about a ConfigMap or Secret with a similar name or in another namespace, or ""."""
    namespace = stuck.pod.metadata.namespace
    others = [obj.metadata for obj in stuck.cluster.nearby(f"{kind.lower()}s", namespace)]
    for other in similar_names(name, [item.name for item in others if item.namespace == namespace], 0.8):
        return f" ({other} does)"
    return next(
        (f" in namespace {namespace} (it does in {item.namespace})" for item in others if item.name == name), ""
    )


def _missing_key(stuck: PodSubject, key: str, word: str, name: str) -> Finding:
    kind = KINDS[word.lower()][0]
    obj = stuck.cluster.peek(f"{word.lower()}s", f"{stuck.pod.metadata.namespace}/{name}")
    if obj is not None and key in obj.data:
        return f"{kind} {name} had no key {key} at the kubelet's last attempt, but has it now", [_check_again(stuck)]
    existing = f" (it has {join_names(sorted(obj.data))})" if obj is not None and obj.data else ""
    data = remedies.as_patch({"data" if kind == "ConfigMap" else "stringData": {key: "VALUE"}})
    step = (
        f"ctl patch {word.lower()}/{name}{namespace_flag(stuck.pod)} {data}",
        "add it; the pod then starts automatically",
    )
    return f"{kind} {name} has no key {key}{existing}", [step]


def _missing_volume_key(stuck: PodSubject, volume_name: str, word: str, key: str) -> Finding:
    """Explain that a volume refers to a key that is missing from its ConfigMap or Secret."""
    word = "secret" if word.lower() == "secret" else "configmap"
    for volume in stuck.pod.spec.volumes:
        if volume.name == volume_name and (name := _source_of_key(volume.volumeSource, word, key)):
            return _missing_key(stuck, key, word, name)
    return f"its volume {volume_name} needs the key {key}, which does not exist", [stuck.edit("correct its items")]


def _source_of_key(source: core.VolumeSource, word: str, key: str) -> str:
    """The name of the ConfigMap or Secret from which a volume takes a key."""
    if word == "secret" and source.HasField("secret"):
        return source.secret.secretName
    if source.HasField("configMap"):
        return source.configMap.localObjectReference.name
    parts = [part.secret if word == "secret" else part.configMap for part in source.projected.sources]
    for part in parts:
        if any(item.key == key for item in part.items):
            return part.localObjectReference.name
    return ""


def _missing_directory(stuck: PodSubject, path: str) -> Finding:
    node = stuck.pod.spec.nodeName
    return f"{path} is not a directory on node {node}", [(f"mkdir -p {quote(path)}", f"create it on {node}")]


def _denied_host_path(stuck: PodSubject, path: str) -> Finding:
    text = f"its hostPath {path} is a path of the host, where node {stuck.pod.spec.nodeName} may not create it"
    own_files = "ctl down && ctl up --node-files", "give each node its own files, as on kind and minikube"
    return text, [own_files, (f"sudo mkdir -p -m 777 {quote(path)}", "or create it on the host")]


def _missing_volume_data(stuck: PodSubject, path: str) -> Finding:
    node = stuck.pod.spec.nodeName
    used = join_names(list(claims.used_by(stuck.pod)))
    text = f"the data of its claim {used} is not on node {node}: {path} is missing"
    purpose = f"on {node}: restore your own copy of the data; cluster backups do not include volumes"
    copy = f"mkdir -p {quote(path)} && cp -a COPY/. {quote(path)}"
    return text, [(copy, purpose), (f"mkdir -p -m 777 {quote(path)}", "or start with an empty volume")]


def _needs_namespaces(stuck: PodSubject, feature: str) -> Finding:
    text = f"{feature} needs namespaces, but node {stuck.pod.spec.nodeName} isolates containers with ptrace"
    allow = "ctl doctor", "find out why this host denies namespaces, and how to allow them"
    return text, [stuck.edit("remove that setting, if the pod works without it"), allow]


CAUSES: tuple[tuple[str, Callable[..., Finding]], ...] = (
    (r"InvalidImageName|invalid image name", _invalid_name),
    (r"ErrImageNeverPull", _absent_image),
    (r"no variant for|no match for platform", PodSubject.wrong_architecture),
    (r"ImagePull.*(?:pull secret|unauthorized|access denied|authorization failed)", _denied_pull),
    (r"ImagePull.*(?<!host )not found", _unknown_image),
    (r"ImagePull", _failed_pull),
    (r"([^: ][^:]{0,99}) needs namespaces, but this node isolates containers with ptrace", _needs_namespaces),
    (r"runAsNonRoot and image will run as root", _runs_as_root),
    (r"runAsUser breaks non-root policy", _root_requested),
    (r"runAsNonRoot and image has non-numeric user", _named_user),
    (rf'(configmap|secret) "({NAME})" not found', _missing_config),
    (rf"couldn't find key (\S+) in (configmap|secret) {NAME}/({NAME})", _missing_key),
    (rf'volume "({NAME})".* non-existent (config|secret) key: ([-\w.]+)', _missing_volume_key),
    (r"hostPath type check failed[:,] (.*?) is not a directory", _missing_directory),
    (r"hostPath (.*) cannot be created on the host", _denied_host_path),
    (rf"persistent volume {NAME}: (.*) is not on this node", _missing_volume_data),
)
"""Patterns for kubelet errors, each with the function that explains the error. The first match applies."""
