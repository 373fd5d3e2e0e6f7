"""Authenticates to Kubernetes' HTTP API with the credentials from a kubeconfig.

It supports client certificates, tokens, passwords, OpenID Connect and exec plugins. A plugin is a program that prints a
token or a certificate; cloud providers use them, for example.
"""

import json
import os
import ssl
import subprocess
import time
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

from knarr.control.api.errors import Unauthorized
from knarr.control.client.kubeconfig import pem_file, plugin_command
from knarr.formats.text import decode_text
from knarr.rpc.x509.client_context import ClientContext
from knarr.storage.user_files import read_file, read_repeatably
lazy from knarr.control.client.http.oidc import OidcProvider, RenewalError

CERTIFICATE_KEYS = ("client-certificate", "client-certificate-data")
EXCLUSIVE_FIELDS = (
    *((name, f"{name}-data") for name in ("certificate-authority", "client-certificate", "client-key")),
    *((name, "insecure-skip-tls-verify") for name in ("certificate-authority", "certificate-authority-data")),
    *((name, "username") for name in ("token", "tokenFile")),
    ("exec", "auth-provider"),
)
RENEW_MARGIN_S = 60.0
"""How many seconds before expiry an exec plugin's credential is renewed, up to half of the credential's lifetime."""


class LoginFailed(Unauthorized):
    """Raised when no usable credential could be obtained, so no request was sent."""


@dataclass(frozen=True)
class Login:
    """The address and credentials of a cluster's HTTP API.

    Attributes:
        server: one or more comma-separated URLs, such as ``https://10.0.0.1:6443``. A URL may have a path.
        ca: the server's CA file, or None to use the system's trusted CAs.
        cert, key: the client certificate and its key.
        token, token_file: a bearer token, or a file that contains the token.
        password: the user name and password for basic authentication.
        plugin: the user's ``exec`` section in the kubeconfig.
        directory: the kubeconfig's directory, against which a relative plugin path is resolved.
        server_name: the name to expect in the server's certificate, if it differs from the URL's host.
        is_unverified: whether to skip verifying the server's certificate.
        proxy: the proxy URL. If empty, the proxy environment variables apply.
        plugin_config: cluster-specific settings for the exec plugin, such as an audience.
        is_uncompressed: the ``disable-compression`` setting, which is only passed on to the exec plugin.
        provider: the user's ``auth-provider``.
        needs_tls: whether to withhold credentials from an ``http://`` server, as kubectl does.
    """

    server: str
    ca: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    token: str = field(default="", repr=False)
    token_file: Path | None = None
    password: tuple[str, str] | None = field(default=None, repr=False)
    plugin: Mapping[str, Any] | None = field(default=None, repr=False)
    directory: Path = Path()
    server_name: str = ""
    is_unverified: bool = False
    proxy: str = field(default="", repr=False)
    plugin_config: Mapping[str, Any] | None = field(default=None, repr=False)
    is_uncompressed: bool = False
    provider: "OidcProvider | None" = None  # noqa: UP037 - a dataclass would import the name
    needs_tls: bool = False


def login_of(path: Path, cluster: Mapping[str, Any], user: Mapping[str, Any]) -> Login:
    """Build a Login from a cluster entry and a user entry of the kubeconfig at ``path``. Raises ValueError."""
    _validate(cluster, user)
    token_file = user.get("tokenFile")
    cert = pem_file(path, user, "client-certificate")
    has_credential = any(user.get(name) for name in ("token", "tokenFile", "username", *CERTIFICATE_KEYS))
    extensions = {entry.get("name"): entry.get("extension") for entry in cluster.get("extensions") or ()}
    return Login(
        server=str(cluster["server"]).rstrip("/"),
        ca=pem_file(path, cluster, "certificate-authority"),
        cert=cert,
        key=pem_file(path, user, "client-key") if cert else None,
        token=str(user.get("token") or ""),
        token_file=path.parent / str(token_file) if token_file else None,
        password=(str(user["username"]), str(user.get("password") or "")) if user.get("username") else None,
        plugin=None if has_credential else user.get("exec"),  # as in kubectl
        plugin_config=extensions.get("client.authentication.k8s.io/exec"),
        directory=path.parent,
        server_name=str(cluster.get("tls-server-name") or ""),
        is_unverified=bool(cluster.get("insecure-skip-tls-verify")),
        proxy=str(cluster.get("proxy-url") or ""),
        is_uncompressed=bool(cluster.get("disable-compression")),
        provider=_provider_of(user.get("auth-provider")),
        needs_tls=True,
    )


def _validate(cluster: Mapping[str, Any], user: Mapping[str, Any]) -> None:
    """Raise ValueError for conflicting or incomplete TLS and credential settings, as kubectl does."""
    if not isinstance(cluster.get("insecure-skip-tls-verify") or False, bool):
        raise ValueError("insecure-skip-tls-verify must be true or false, without quotes")
    for first, second in EXCLUSIVE_FIELDS:
        if any(entry.get(first) and entry.get(second) for entry in (cluster, user)):
            raise ValueError(f"{first} and {second} cannot be used together: remove one of them")
    if any(user.get(name) for name in CERTIFICATE_KEYS) and not (user.get("client-key") or user.get("client-key-data")):
        raise ValueError("a client certificate needs client-key or client-key-data")


def _provider_of(entry: Mapping[str, Any] | None) -> OidcProvider | None:
    if not entry:
        return None
    if entry.get("name") != "oidc":
        raise ValueError(f"the auth-provider {entry.get('name')} is not supported: use your provider's exec plugin")
    return OidcProvider(entry.get("config") or {})


class Credentials:
    """Supplies the headers and TLS context for requests. An exec plugin's credentials are cached until they expire."""

    def __init__(self, login: Login) -> None:
        self.login = login
        self._issued: dict[str, Any] | None = None
        self._renew_at = 0.0
        self._loaded: dict[str, Any] | None = None
        """The exec plugin credential whose certificate was loaded into the most recent TLS context."""

    def headers(self) -> dict[str, str]:
        """The Authorization header. Raises Unauthorized if the plugin fails, OSError for an unreadable file."""
        login = self.login
        if login.needs_tls and not login.server.startswith("https:"):
            return {}
        token = login.token
        if login.token_file is not None and (not token or login.token_file.exists()):
            token = decode_text(read_repeatably(login.token_file)).strip() or token
            if not token:
                raise LoginFailed(f"the token file {login.token_file} is empty")
        if login.provider is not None and not (token or login.password):
            token = _id_token(login.provider)
        if login.plugin is not None:
            token = str(self._credential(login.plugin).get("token") or "")
        if token := token.strip():
            if not (token.isascii() and token.isprintable()):  # the error of an HTTP library would quote it
                raise LoginFailed("the token has a line break or another character that a header cannot contain")
            return {"Authorization": f"Bearer {token}"}
        if login.password is not None:
            return {"Authorization": f"Basic {b64encode(':'.join(login.password).encode()).decode()}"}
        return {}

    def context(self) -> ssl.SSLContext:
        """The TLS settings. Raises OSError for an unusable file, Unauthorized if the plugin fails."""
        login = self.login
        context = _ServerNameContext(login.server_name) if login.server_name else ClientContext()
        if login.is_unverified:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        elif login.ca is not None:
            context.load_verify_locations(login.ca)
        else:
            context.load_default_certs()
        cert, key = login.cert, login.key
        issued = self._credential(login.plugin) if login.plugin is not None else {}
        self._loaded = issued if issued.get("clientCertificateData") else None
        if self._loaded is not None:
            data = {name: b64encode(str(issued[name]).encode()).decode() for name in CERTIFICATE_FIELDS}
            cert, key = (pem_file(Path(), {"data-data": data[name]}, "data") for name in CERTIFICATE_FIELDS)
        if cert is not None:
            context.load_cert_chain(cert, key)
        return context

    def is_context_outdated(self) -> bool:
        """Return whether the TLS context is stale because the exec plugin's certificate is expiring or was renewed."""
        return self._loaded is not None and (self._loaded is not self._issued or time.time() > self._renew_at)

    def written_at(self) -> int:
        """Return the client certificate file's modification time in nanoseconds, or 0 if there is no such file."""
        try:
            return self.login.cert.stat().st_mtime_ns if self.login.cert is not None else 0
        except OSError:  # it is being replaced or was removed; the loaded certificate may still be valid
            return 0

    def forget(self) -> bool:
        """Discard the exec plugin's credential after the server rejected it. Return whether a credential was cached."""
        had = self._issued is not None
        self._issued = None
        return had

    def _credential(self, plugin: Mapping[str, Any]) -> dict[str, Any]:
        if self._issued is None or time.time() > self._renew_at:
            self._issued, expires_at = _run_plugin(plugin, self.login)
            self._renew_at = expires_at - min(RENEW_MARGIN_S, (expires_at - time.time()) / 2)
        return self._issued


CERTIFICATE_FIELDS = ("clientCertificateData", "clientKeyData")


class _ServerNameContext(ClientContext):
    """Verifies the server's certificate against a name that differs from the server's address."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self._name = name

    def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
        """Wrap a socket, using the configured server name."""
        return super().wrap_socket(*args, **{**options, "server_hostname": self._name})

    def wrap_bio(self, *args: Any, **options: Any) -> ssl.SSLObject:
        """Wrap a pair of memory buffers, using the configured server name."""
        return super().wrap_bio(*args, **{**options, "server_hostname": self._name})


def _id_token(provider: OidcProvider) -> str:
    try:
        return provider.token()
    except RenewalError as err:
        raise LoginFailed(str(err)) from None


def _run_plugin(plugin: Mapping[str, Any], login: Login) -> tuple[dict[str, Any], float]:
    """Run a plugin and return the status of the ExecCredential that it prints, and its expiry. Raises LoginFailed.

    The plugin inherits stderr, where it may print login instructions for the user.
    """
    version = plugin.get("apiVersion") or "client.authentication.k8s.io/v1"
    command = str(plugin.get("command") or "")
    program = plugin_command(login.directory, command)
    spec: dict[str, Any] = {"interactive": plugin.get("interactiveMode") != "Never" and os.isatty(0)}
    if plugin.get("interactiveMode") == "Always" and not spec["interactive"]:
        raise LoginFailed(f"the login needs a terminal on stdin, because {command} has interactiveMode Always")
    if plugin.get("provideClusterInfo"):
        cluster = {"server": login.server, "insecure-skip-tls-verify": login.is_unverified}
        cluster |= {"tls-server-name": login.server_name, "proxy-url": login.proxy}
        cluster |= {"disable-compression": login.is_uncompressed}
        spec["cluster"] = {name: value for name, value in cluster.items() if value} | {"config": login.plugin_config}
        if login.ca is not None:
            spec["cluster"]["certificate-authority-data"] = b64encode(read_file(login.ca)).decode()
    exec_info = json.dumps({"apiVersion": version, "kind": "ExecCredential", "spec": spec})
    env = {str(variable["name"]): str(variable["value"]) for variable in plugin.get("env") or ()}
    try:
        done = subprocess.run(
            [program, *(str(word) for word in plugin.get("args") or ())],
            env={**os.environ, **env, "KUBERNETES_EXEC_INFO": exec_info},
            stdin=None if spec["interactive"] else subprocess.DEVNULL,  # a pipe may carry the command's manifests
            stdout=subprocess.PIPE,
            check=True,
        )
        status = json.loads(done.stdout)["status"]
        has_cert, has_key = (bool(status.get(name)) for name in CERTIFICATE_FIELDS)
        if has_cert != has_key or not (has_cert or status.get("token")):
            raise LoginFailed(f"the login failed: {command} printed neither a token nor a certificate with its key")
        until = status.get("expirationTimestamp")
        expires_at = datetime.fromisoformat(until).timestamp() if until else float("inf")
    except FileNotFoundError as err:
        hint = str(plugin.get("installHint") or "install it, or name another user in the kubeconfig").strip()
        raise LoginFailed(f"the login needs the program {command}, which is not installed: {hint}") from err
    except subprocess.CalledProcessError as err:  # its message includes the arguments, which may be secret
        output = err.stdout.decode(errors="replace").strip()
        output = f": {output[-1000:]}" if output and not output.startswith("{") else ""  # JSON may have a credential
        raise LoginFailed(f"the login failed: {command} exited with code {err.returncode}{output}") from None
    except OSError as err:
        raise LoginFailed(f"the login failed: {err}") from err
    except (ValueError, KeyError, TypeError, AttributeError) as err:
        raise LoginFailed(f"the login failed: {command} printed no ExecCredential") from err
    return status, expires_at
