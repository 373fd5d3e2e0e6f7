"""Writes the kubeconfigs with which components reach Kubernetes' API server."""

import json

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import nodes
from knarr.storage.files import replace_file


def write_kubeconfigs(cluster: LocalCluster) -> None:
    """Write each component's kubeconfig. Certificates are referenced by path, so renewals apply. Raises OSError."""
    layout = cluster.layout
    settings = cluster.settings
    identities = [node.kubelet for node in nodes(settings)]
    if not settings.joined:
        identities += ["controllers", "scheduler", "addons", "proxy", "hollow"]
    for name in identities:
        tls = layout.tls(name)
        server = {"server": settings.api_server, "certificate-authority": str(tls.ca)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": name, "cluster": server}],
            "users": [{"name": name, "user": {"client-certificate": str(tls.cert), "client-key": str(tls.key)}}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
            "current-context": name,
        }
        replace_file(layout.kubeconfig_of(name), json.dumps(config, indent=2) + "\n", 0o600, durable=False)
