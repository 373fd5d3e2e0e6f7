"""Plans for the HTTP server of the proxy, for tests that bypass the translation of Ingresses and Gateways."""

from typing import Any


def route(hostname: str = "", path: str = "/", *filters: Any, path_type: str = "PathPrefix", **more: Any) -> Any:
    """A route to the target ``web``."""
    match = {"path": {"type": path_type, "value": path}}
    return {"hostname": hostname, "match": match, "backends": [{"target": "web", "filters": filters}], **more}


def http_plan(port: int, backends: Any, routes: Any = None, protocol: str = "", certificates: Any = None) -> Any:
    """A plan with one router, ``test``, on loopback. It serves TLS if there are ``certificates``, even none."""
    router = {"port": port, "hosts": {"": routes or [route()]}}
    return {
        "listeners": [{"address": "127.0.0.1", "port": port, "router": "test"}],
        "routers": {"test": router | {"tls": certificates is not None, "certificates": certificates}},
        "targets": {
            "web": {
                "backends": [["127.0.0.1", backend] for backend in backends],
                "policy": "round-robin",
                "affinity_s": 0,
                "protocol": protocol,
            }
        },
    }
