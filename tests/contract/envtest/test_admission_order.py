"""For each request in admission.yaml, webhooks see the same as with kube-apiserver, and the client gets the same.

admission.jsonl has the outcomes on kube-apiserver 1.34, a line per step. To record them again, run this file with a
directory that has etcd and kube-apiserver, and with tests/ in PYTHONPATH.
"""

import base64
import json
import re
import ssl
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import yaml
from support.envtest import ControlPlane, write_certificate
from support.waiting import until

from knarr.control.api.patching.patch import merge

HERE = Path(__file__).parent
DEFINITION, *SEQUENCES = yaml.safe_load((HERE / "admission.yaml").read_text())
CONFIGURATIONS = "/apis/admissionregistration.k8s.io/v1/{}webhookconfigurations"
PATCHES = {
    "MERGE": "application/merge-patch+json",
    "STRATEGIC": "application/strategic-merge-patch+json",
    "JSON": "application/json-patch+json",
    "APPLY": "application/apply-patch+yaml",
}
VOLATILE = (
    (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
    (r"20[2-9]\d-\d\d-\d\dT[\d:]{8}Z", "TIME"),
    (r'(?<="resourceVersion": ")\d\d+', "VERSION"),
    (r"(?<=generated-)[a-z0-9]{5}", "SUFFIX"),
    (r"(?<=X509SHA256=)[0-9a-f]{64}", "DIGEST"),
    (r'(?<="token": ")[^"]+', "TOKEN"),
    (r"(?<=127\.0\.0\.1:)\d+", "PORT"),
)


class Webhook(BaseHTTPRequestHandler):
    """Records the administrator's requests in ``server.calls``, and responds as ``server.step`` says."""

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review["request"]
        role = "mutating" if "mutating" in self.path else "validating"
        response = {"uid": request["uid"], "allowed": True}
        if request["userInfo"]["username"] == "admin":
            self.server.calls.append({"path": self.path, "version": review["apiVersion"], **request})
            response |= self.server.step.get(role, {})
        if "patch" in response:
            response |= {"patch": base64.b64encode(json.dumps(response["patch"]).encode()).decode()}
            response |= {"patchType": "JSONPatch"}
        body = json.dumps({"apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response})
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def webhooks(api: ControlPlane) -> Iterator[ThreadingHTTPServer]:
    """A mutating webhook with a URL as envtest writes it, and a validating one behind an ExternalName Service."""
    certificate, key = write_certificate(api.directory / "hook", "CN=hook", "hook.default.svc")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    damaged = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    bundle = "# Autorité de test\n".encode() + damaged + certificate.read_bytes().replace(b"\n", b"\r\n") + b"\xff\n"
    with ThreadingHTTPServer(("127.0.0.1", 0), Webhook) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.calls = []
        server.step = {}
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        service = {"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "localhost"}}
        api.call("POST", "/api/v1/namespaces/default/services", service)
        clients = {
            "mutating": {"url": f"https://127.0.0.1:{server.server_port}//a/..//mutating/"},
            "validating": {
                "service": {"namespace": "default", "name": "hook", "port": server.server_port, "path": "/validating/"}
            },
        }
        for role, client in clients.items():
            rule = {"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}
            hook = {"name": f"{role}.a.test", "rules": [rule], "sideEffects": "None", "admissionReviewVersions": ["v1"]}
            hook["clientConfig"] = {**client, "caBundle": base64.b64encode(bundle).decode()}
            api.call("POST", CONFIGURATIONS.format(role), {"metadata": {"name": role}, "webhooks": [hook]})

        def are_in_force() -> bool:
            server.calls.clear()
            api.request("POST", "/api/v1/namespaces?dryRun=All", {"metadata": {"name": "probe"}})
            return len(server.calls) == 2

        try:
            until(are_in_force)
            yield server
        finally:
            server.shutdown()


def normalize(data: Any) -> Any:
    """Without what differs between runs. Of managedFields only the managers remain; other tests compare the fields."""
    text = json.dumps(data)
    for pattern, name in VOLATILE:
        text = re.sub(pattern, name, text)

    def shorten(obj: dict[str, Any]) -> Any:
        if obj.get("kind") == "Scale":  # Kubernetes derives entries for it from those of the workload
            obj.get("metadata", {}).pop("managedFields", None)
        if "managedFields" in obj:
            obj["managedFields"].sort()  # their order depends on the second of each write
        return f"{obj['manager']} {obj['operation']} {obj.get('subresource', '')}".strip() if "fieldsV1" in obj else obj

    return json.loads(text, object_hook=shorten)


def flatten(data: Any, path: str = "") -> dict[str, Any]:
    if not data or not isinstance(data, dict):
        return {path: data}
    return {name: leaf for key in data for name, leaf in flatten(data[key], f"{path}.{key}".lstrip(".")).items()}


def changes(before: Any, after: Any) -> dict[str, Any]:
    """The leaves that differ, by path. This keeps the recording short."""
    old, new = flatten(before), flatten(after)
    return {key: new.get(key, "ABSENT") for key in sorted(old | new) if key and old.get(key, ...) != new.get(key, ...)}


def run_step(api: ControlPlane, server: Any, base: str, step: dict[str, Any]) -> dict[str, Any]:
    verb, _, suffix = step["do"].partition(" ")
    path = base + suffix
    body = step.get("body")
    code, stored, _ = api.request("GET", re.sub(r"(/status)?(\?.*)?$", "", path))
    stored = stored if code == 200 and "items" not in stored else None
    if verb == "EDIT":
        verb = "PUT"
        body = merge(json.loads(json.dumps(stored)), body)
    server.calls = []
    server.step = step
    type_ = PATCHES.get(verb, "application/json")
    code, response, warnings = api.request("PATCH" if verb in PATCHES else verb, path, body, type_)
    outcome = {"step": f"{step['do']} ({base.rpartition('/')[2]})", "code": code, "warnings": warnings, "calls": []}
    previous = {"object": normalize(stored), "oldObject": normalize(stored)}
    for call in normalize(server.calls):
        outcome["calls"].append(changes(previous, call))
        previous = call
    if response.get("kind") == "Status":
        shown = ("reason", "message", "details") if step.get("exact") else ("reason",)
        return outcome | {"status": normalize({name: response.get(name) for name in shown})}
    return outcome | ({} if "items" in response else {"response": changes(previous["object"], normalize(response))})


def outcomes(api: ControlPlane) -> list[dict[str, Any]]:
    until(lambda: api.request("GET", "/api/v1/namespaces/default")[0] == 200)
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", DEFINITION)
    until(lambda: api.request("GET", "/apis/a.test/v1/things")[0] == 200)
    with webhooks(api) as server:
        return [run_step(api, server, sequence["path"], step) for sequence in SEQUENCES for step in sequence["steps"]]


def comparable(outcome: dict[str, Any], step: dict[str, Any]) -> dict[str, Any]:
    """The leaves of an outcome, without the known differences."""
    leaves = flatten({**outcome, "calls": dict(enumerate(outcome["calls"]))})
    return {path: leaf for path, leaf in leaves.items() if not re.search(step.get("differs", "^$"), path)}


@pytest.mark.timeout(300)
def test_reviews_and_responses_match_kube_apiserver(assets: Path) -> None:
    expected = [json.loads(line) for line in (HERE / "admission.jsonl").read_text().splitlines()]
    with ControlPlane(assets) as api:
        actual = outcomes(api)
    steps = [step for sequence in SEQUENCES for step in sequence["steps"]]
    for step, actual_outcome, expected_outcome in zip(steps, actual, expected, strict=True):
        assert comparable(actual_outcome, step) == comparable(expected_outcome, step), step


if __name__ == "__main__":
    with ControlPlane(Path(sys.argv[1])) as reference:
        lines = [json.dumps(outcome, separators=(",", ":")) + "\n" for outcome in outcomes(reference)]
    (HERE / "admission.jsonl").write_text("".join(lines))
