"""A metrics adapter for autoscalers.

The external metric ``load-7`` has the value 7. A pod uses as many millicores and MiB as its annotation ``load`` says.
"""

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from support.controller_histories.agents import timestamp
from support.controller_histories.api import Api
from support.controller_histories.mirror import Mirror
from support.controller_scenarios.cluster import Json
from support.waiting import until

GROUPS = ("metrics.k8s.io", "external.metrics.k8s.io")


def respond(mirror: Mirror, path: str) -> Json | None:
    """Return the body of the response to a GET request, or None if nothing is served at the path."""
    match path.partition("?")[0].strip("/").split("/"):
        case ["apis", group]:
            version = {"groupVersion": f"{group}/v1beta1", "version": "v1beta1"}
            return {"kind": "APIGroup", "name": group, "versions": [version], "preferredVersion": version}
        case ["apis", group, version]:
            resource = {"name": "pods", "kind": "PodMetrics", "namespaced": True, "verbs": ["get", "list"]}
            return {"kind": "APIResourceList", "groupVersion": f"{group}/{version}", "resources": [resource]}
        case ["apis", group, version, *scope, "pods"]:
            namespaces = scope[1:] or list(mirror.active)
            pods = [pod for namespace in namespaces for pod in mirror.objects(namespace)["pods"]]
            items = [_usage(pod["metadata"]) for pod in pods if "load" in pod["metadata"].get("annotations", {})]
            return {"apiVersion": f"{group}/{version}", "kind": "PodMetricsList", "items": items}
        case ["apis", group, version, "namespaces", _, name] if name.startswith("load-"):
            item = {"metricName": name, "timestamp": timestamp(), "value": name.removeprefix("load-")}
            return {"apiVersion": f"{group}/{version}", "kind": "ExternalMetricValueList", "items": [item]}
    return None


def _usage(metadata: Json) -> Json:
    load = metadata["annotations"]["load"]
    return {
        "metadata": {key: metadata[key] for key in ("name", "namespace", "labels")},
        "timestamp": timestamp(),
        "window": "1s",
        "containers": [{"name": "app", "usage": {"cpu": f"{load}m", "memory": f"{load}Mi"}}],
    }


@contextmanager
def metrics_adapter(mirror: Mirror) -> Iterator[None]:
    """Serve the metrics on the loopback address, and register them with the API server."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            content = respond(mirror, self.path)
            body = json.dumps(content or {}).encode()
            self.send_response_only(200 if content else 404)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*mirror.plane.admin)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever).start()
        try:
            _register(mirror, server.server_port)
            yield
        finally:
            server.shutdown()


def _register(mirror: Mirror, port: int) -> None:
    with closing(Api(mirror.plane)) as api:
        service = {"metadata": {"name": "metrics"}, "spec": {"type": "ExternalName", "externalName": "127.0.0.1"}}
        api.send("POST", "services", service, "default")
        for group in GROUPS:
            spec = {
                "group": group,
                "version": "v1beta1",
                "groupPriorityMinimum": 1,
                "versionPriority": 1,
                "insecureSkipTLSVerify": True,
                "service": {"namespace": "default", "name": "metrics", "port": port},
            }
            code, content = api.send("POST", "apiservices", {"metadata": {"name": f"v1beta1.{group}"}, "spec": spec})
            assert code == 201, content
    until(lambda: all(mirror.plane.request("GET", f"/apis/{group}/v1beta1")[0] == 200 for group in GROUPS))
