"""Starts etcd and kube-apiserver from a directory as controller-runtime's envtest does: ``with ControlPlane(...)``.

The flags, the probes and their order are those of pkg/envtest in controller-runtime 0.24.
"""

import datetime
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import tempfile
from contextlib import ExitStack, closing
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from support.reservations import free_port
from support.waiting import until


def write_certificate(stem: Path, subject: str, *hosts: str, is_rsa: bool = False) -> tuple[Path, Path]:
    """A self-signed certificate for 127.0.0.1 and ``hosts``, and its key."""
    key = rsa.generate_private_key(65537, 2048) if is_rsa else ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string(subject)
    now = datetime.datetime.now(datetime.UTC)
    day = datetime.timedelta(1)
    names = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1")), *map(x509.DNSName, hosts)])
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
    certificate = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    files = (stem.with_suffix(".crt"), stem.with_suffix(".key"))
    files[0].write_bytes(certificate.public_bytes(pem))
    form = serialization.PrivateFormat.TraditionalOpenSSL if is_rsa else serialization.PrivateFormat.PKCS8
    files[1].write_bytes(key.private_bytes(pem, form, serialization.NoEncryption()))
    return files


class ControlPlane:
    """``flags`` are added to those of kube-apiserver, and ``variables`` to its environment.

    ``serving_ca`` replaces the certificate that envtest creates as the one that clients trust.
    """

    start_timeout_s = 60.0

    def __init__(self, assets: Path, *flags: str, serving_ca: Path | None = None, **variables: str) -> None:
        self._serving_ca = serving_ca
        self._assets = assets
        self._flags = flags
        self._environment = os.environ | variables

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self.directory = directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="knarr-suite-")))
            self.port, store_port = free_port(), free_port()
            self.url = f"https://127.0.0.1:{self.port}"
            store = f"http://127.0.0.1:{store_port}"
            self.store = store
            self.ca = self._serving_ca or write_certificate(directory / "apiserver", "CN=localhost")[0]
            self.admin = write_certificate(directory / "admin", "CN=admin,O=system:masters")
            public, private = write_certificate(directory / "sa-signer", "CN=sa", is_rsa=True)
            self._start(
                stack,
                "etcd",
                *(f"--advertise-client-urls={store}", f"--data-dir={directory / 'data'}"),
                *(f"--listen-client-urls={store}", f"--listen-peer-urls=http://127.0.0.1:{free_port()}"),
                *["--unsafe-no-fsync=true"] * self.has_flag("etcd", "unsafe-no-fsync"),
                is_ready=lambda: _exchange(http.client.HTTPConnection("127.0.0.1", store_port), "GET", "/health")[0],
            )
            self._start(
                stack,
                "kube-apiserver",
                *("--allow-privileged=true", "--authorization-mode=RBAC", "--bind-address=127.0.0.1"),
                *(f"--cert-dir={directory}", f"--client-ca-file={self.admin[0]}"),
                *[f"--etcd-servers={store}"] * all("--etcd-servers" not in flag for flag in self._flags),
                *("--disable-admission-plugins=ServiceAccount", f"--secure-port={self.port}"),
                *(f"--service-account-issuer={self.url}/", f"--service-account-key-file={public}"),
                *(f"--service-account-signing-key-file={private}", "--service-cluster-ip-range=10.0.0.0/24"),
                *["--insecure-port=0"] * self.has_flag("kube-apiserver", "insecure-port"),
                *self._flags,
                is_ready=lambda: self.request("GET", "/healthz", token="")[0],
            )
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def has_flag(self, program: str, flag: str) -> bool:
        argv = [self._assets / program, "--help"]
        text = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=True).stdout
        return bool(re.search(rf"(?m)^\s*--{flag}\b", text))

    def log(self, program: str) -> str:
        return (self.directory / f"{program}.log").read_text()

    def _start(self, stack: ExitStack, program: str, *flags: str, is_ready: Any) -> None:
        with (self.directory / f"{program}.log").open("w") as log:
            process = subprocess.Popen([self._assets / program, *flags], stdout=log, stderr=log, env=self._environment)
        stack.enter_context(process)
        stack.callback(process.terminate)

        def is_up() -> bool:
            if process.poll() is not None:
                raise RuntimeError(f"{program} has exited: {self.log(program)}")
            try:
                return is_ready() == 200
            except OSError:
                return False

        until(is_up, f"{program} to start", self.start_timeout_s, max_delay_s=0.02)

    def write_kubeconfig(self) -> Path:
        """Write a kubeconfig for the administrator, with the context ``test``, and return its path."""
        entries = {
            "cluster": {"server": self.url, "certificate-authority": self.ca},
            "user": {"client-certificate": self.admin[0], "client-key": self.admin[1]},
            "context": {"cluster": "test", "user": "test"},
        }
        config = {f"{key}s": [{"name": "test", key: value}] for key, value in entries.items()}
        kubeconfig = self.directory / "kubeconfig"
        kubeconfig.write_text(json.dumps(config | {"current-context": "test"}, default=str))
        return kubeconfig

    def connect(self, as_admin: bool = True) -> http.client.HTTPSConnection:
        """A connection with the administrator's certificate, or without one. The caller closes it."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.ca)
        if as_admin:
            context.load_cert_chain(*self.admin)
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=context)

    def request(
        self, method: str, path: str, body: Any = None, type_: str = "application/json", token: str | None = None
    ) -> tuple[int, Any, list[str]]:
        """The code, body and warnings of a response to the administrator, or to ``token`` ("" is anonymous)."""
        headers = {"Content-Type": type_, "User-Agent": "suite/1.0"}
        headers |= {"Authorization": f"Bearer {token}"} if token else {}
        connection = self.connect(as_admin=token is None)
        return _exchange(connection, method, path, None if body is None else json.dumps(body), headers)

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """The body of a response that must be a success."""
        code, content, _ = self.request(method, path, body)
        assert code < 300, content
        return content


def reference_plane(assets: Path, directory: Path, *flags: str) -> ControlPlane:
    """The kube-apiserver on PATH, with the store of ``assets``. The links to both are created in ``directory``."""
    (directory / "etcd").symlink_to(assets / "etcd")
    (directory / "kube-apiserver").symlink_to(shutil.which("kube-apiserver"))
    without_route = ("--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none")
    return ControlPlane(directory, *flags, *without_route)


def _exchange(connection: http.client.HTTPConnection, *request: Any) -> tuple[int, Any, list[str]]:
    with closing(connection):
        connection.request(*request)
        response = connection.getresponse()
        text = response.read().decode()
    if "watch=true" in request[1]:
        content = [json.loads(line) for line in text.splitlines()]
    else:
        content = json.loads(text) if "json" in response.getheader("Content-Type", "") else text
    return response.status, content, response.headers.get_all("Warning", [])
