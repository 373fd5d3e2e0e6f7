"""One side of the comparison: the requests of a scenario, and simulated kubelets."""

import http.client
import json
import re
import ssl
import time
from collections import Counter
from typing import Any

from knarr.control.api.kinds import by_name
from support.envtest import ControlPlane

Json = dict[str, Any]
HOST = "kubernetes.io/hostname"
ZONE = "topology.kubernetes.io/zone"
NODES = {"east-1": "east", "east-2": "east", "west-1": "west"}
LINGERS = {"lingers": "true"}
"""The annotation of a pod that keeps running after it was deleted."""


class Cluster:
    """A control plane with three nodes of 2 CPUs. A target is ``plural[/name[/subresource]]`` in ``namespace``."""

    def __init__(self, plane: ControlPlane) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(plane.ca)
        context.load_cert_chain(*plane.admin)
        self._connection = http.client.HTTPSConnection("127.0.0.1", plane.port, context=context)
        self._addresses: dict[str, str] = {}
        self.plane = plane
        self.namespace = ""
        self.version = "{major}.{minor}".format(**plane.call("GET", "/version"))
        for name in NODES:
            resources = {"cpu": "2", "memory": "4Gi", "pods": "100"}
            conditions = [{"type": "Ready", "status": "True", "lastHeartbeatTime": _now()}]
            self.create(f"nodes/{name}", status={"capacity": resources, "conditions": conditions})

    def close(self) -> None:
        self._connection.close()

    def request(self, method: str, target: str, body: Json | None = None) -> tuple[int, Json]:
        kind = by_name(target.partition("/")[0])
        scope = f"namespaces/{self.namespace}/" if kind.namespaced else ""
        path = f"/{'apis' if kind.group else 'api'}/{kind.api_version}/{scope}{target}"
        media = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        self._connection.request(method, path, body and json.dumps(body).encode(), {"Content-Type": media})
        response = self._connection.getresponse()
        return response.status, json.load(response)

    def _call(self, method: str, target: str, body: Json | None = None) -> Json:
        code, content = self.request(method, target, body)
        assert code < 300, content
        return content

    def get(self, target: str) -> Json:
        return self._call("GET", target)

    def items(self, plural: str) -> list[Json]:
        return self.get(plural)["items"]

    def create(self, target: str, spec: Json | None = None, **fields: Any) -> Json:
        plural, name = target.split("/")
        fields["metadata"] = {"name": name} | fields.get("metadata", {})
        return self._call("POST", plural, fields | ({"spec": spec} if spec else {}))

    def patch(self, target: str, spec: Json | None = None, **fields: Any) -> None:
        self._call("PATCH", target, fields | ({"spec": spec} if spec else {}))

    def delete(self, target: str, propagation: str = "Background") -> None:
        self._call("DELETE", target, {"propagationPolicy": propagation})

    def evict(self, name: str) -> int:
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return self.request("POST", f"pods/{name}/eviction", body)[0]

    def first(self, plural: str) -> str:
        """The target of the first object of a kind."""
        return f"{plural}/{self.items(plural)[0]['metadata']['name']}"

    def enter(self, namespace: str) -> None:
        """Continue in a new namespace, with the nodes in their initial state."""
        self.close()  # the server may have closed an idle connection
        self.namespace = namespace
        self.create(f"namespaces/{namespace}")
        for name, zone in NODES.items():
            labels = {HOST: name, ZONE: zone}
            self.patch(f"nodes/{name}", {"taints": None, "unschedulable": None}, metadata={"labels": labels})

    def remove_pods(self) -> bool:
        """Delete the namespace and its pods, to free the nodes. Returns whether no pod was left."""
        self.request("DELETE", f"namespaces/{self.namespace}")
        pods = self.items("pods")
        for target in (f"pods/{pod['metadata']['name']}" for pod in pods):
            self.request("PATCH", target, {"metadata": {"finalizers": None}})
            self.request("DELETE", target, {"gracePeriodSeconds": 0})
        return not pods

    def run_pods(self) -> Counter[str]:
        """Act as the kubelets once, and count the pods by their state before that.

        The state is the image, after ``pending_`` or ``terminating_`` if the pod is that. The image ``exit3`` exits
        with that code, ``broken`` never becomes ready, and any other does.
        """
        states: Counter[str] = Counter()
        for pod in self.items("pods"):
            metadata = pod["metadata"]
            image = pod["spec"]["containers"][0]["image"]
            is_deleted = "deletionTimestamp" in metadata
            is_started = any(status["image"] == image for status in pod["status"].get("containerStatuses", ()))
            states[("terminating_" if is_deleted else "" if is_started else "pending_") + image] += 1
            if pod["spec"].get("nodeName") not in NODES:
                continue
            if is_deleted and not LINGERS.items() <= metadata.get("annotations", {}).items():
                self._report(pod, 137)
                options = {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
                self.request("DELETE", f"pods/{metadata['name']}", options)
            elif not is_started:
                self._report(pod, int(image[4:]) if re.fullmatch(r"exit\d+", image) else None)
        return states

    def _report(self, pod: Json, exit_code: int | None) -> None:
        if pod["status"]["phase"] in ("Succeeded", "Failed"):
            return
        uid = pod["metadata"]["uid"]
        image = pod["spec"]["containers"][0]["image"]
        phase = "Running"
        state = {"running": {}}
        if exit_code is not None:
            phase = "Failed" if exit_code else "Succeeded"
            state = {"terminated": {"exitCode": exit_code, "finishedAt": _now()}}
        is_ready = phase == "Running" and image != "broken"
        address = self._addresses.setdefault(uid, "10.9.{}.{}".format(*divmod(len(self._addresses), 256)))
        status = {
            "phase": phase,
            "podIP": address,
            "podIPs": [{"ip": address}],
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": _now()}],
            "containerStatuses": [{"name": "app", "image": image, "ready": is_ready, "state": state}],
        }
        self.request("PATCH", f"pods/{pod['metadata']['name']}/status", {"metadata": {"uid": uid}, "status": status})


def _now() -> str:
    return time.strftime("%FT%TZ", time.gmtime())
