"""Builds the kubeconfig and the environment variables for the local program that ``ctl intercept`` runs.

Most clients prefer a kubeconfig to the pod's service account, and the user's kubeconfig may point at a production
cluster. The program therefore gets a kubeconfig that uses the service account. This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from knarr.control.client.kubeconfig import extension
from knarr.ctl.lib.defaults import INTERCEPT_KUBECONFIG

ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
TOKEN = f"{ACCOUNT}/token"
NAME = "intercept"
NO_SERVER = "https://127.0.0.1:1/the-intercepted-container-has-no-service-account"
"""A deliberately unreachable server URL, which keeps clients from falling back to a default such as localhost:8080."""
PLUGIN_VERSION = "client.authentication.k8s.io/v1beta1"
CREDENTIAL = f'{{"apiVersion": "{PLUGIN_VERSION}", "kind": "ExecCredential", "status": {{"token": "%s"}}}}'
PLUGIN = {
    "apiVersion": PLUGIN_VERSION,
    "command": "/bin/sh",
    "args": ["-c", f"read -r token <{TOKEN}; printf '{CREDENTIAL}' \"$token\""],
}
"""An exec credential plugin that reads the current token, for clients that ignore ``tokenFile`` (kr8s, pykube)."""


class Cluster(NamedTuple):
    """The cluster and namespace of the intercepted workload. The namespace is empty for a Docker container."""

    state_dir: str
    namespace: str


def build_kubeconfig(cluster: Cluster, container: Mapping[str, str], has_token: bool) -> dict[str, Any]:
    """Build a kubeconfig that uses the pod's service account. ``container`` is the container's environment."""
    host = container.get("KUBERNETES_SERVICE_HOST")
    port = container.get("KUBERNETES_SERVICE_PORT", "443")
    entry: dict[str, Any] = {"server": NO_SERVER, "extensions": extension("", Path(cluster.state_dir))}
    user: dict[str, Any] = {"token": "none"}  # otherwise kubectl asks for a password
    if host and has_token:
        entry["server"] = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
        entry["certificate-authority"] = f"{ACCOUNT}/ca.crt"
        user = {"tokenFile": TOKEN, "exec": PLUGIN}
    context = {"cluster": NAME, "user": NAME, "namespace": cluster.namespace or "default"}
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": NAME,
        "contexts": [{"name": NAME, "context": context}],
        "clusters": [{"name": NAME, "cluster": entry}],
        "users": [{"name": NAME, "user": user}],
    }


def client_variables(cluster: Cluster, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables that make Kubernetes clients use the generated kubeconfig and bypass proxies."""
    # The host's warm process does not have the program's namespaces.
    added = {"KUBECONFIG": INTERCEPT_KUBECONFIG, "KNARR_STATE_DIR": cluster.state_dir, "KNARR_WARM": "no"}
    host = variables.get("KUBERNETES_SERVICE_HOST")
    if host and any(name.lower() in ("http_proxy", "https_proxy", "all_proxy") for name in variables):
        for name in ("NO_PROXY", "no_proxy"):
            exempt = variables.get(name) or variables.get(name.swapcase(), "")
            added[name] = exempt if exempt == "*" else f"{exempt},{host}".lstrip(",")
    return added
