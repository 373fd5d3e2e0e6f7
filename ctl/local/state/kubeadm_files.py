"""Gives the nodes of a named cluster the keys and kubeconfigs that kubeadm writes to /etc/kubernetes.

They are copies, so a script that changes one cannot damage the cluster. Each start and each renewal writes them again.
Source: kubeadm's reference, "PKI certificates and requirements".
"""

import json
from base64 import b64encode
from pathlib import Path, PurePosixPath

from cryptography.hazmat.primitives import serialization

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import FRONT_PROXY, FRONT_PROXY_CA, STORE_CA, STORE_CLIENT, Layout
from knarr.ctl.local.state.nodes import Node, nodes, own_files
from knarr.storage.files import replace_file

DIRECTORY = PurePosixPath("/etc/kubernetes")
KEY_PAIRS = {
    "ca": "ca",
    "apiserver": "apiserver",
    "apiserver-kubelet-client": "apiserver-client",
    "apiserver-etcd-client": STORE_CLIENT,
    "front-proxy-ca": FRONT_PROXY_CA,
    "front-proxy-client": FRONT_PROXY,
    "etcd/ca": STORE_CA,
    "etcd/healthcheck-client": STORE_CLIENT,
}
"""Maps kubeadm's certificate names to knarr's."""
KUBECONFIGS = {
    "admin.conf": "admin",
    "super-admin.conf": "admin",
    "controller-manager.conf": "controllers",
    "scheduler.conf": "scheduler",
}
"""Maps each of kubeadm's control plane kubeconfigs to the name of the client certificate that it uses."""


def original_keys(layout: Layout) -> dict[PurePosixPath, Path]:
    """Map kubeadm's certificate and key paths to the corresponding files in the state directory."""
    originals = {DIRECTORY / "pki/sa.key": layout.signing_key}
    for name, own_name in KEY_PAIRS.items():
        for suffix in (".crt", ".key"):
            originals[DIRECTORY / "pki" / f"{name}{suffix}"] = layout.pki / f"{own_name}{suffix}"
    return originals


def write_kubeadm_files(cluster: LocalCluster) -> None:
    """Write /etc/kubernetes for each node of a ``ctl kind`` cluster. Other clusters are skipped. Raises OSError."""
    layout = cluster.layout
    settings = cluster.settings
    if not (settings.cluster_name and settings.node_files):
        return
    for node in nodes(settings):
        files = own_files(layout, settings, node)
        for path, content in _contents(cluster, node).items():
            target = files.locate(path).host_path
            if target.is_relative_to(files.tree):  # otherwise it is the user's, in a mount
                _create_directories(target.parent)
                mode = 0o644 if path.suffix == ".crt" else 0o600
                replace_file(target, content, mode, durable=False)


def _create_directories(directory: Path) -> None:
    """Create a directory and its parents with mode 0755 regardless of the umask, because pods may mount them."""
    if not directory.exists():
        _create_directories(directory.parent)
        directory.mkdir(exist_ok=True)
        directory.chmod(0o755)


def _contents(cluster: LocalCluster, node: Node) -> dict[PurePosixPath, bytes]:
    layout = cluster.layout
    contents = {
        DIRECTORY / "pki/ca.crt": layout.admin_tls().ca.read_bytes(),
        DIRECTORY / "kubelet.conf": _kubeconfig(cluster, node.kubelet),
    }
    if node.number > 1:
        return contents
    contents |= {path: file.read_bytes() for path, file in original_keys(layout).items() if file.exists()}
    contents |= {DIRECTORY / name: _kubeconfig(cluster, identity) for name, identity in KUBECONFIGS.items()}
    if private := contents.get(DIRECTORY / "pki/sa.key"):
        key = serialization.load_pem_private_key(private, None, unsafe_skip_rsa_key_validation=True)
        public = key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        contents[DIRECTORY / "pki/sa.pub"] = public
    return contents


def _kubeconfig(cluster: LocalCluster, identity: str) -> bytes:
    """Return a kubeconfig with embedded credentials, and a URL that works on nodes, in pods and on the host."""
    settings = cluster.settings
    tls = cluster.layout.tls(identity)
    ca, cert, key = (b64encode(path.read_bytes()).decode() for path in (tls.ca, tls.cert, tls.key))
    name = settings.cluster_name
    server = {"server": f"https://{settings.at(settings.ip_for_pods, 'rest')}", "certificate-authority-data": ca}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": server}],
        "users": [{"name": identity, "user": {"client-certificate-data": cert, "client-key-data": key}}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": identity}}],
        "current-context": name,
    }
    return json.dumps(config, indent=2).encode() + b"\n"
