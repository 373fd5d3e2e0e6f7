"""Makes cases from the pod templates in manifests, such as the output of ``helm template``.

Volumes, variables, users and the like stay as they are. Images and commands are replaced by ``report.sh``, and so the
probes and hooks, which need the real program, are removed. So is whatever would reach the host or another node.
"""

import json
from pathlib import Path

import yaml

from support.pod_twin.cases import HOST, IMAGE, Case, Step

POD_FIELDS = (
    "volumes", "securityContext", "hostname", "subdomain", "hostAliases", "dnsPolicy", "dnsConfig", "restartPolicy",
    "enableServiceLinks", "automountServiceAccountToken", "shareProcessNamespace",
)  # fmt: skip
CONTAINER_FIELDS = ("name", "env", "envFrom", "volumeMounts", "securityContext", "workingDir", "restartPolicy")


def read_cases(directory: Path) -> list[Case]:
    """A case for each pod template in the YAML files of a directory."""
    cases = []
    for file in sorted(directory.glob("*.yaml")):
        objects = [obj for obj in yaml.safe_load_all(file.read_text()) if isinstance(obj, dict)]
        data = [_plain(obj) for obj in objects if obj.get("kind") in ("ConfigMap", "Secret")]
        for obj in objects:
            if obj.get("kind") in ("Deployment", "StatefulSet", "DaemonSet", "Job"):
                name = f"{file.stem[:30].strip('-')}-{len(cases)}"
                cases.append(_case(name, obj["spec"], data))
    return cases


def _plain(obj):
    return {key: obj[key] for key in ("kind", "data", "stringData", "binaryData") if obj.get(key)} | {
        "metadata": {"name": obj["metadata"]["name"]}
    }


def _case(name, workload, data):
    template = workload["template"]
    spec = {key: value for key in POD_FIELDS if (value := template["spec"].get(key)) is not None}
    claimed = [{"name": claim["metadata"]["name"]} for claim in workload.get("volumeClaimTemplates") or []]
    spec["volumes"] = [_volume(volume) for volume in spec.get("volumes", [])] + claimed
    spec["terminationGracePeriodSeconds"] = 3
    for key, behavior in (("initContainers", "exit-0"), ("containers", "serve")):
        spec[key] = [_container(container, behavior) for container in template["spec"].get(key) or []]
    metadata = {"labels": template.get("metadata", {}).get("labels") or {}}
    text = json.dumps([{"metadata": metadata, "spec": spec}, *data], default=str)
    for old in {obj["metadata"]["name"] for obj in data}:  # the cases of a batch share a namespace
        text = text.replace(f'"{old}"', f'"{old[:50].rstrip("-")}-{name.rpartition("-")[2]}"')
    pod, *objects = json.loads(text)
    return Case(name, pod, objects, [Step("the pod is deleted", deletes_pod=True)])


def _volume(volume):
    if "hostPath" in volume:
        return {"name": volume["name"], "hostPath": {"path": f"{HOST}/directory"}}
    return {"name": volume["name"]} if volume.keys() & {"persistentVolumeClaim", "ephemeral", "csi"} else volume


def _container(original, behavior):
    spec = {key: value for key in CONTAINER_FIELDS if (value := original.get(key)) is not None}
    spec.get("securityContext", {}).pop("privileged", None)
    for mount in spec.get("volumeMounts", []):
        mount.pop("mountPropagation", None)
    behavior = "serve" if "restartPolicy" in spec else behavior
    return spec | {"image": IMAGE, "imagePullPolicy": "Never", "args": [behavior, "0"]}
