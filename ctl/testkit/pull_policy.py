"""Makes pods run the image that a test has built, also with the tag ``latest`` or ``imagePullPolicy: Always``.

Otherwise they would fail to pull it, or run a registry's image of that name instead. An admission policy changes the
pods, so it does not matter whether a manifest, a chart or an operator creates them.
Kubernetes has such policies only from 1.36, so with its control plane the kubelets read a list of these images instead.
"""

import json
from hashlib import sha256
from typing import Any

FIELDS = ("initContainers", "containers")


def spellings(tag: str) -> list[str]:
    """The names by which a pod may refer to an image."""
    name = tag.removeprefix("docker.io/")
    name = name.removeprefix("library/") if name.count("/") == 1 else name
    first, slash, _ = name.partition("/")
    if not slash:
        prefixes = ["", "library/", "docker.io/", "docker.io/library/"]
    else:
        prefixes = [""] if "." in first or ":" in first or first == "localhost" else ["", "docker.io/"]
    name = name.removesuffix(":latest")
    suffixes = [""] if ":" in name.rpartition("/")[2] else ["", ":latest"]
    return [prefix + name + suffix for prefix in prefixes for suffix in suffixes]


def apply_arguments(tag: str, is_upstream: bool) -> tuple[list[str], list[dict[str, Any]]]:
    """The flags and objects of the ``ctl apply`` for an image. Server-side, for parallel workers."""
    if not is_upstream:
        return ["--server-side"], policy_objects(tag)
    key = sha256(tag.encode()).hexdigest()[:12]
    metadata = {"name": "knarr-built-images", "namespace": "kube-system"}
    entry = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {key: " ".join(spellings(tag))}}
    return ["--server-side", f"--field-manager={key}"], [entry]  # one manager would replace the other entries


def policy_objects(tag: str) -> list[dict[str, Any]]:
    """The MutatingAdmissionPolicy for an image, and its binding."""
    images = json.dumps(spellings(tag))
    name = f"knarr-built-image-{sha256(images.encode()).hexdigest()[:12]}"
    containers = ", ".join(
        f"{field}: object.spec.?{field}.orValue([]).filter(c, c.?image.orValue('') in {images} "
        "&& c.?imagePullPolicy.orValue('') == 'Always')"
        f".map(c, Object.spec.{field}{{name: c.name, imagePullPolicy: 'IfNotPresent'}})"
        for field in FIELDS
    )
    expression = f"Object{{spec: Object.spec{{{containers}}}}}"
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    policy = {
        "matchConstraints": {"resourceRules": [rule]},
        "failurePolicy": "Ignore",  # validation explains an invalid pod better
        "reinvocationPolicy": "IfNeeded",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}],
    }
    return [
        {"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        for kind, spec in (
            ("MutatingAdmissionPolicy", policy),
            ("MutatingAdmissionPolicyBinding", {"policyName": name}),
        )
    ]
