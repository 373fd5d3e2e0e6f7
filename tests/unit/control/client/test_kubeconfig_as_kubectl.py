"""For each field of a kubeconfig, a server gets the same from ctl as from kubectl, or nothing from both."""

import base64
import datetime
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from knarr.ctl.lib.errors import report
from knarr.ctl.main import run

KUBECTL = shutil.which("kubectl", path=Path(sys.executable).parent) or shutil.which("kubectl")
pytestmark = pytest.mark.skipif(KUBECTL is None, reason="kubectl is not installed")

VERSION = "client.authentication.k8s.io/v1"
PLUGIN = """#!/bin/sh
cd "$(dirname "$0")"
printf '%s\\n' "$KUBERNETES_EXEC_INFO" >>info
printf '{"apiVersion": "%s", "kind": "ExecCredential", "status": %s}' "${VERSION:-VERSION_1}" "$1"
""".replace("VERSION_1", VERSION)


def issue(directory, name, issuer=None, is_ca=False, host=None):
    """Write NAME.key and NAME.crt. A leaf's file also has its issuer."""
    key = ec.generate_private_key(ec.SECP256R1())
    now = datetime.datetime.now(datetime.UTC)
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    day = datetime.timedelta(days=1)
    signer, signer_key = issuer or (None, key)
    builder = x509.CertificateBuilder(
        signer.subject if signer else subject, subject, key.public_key(), 1, now - day, now + day
    ).add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    if host:
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    certificate = builder.sign(signer_key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    chain = [certificate] if is_ca else [certificate, signer]
    (directory / f"{name}.crt").write_bytes(b"".join(item.public_bytes(pem) for item in chain))
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (directory / f"{name}.key").write_bytes(private)
    return certificate, key


def id_token(expiry):
    return "e30." + base64.urlsafe_b64encode(json.dumps({"exp": expiry}).encode()).decode().rstrip("=") + ".c2ln"


class Handler(BaseHTTPRequestHandler):
    """An API server and an OpenID issuer, which records what identifies each request."""

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        certificate = self.connection.getpeercert() if isinstance(self.connection, ssl.SSLSocket) else None
        headers = [
            (name.lower(), value)
            for name, value in self.headers.items()
            if name.lower().startswith(("authorization", "impersonate"))
        ]
        path = self.path.partition("?")[0]
        if not path.endswith("/version"):  # some builds of kubectl ask for it first
            self.server.requests.append((path, sorted(headers), certificate, sorted(body.split("&"))))
        is_refused = "revoked" in body or (path == "/form/token" and "client_id" not in body)
        issuer = f"https://localhost:{self.server.server_port}{path.partition('/.well-known')[0]}"
        document = {"token_endpoint": f"{issuer}/token", "access_token": "a", "refresh_token": "next"}
        self.send_response(400 if is_refused else 200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({} if is_refused else document | {"id_token": id_token(2**33)}).encode())

    do_POST = do_GET

    def log_message(self, *arguments):
        pass


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A directory with credentials, the ports of servers by their certificate, and the requests to all of them."""
    directory = tmp_path_factory.mktemp("kubeconfig")
    servers = {}
    requests = []
    team = issue(directory, "team", issue(directory, "root", is_ca=True), is_ca=True)
    issue(directory, "other", is_ca=True)
    issue(directory, "server", team, host="localhost")
    issue(directory, "localhost", team)
    issue(directory, "ann", team)
    (directory / "token").write_text("from-file\n")
    (directory / "empty").touch()
    (directory / "login").write_text(PLUGIN)
    (directory / "login").chmod(0o755)
    for name in ("server", "localhost", "plain"):
        server = servers[name] = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.requests = requests
        if name != "plain":
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(directory / f"{name}.crt", directory / f"{name}.key")
            tls.load_verify_locations(directory / "root.crt")
            tls.verify_mode = ssl.CERT_OPTIONAL
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    yield directory, {name: server.server_port for name, server in servers.items()}, requests
    for server in servers.values():
        server.shutdown()
        server.server_close()


def plugin(status, **fields):
    settings = {"apiVersion": VERSION, "command": "./login", "args": [json.dumps(status)], "interactiveMode": "Never"}
    return {"exec": settings | fields}


def oidc(issuer="header", **fields):
    config = {"idp-issuer-url": f"https://localhost:<server>/{issuer}/", "client-id": "a b", "client-secret": "s"}
    config |= {"idp-certificate-authority-data": "<team.crt base64>"}
    config |= {name.replace("_", "-"): value for name, value in fields.items()}
    return {"auth-provider": {"name": "oidc", "config": config}}


TOKEN = {"token": "t"}
PASSWORD = {"username": "ann", "password": "pä"}
CERTIFICATE = {"client-certificate": "ann.crt", "client-key": "ann.key"}
ISSUED = {"token": "from-plugin"}
NO_CA = {"certificate-authority": None}
EXTENSIONS = [{"name": "client.authentication.k8s.io/exec", "extension": {"audience": "blue"}}]

ACCEPTED = {
    "a root CA": ({}, TOKEN),
    "an intermediate CA": ({"certificate-authority": "team.crt"}, TOKEN),
    "an embedded intermediate CA": (NO_CA | {"certificate-authority-data": "<team.crt base64>"}, TOKEN),
    "no verification": (NO_CA | {"insecure-skip-tls-verify": True}, TOKEN),
    "a server name": ({"server": "https://127.0.0.1:<server>", "tls-server-name": "localhost"}, TOKEN),
    "a path": ({"server": "https://localhost:<server>/k8s/one/"}, TOKEN),
    "a token without TLS": ({"server": "http://localhost:<plain>"}, TOKEN | {"as": "bob"}),
    "a plugin without TLS": ({"server": "http://localhost:<plain>"}, plugin(ISSUED)),
    "a certificate of an intermediate CA": ({}, CERTIFICATE),
    "an embedded certificate": ({}, {"client-certificate-data": "<ann.crt base64>", "client-key": "ann.key"}),
    "a key alone": ({}, TOKEN | {"client-key": "missing"}),
    "a token and a certificate": ({}, TOKEN | CERTIFICATE),
    "a token and a file": ({}, TOKEN | {"tokenFile": "token"}),
    "a token and a missing file": ({}, TOKEN | {"tokenFile": "missing"}),
    "a token and an empty file": ({}, TOKEN | {"tokenFile": "empty"}),
    "a password": ({}, PASSWORD),
    "impersonation": ({}, TOKEN | {"as": "b", "as-uid": "1", "as-groups": ["x", "y"], "as-user-extra": {"k": ["v"]}}),
    "a plugin": ({}, plugin(ISSUED | {"expirationTimestamp": "<soon>"})),
    "a plugin's certificate": ({}, plugin({"clientCertificateData": "<ann.crt>", "clientKeyData": "<ann.key>"})),
    "a plugin of v1beta1": (
        {},
        plugin(
            ISSUED,
            apiVersion=f"{VERSION}beta1",
            interactiveMode=None,
            env=[{"name": "VERSION", "value": f"{VERSION}beta1"}],
        ),
    ),
    "a plugin with cluster info": (
        {"tls-server-name": "localhost", "disable-compression": True, "extensions": EXTENSIONS},
        plugin(ISSUED, provideClusterInfo=True),
    ),
    "a plugin and a token": ({}, plugin(ISSUED) | TOKEN),
    "a plugin and a file": ({}, plugin(ISSUED) | {"tokenFile": "token"}),
    "a plugin and a password": ({}, plugin(ISSUED) | PASSWORD),
    "a plugin and a certificate": ({}, plugin(ISSUED) | CERTIFICATE),
    "an ID token": ({}, oidc(id_token=id_token(2**32))),
    "an ID token and a token": ({}, oidc(id_token=id_token(2**32)) | TOKEN),
    "an ID token and a password": ({}, oidc(id_token=id_token(2**32)) | PASSWORD),
    "an expired ID token": ({}, oidc(id_token=id_token(1), refresh_token="r")),
    "an issuer that expects a form": ({}, oidc("form", refresh_token="r")),
}
REFUSED = {
    "another CA": ({"certificate-authority": "other.crt"}, TOKEN),
    "no CA": (NO_CA, TOKEN),
    "a missing CA": ({"certificate-authority": "missing"}, TOKEN),
    "two CAs": ({"certificate-authority-data": "<team.crt base64>"}, TOKEN),
    "a CA without verification": ({"insecure-skip-tls-verify": True}, TOKEN),
    "a boolean in quotes": (NO_CA | {"insecure-skip-tls-verify": "false"}, TOKEN),
    "another server name": ({"tls-server-name": "other.test"}, TOKEN),
    "a name only in the subject": ({"server": "https://localhost:<localhost>"}, TOKEN),
    "an unknown kind of proxy": ({"proxy-url": "ftp://localhost:<plain>"}, TOKEN),
    "a certificate without a key": ({}, {"client-certificate": "ann.crt"}),
    "two certificates": ({}, CERTIFICATE | {"client-certificate-data": "<ann.crt base64>"}),
    "a missing file": ({}, {"tokenFile": "missing"}),
    "an empty file": ({}, {"tokenFile": "empty"}),
    "a token and a password": ({}, TOKEN | PASSWORD),
    "a file and a password": ({}, {"tokenFile": "token"} | PASSWORD),
    "groups without a user": ({}, TOKEN | {"as-groups": ["x"]}),
    "a plugin that needs a terminal": ({}, plugin(ISSUED, interactiveMode="Always")),
    "a plugin that issues nothing": ({}, plugin({})),
    "a plugin that issues no key": ({}, plugin({"clientCertificateData": "<ann.crt>"})),
    "a plugin with an invalid expiry": ({}, plugin(ISSUED | {"expirationTimestamp": "soon"})),
    "a plugin and a provider": ({}, plugin(ISSUED) | oidc(id_token=id_token(2**32))),
    "a provider that was removed": ({}, {"auth-provider": {"name": "gcp"}}),
    "an expired ID token alone": ({}, oidc(id_token=id_token(1))),
    "a revoked refresh token": ({}, oidc(refresh_token="revoked")),
}
QUICK = re.compile(r"intermediate|cluster info|plugin and a token|expired|without (TLS|verification)|another CA")


@pytest.mark.slow
@pytest.mark.parametrize(
    "case", [pytest.param(case, marks=() if QUICK.search(case) else pytest.mark.long) for case in ACCEPTED | REFUSED]
)
def test_ctl_reads_a_kubeconfig_as_kubectl_does(case, site, tmp_path, monkeypatch):
    """The cluster and the user are in the second of two files, in another directory than the first."""
    (directory, ports, requests), (cluster, user) = site, (ACCEPTED | REFUSED)[case]
    cluster = {"server": "https://localhost:<server>", "certificate-authority": "root.crt"} | cluster
    text = json.dumps({"clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": user}]})
    soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=55)
    values = {**ports, "soon": soon.strftime("%FT%TZ")}
    for name in ("team.crt", "ann.crt", "ann.key"):
        content = (directory / name).read_text()
        values |= {name: content.replace("\n", "\\\\n"), f"{name} base64": base64.b64encode(content.encode()).decode()}
    for name, value in values.items():
        text = text.replace(f"<{name}>", str(value))
    (tmp_path / "first").write_text("contexts: [{name: x, context: {cluster: c, user: u}}]")
    monkeypatch.setenv("KUBECONFIG", f"{tmp_path}/first:{directory}/config")
    monkeypatch.setattr("knarr.ctl.local.state.layout.DEFAULT_STATE_DIR", tmp_path / "no-cluster")
    monkeypatch.setattr("knarr.ctl.client.global_flags.DEFAULT_STATE_DIR", tmp_path / "no-cluster")
    monkeypatch.delenv("KNARR_STATE_DIR", raising=False)
    monkeypatch.setattr(os, "isatty", lambda _: False)
    arguments = ["--context=x", "get", "--raw=/healthz"]
    outcomes = []
    for client in (kubectl, ctl):
        (directory / "config").write_text(text)
        (directory / "info").write_text("")
        requests.clear()
        succeeded = client(arguments) == 0
        info = [json.loads(line) for line in (directory / "info").read_text().splitlines() if line]
        provider = yaml.safe_load((directory / "config").read_text())["users"][0]["user"].get("auth-provider")
        outcomes.append((succeeded, [*requests], info if succeeded else None, provider))
    assert outcomes[0][0] == (case in ACCEPTED)
    assert outcomes[1] == outcomes[0]


def kubectl(arguments):
    return subprocess.run([KUBECTL, *arguments], stdin=subprocess.DEVNULL, check=False).returncode


def ctl(arguments):
    try:
        return run(arguments) or 0
    except KeyError, TypeError, AttributeError:
        raise
    except Exception as error:
        return report(error)
