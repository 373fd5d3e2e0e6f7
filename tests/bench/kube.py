"""Kubernetes' control plane from the programs on the PATH, with its rate limits lifted and mutual TLS throughout."""

import datetime
import ipaddress
import json
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from bench.processes import is_listening, process, version, wait_until
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from support.reservations import free_port

PROGRAMS = ("etcd", "kube-apiserver", "kube-scheduler", "kube-controller-manager")
SERVER_FLAGS = (
    "--enable-priority-and-fairness=false",
    "--max-requests-inflight=0",
    "--max-mutating-requests-inflight=0",
)
CLIENT_FLAGS = ("--kube-api-qps=5000", "--kube-api-burst=5000")
"""For the scheduler and the controller manager, whose defaults are 50 and 20 requests per second."""
GRACE_FLAG = "--node-monitor-grace-period=10m"
"""So that no node is lost if the load delays its lease."""


@cache
def name() -> str:
    """The peer's name in tables."""
    return f"Kubernetes {version('kube-apiserver', '--version')} on etcd {version('etcd', '--version')}"


def describe() -> str:
    """The settings that differ from the defaults, in a sentence."""
    return (
        f"Kubernetes runs without rate limits: its API server with `{' '.join(SERVER_FLAGS)}`, and its scheduler and "
        f"controller manager as system:masters with `{' '.join(CLIENT_FLAGS)}`."
    )


@dataclass(frozen=True)
class Endpoint:
    """An API server, and the directory with ca.crt, admin.crt and admin.key."""

    url: str
    pki: Path

    def tls(self) -> ssl.SSLContext:
        """Return the TLS settings of the administrator."""
        context = ssl.create_default_context(cafile=self.pki / "ca.crt")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.load_cert_chain(self.pki / "admin.crt", self.pki / "admin.key")
        return context

    def is_ready(self) -> bool:
        """Whether /readyz succeeds. Raises OSError if it fails."""
        client = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.tls())
        )
        with client.open(f"{self.url}/readyz", timeout=5) as response:
            return bool(response.status == 200)


@contextmanager
def api_server(path: Path) -> Iterator[Endpoint]:
    """Run etcd and kube-apiserver with their files in ``path``, and yield once they are ready. Raises Skip."""
    _write_pki(path)
    certificate = path / "admin.crt"
    key = path / "admin.key"
    ca = path / "ca.crt"
    store = f"https://127.0.0.1:{free_port()}"
    peer = f"http://127.0.0.1:{free_port()}"
    port = free_port()
    etcd = ["etcd", f"--data-dir={path}/etcd", "--log-level=error", f"--initial-cluster=default={peer}"]
    etcd += [f"--listen-client-urls={store}", f"--advertise-client-urls={store}"]
    etcd += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
    etcd += [f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={ca}", "--client-cert-auth"]
    server = ["kube-apiserver", *SERVER_FLAGS, "--authorization-mode=Node,RBAC", "--endpoint-reconciler-type=none"]
    server += ["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={port}"]
    server += [f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", f"--client-ca-file={ca}"]
    server += [f"--etcd-servers={store}", f"--etcd-cafile={ca}"]
    server += [f"--etcd-certfile={certificate}", f"--etcd-keyfile={key}"]
    server += [f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"]
    server += ["--service-account-issuer=https://kubernetes.default.svc", "--service-cluster-ip-range=10.96.0.0/16"]
    endpoint = Endpoint(f"https://127.0.0.1:{port}", path)
    log = path / "apiserver.log"
    with process(etcd, path / "etcd.log", kill=True):
        # The API server's first connection must succeed, or it waits a second before the next attempt.
        wait_until(lambda: is_listening(int(store.rpartition(":")[2])), "etcd", log=path / "etcd.log")
        with process(server, log, kill=True) as child:
            wait_until(endpoint.is_ready, "kube-apiserver", child, log)
            yield endpoint


@contextmanager
def control_plane(path: Path) -> Iterator[Endpoint]:
    """Like ``api_server``, with the scheduler and the controller manager."""
    with api_server(path) as endpoint, ExitStack() as stack:
        kubeconfig = _write_kubeconfig(endpoint)
        for program in PROGRAMS[2:]:
            command = [program, f"--kubeconfig={kubeconfig}", "--secure-port=0", *CLIENT_FLAGS]
            command += [GRACE_FLAG] if program == "kube-controller-manager" else []
            stack.enter_context(process(command, path / f"{program}.log", kill=True))
        yield endpoint


def _write_kubeconfig(endpoint: Endpoint) -> Path:
    pki = endpoint.pki
    cluster = {"server": endpoint.url, "certificate-authority": f"{pki}/ca.crt"}
    user = {"client-certificate": f"{pki}/admin.crt", "client-key": f"{pki}/admin.key"}
    config = {
        "clusters": [{"name": "bench", "cluster": cluster}],
        "users": [{"name": "bench", "user": user}],
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        "current-context": "bench",
    }
    (pki / "kubeconfig").write_text(json.dumps(config))
    return pki / "kubeconfig"


def _write_pki(path: Path) -> None:
    """Write a CA, and one certificate in system:masters for all servers and clients. Keys are P-256, like knarr's."""
    ca_key = ec.generate_private_key(ec.SECP256R1())
    now = datetime.datetime.now(datetime.UTC)
    day = datetime.timedelta(days=1)
    loopback = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
    for name, subject, key, extension in (
        ("ca", "CN=ca", ca_key, x509.BasicConstraints(ca=True, path_length=None)),
        ("admin", "CN=admin,O=system:masters", ec.generate_private_key(ec.SECP256R1()), None),
    ):
        issuer = x509.Name.from_rfc4514_string("CN=ca")
        serial = x509.random_serial_number()
        builder = x509.CertificateBuilder(
            issuer, x509.Name.from_rfc4514_string(subject), key.public_key(), serial, now - day, now + day
        )
        builder = builder.add_extension(extension or x509.SubjectAlternativeName([loopback]), critical=False)
        pem = serialization.Encoding.PEM
        key_format = serialization.PrivateFormat.TraditionalOpenSSL
        (path / f"{name}.crt").write_bytes(builder.sign(ca_key, hashes.SHA256()).public_bytes(pem))
        (path / f"{name}.key").write_bytes(key.private_bytes(pem, key_format, serialization.NoEncryption()))
