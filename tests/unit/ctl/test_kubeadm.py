"""A host joins a kubeadm cluster with the command that kubeadm prints."""

import json
import ssl
import threading
import time
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from knarr.control.api.security import jointokens, nodecertificates
from knarr.control.kubelet.node.certificate_rotation import NodeCertificate
from knarr.ctl.local.membership import discovery, kubeadm
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.pki import ensure_pki
from knarr.ctl.local.state.resolution import check
from knarr.ctl.local.state.settings import Settings

TOKEN = jointokens.Token("abcdef", "0123456789abcdef")
HOST = Settings("b", "192.0.2.2")
CLUSTER = """\
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.36.2
networking:
  dnsDomain: cluster.local
  podSubnet: fd00:10::/56,10.32.0.0/16
  serviceSubnet: 10.96.0.0/12
"""
KUBELET = """\
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [fd00:96::a, 10.96.0.10]
rotateCertificates: true
"""
MAPS = {"kubeadm-config": {"ClusterConfiguration": CLUSTER}, "kubelet-config": {"kubelet": KUBELET}}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[tuple[str, bytes, dict[str, Any]]]:
    """The address of a server that has a kubeadm cluster's public ConfigMaps, its CA, and the ConfigMaps by name."""
    layout = Layout(tmp_path)
    ensure_pki(layout.pki, Settings("a", "127.0.0.1"))
    tls = layout.tls("apiserver")
    ca = b64encode(tls.ca.read_bytes()).decode()
    text = (
        "apiVersion: v1\nclusters:\n- cluster:\n"
        f'    certificate-authority-data: {ca}\n    server: https://api.test:6443\n  name: ""\nkind: Config\n'
    )
    signed = {jointokens.KUBECONFIG: text, f"{jointokens.SIGNATURE}{TOKEN.id}": jointokens.sign(text, TOKEN)}
    maps: dict[str, Any] = {"cluster-info": signed, **MAPS}

    class Api(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            data = maps.get(self.path.rpartition("/")[2])
            self.send_response(200 if data else 403)
            self.end_headers()
            self.wfile.write(json.dumps({"data": data} if data else {"message": "forbidden"}).encode())

        def log_message(self, *args: Any) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Api)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tls.cert, tls.key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield f"127.0.0.1:{server.server_port}", tls.ca.read_bytes(), maps
    server.shutdown()
    server.server_close()
    thread.join()


def test_the_settings_that_kubeadm_publishes_are_enough_to_join(cluster: tuple[str, bytes, dict[str, Any]]) -> None:
    address, ca, maps = cluster
    discovered = discovery.find(address, TOKEN, jointokens.hash_of_ca(ca))
    assert (discovered.server, discovered.ca) == ("https://api.test:6443", ca)
    published = kubeadm.fetch_config(discovered.api)
    assert published == kubeadm.KubeadmConfig(pods="10.32.0.0/16", services="10.96.0.0/12", dns="10.96.0.10")
    maps["kube-proxy"] = {"config.conf": "mode: nftables"}
    assert kubeadm.fetch_config(discovered.api).has_proxy
    del maps["kubelet-config"]
    with pytest.raises(LocalClusterError, match="start the kubelet yourself"):
        kubeadm.fetch_config(discovered.api)


def test_damaged_settings_are_reported() -> None:
    with pytest.raises(LocalClusterError, match="cannot be read"):
        kubeadm.read({**MAPS, "kubelet-config": {"kubelet": "- a list"}})


@pytest.mark.parametrize("has_proxy", [False, True])
def test_the_components_use_the_http_api(tmp_path: Path, has_proxy: bool) -> None:
    published = kubeadm.read({**MAPS, **({"kube-proxy": {}} if has_proxy else {})})
    parts = components(
        LocalCluster(Layout(tmp_path), check(kubeadm.settings_of(HOST, "https://api.test:6443", published)))
    )
    assert [part.name for part in parts] == ["cri_runtime", *([] if has_proxy else ["proxy"]), "kubelet"]
    for component in parts[1:]:
        assert f"--kubeconfig={tmp_path}/kubeconfig" in component.argv and "--cluster-dns=10.96.0.10" in component.argv
        assert not any(flag.startswith("--server") for flag in component.argv)
    assert "--cluster-cidr=10.32.0.0/16,10.96.0.0/12" in parts[0].argv


@pytest.mark.parametrize("approves", [False, True])
def test_the_kubelet_requests_a_serving_certificate_only_with_server_tls_bootstrap(
    tmp_path: Path, approves: bool
) -> None:
    text = f"{KUBELET}serverTLSBootstrap: {str(approves).lower()}\n"
    published = kubeadm.read({**MAPS, "kubelet-config": {"kubelet": text}})
    key = nodecertificates.generate_key()
    own = NodeCertificate(tmp_path / "crt", tmp_path / "key", nodecertificates.SERVING)
    own.cert.write_bytes(kubeadm.serving_certificate(HOST, key, published))
    certificate = x509.load_pem_x509_certificate(own.cert.read_bytes())
    now = kubeadm.datetime.now(kubeadm.UTC)
    assert certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc
    assert (own.renew_at() < now.timestamp()) == approves
    assert any("kubectl certificate approve" in line for line in kubeadm.next_steps(published)) == approves


@pytest.mark.parametrize("approves", [False, True])
def test_a_host_with_a_new_address_signs_a_new_certificate(tmp_path: Path, approves: bool) -> None:
    published = kubeadm.read({**MAPS, "kubelet-config": {"kubelet": f"{KUBELET}serverTLSBootstrap: {approves}\n"}})
    layout = Layout(tmp_path)
    moved = replace(HOST, node_ip="192.0.2.200")
    layout.pki.mkdir()
    tls = layout.tls("kubelet-server")
    tls.cert.write_bytes(kubeadm.serving_certificate(HOST, nodecertificates.generate_key(), published))
    own = NodeCertificate(tls.cert, tls.key, nodecertificates.SERVING, address=moved.node_ip)
    assert own.renew_at() == 0
    for _ in range(2):
        kubeadm.certify_address(LocalCluster(layout, moved))
    assert tls.ca.read_bytes() == tls.cert.read_bytes()
    assert own.renew_at() > 0 and (own.renew_at() < time.time()) == approves
