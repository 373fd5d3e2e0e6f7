"""Makes pods use an image that a test has built, even with the tag ``latest`` or ``imagePullPolicy: Always``.

A MutatingAdmissionPolicy changes the pods' pull policy, no matter who creates the pods. Upstream Kubernetes has such
policies only from 1.36, so with that control plane the kubelets read the images from a ConfigMap instead.
"""

import json
from hashlib import sha256
from typing import Any

FIELDS = ("initContainers", "containers")


def spellings(tag: str) -> list[str]:
    """Return all equivalent names of an image, such as ``web`` and ``docker.io/library/web:latest``."""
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
    """Return the ``ctl apply`` flags and objects that keep pods from pulling a locally built image."""
    # Server-side apply lets parallel test workers do this at the same time.
    if not is_upstream:
        return ["--server-side"], policy_objects(tag)
    key = sha256(tag.encode()).hexdigest()[:12]
    metadata = {"name": "knarr-built-images", "namespace": "kube-system"}
    entry = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {key: " ".join(spellings(tag))}}
    return ["--server-side", f"--field-manager={key}"], [entry]  # one manager would replace the other entries


def policy_objects(tag: str) -> list[dict[str, Any]]:
    """Return the MutatingAdmissionPolicy that keeps pods from pulling the image ``tag``, and the policy's binding."""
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
