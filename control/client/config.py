"""Read the server's address and the client's credentials from a config file.

The file has the structure of a kubeconfig (clusters, users, contexts), and may be shared with kubectl.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote

from knarr.control.api.serialization.parsing import ignore_warning, yaml_documents
from knarr.control.client.kubeconfig import SECTIONS, mark_of, pem_file
from knarr.formats.text import decode_source
from knarr.rpc.tls import TLS
from knarr.storage.user_files import read_file
lazy from knarr.control.client.http.login import login_of

if TYPE_CHECKING:
    from knarr.control.client.http.login import Login


class ConfigError(ValueError):
    """Raised when a kubeconfig cannot be used. The message identifies the file and the entry."""


class HttpApiRequired(ConfigError):
    """Raised when a kubeconfig has only a gRPC address, but the user lacks the required client certificate."""

    def __init__(self, path: Path, server: str) -> None:
        super().__init__(
            f"{path}: a user without a client certificate needs Kubernetes' HTTP API, but {server} is a gRPC address: "
            "set the cluster's server to its https:// URL, which 'ctl up --rest' serves"
        )
        self.server = server


class ActAs(NamedTuple):
    """The user to impersonate. An empty ``name`` disables impersonation."""

    name: str = ""
    groups: Sequence[str] = ()
    uid: str = ""
    extra: Sequence[tuple[str, str]] = ()

    def headers(self) -> tuple[tuple[str, str], ...]:
        """Return the impersonation headers. Raises ConfigError if other fields are set without a user name."""
        if not self.name and any(self):
            raise ConfigError("groups, a uid or extras are impersonated without a user: name one with --as")
        pairs = [("user", self.name), ("uid", self.uid), *(("group", group) for group in self.groups)]
        pairs += [(f"extra-{quote(key, safe='').lower()}", value) for key, value in self.extra]
        return tuple((f"impersonate-{field}", value) for field, value in pairs if value)


class Target(NamedTuple):
    """The server address, credentials and namespace of a kubeconfig context."""

    server: str
    tls: TLS | None
    namespace: str = "default"
    http: str = ""
    """The URL of Kubernetes' HTTP API, if the config has it in addition to ``server``."""
    login: Login | None = None
    """The credentials for the HTTP API, if the cluster or the user cannot use gRPC. Otherwise None."""
    act_as: ActAs = ActAs()


def read_config(path: Path, warn: Callable[[str], object] = ignore_warning) -> dict[str, Any]:
    """Read a kubeconfig file, which may be empty. Raises ConfigError, DecodeError or OSError.

    ``warn`` is called whenever a value is ignored, for example because of a duplicate key.
    """
    try:
        documents = yaml_documents(decode_source(read_file(path)), warn=warn) or [{}]
    except UnicodeDecodeError as err:
        raise ConfigError(f"{path}: {err}") from err
    if (
        len(documents) != 1
        or not isinstance(documents[0], dict)
        or documents[0].get("kind") not in (None, "", "Config")
    ):
        raise ConfigError(f"{path} is not a config: expected clusters, users and contexts")
    for section, member in SECTIONS.items():
        items = documents[0].get(section) or []
        if not isinstance(items, list) or not all(_is_entry(item or {}, member) for item in items):
            raise ConfigError(f"{path}: {section} must be a list of entries, each with a name and a {member}")
    return documents[0]


def _is_entry(item: object, member: str) -> bool:
    return isinstance(item, dict) and isinstance(item.get(member) or {}, dict)


def read_target(path: Path, context: str | None = None) -> Target:
    """Read the connection settings of ``context``, or of the current context. Raises ConfigError or OSError."""
    return target_in(path, read_config(path), context)


def target_in(path: Path, config: Mapping[str, Any], context: str | None = None, url: str = "") -> Target:
    """Like ``read_target``, for a config that was already read from ``path``. Raises ConfigError.

    ``url`` replaces the server of the context's cluster.
    """
    name = context or config.get("current-context")
    if not name:
        raise ConfigError(f"{path} has no current-context: name one with --context")
    selected = _entry(path, config, "contexts", name)
    cluster = _entry(path, config, "clusters", selected.get("cluster"))
    user = _entry(path, config, "users", selected["user"]) if selected.get("user") else {}
    if url:
        cluster = {**cluster, "server": url}
    if not cluster.get("server"):
        raise ConfigError(f"{path}: the cluster has no server")
    server = str(cluster["server"])
    grpc = mark_of(cluster).get("grpc")
    namespace = str(selected.get("namespace") or "default")
    has_certificate = _has_pem(user, "client-certificate")
    has_ca = _has_pem(cluster, "certificate-authority")
    if server.startswith("https://") and not (has_certificate and has_ca):
        grpc = None  # the gRPC client authenticates only with mutual TLS
    if not grpc and server.startswith(("http://", "https://")):
        return Target(server, None, namespace, login=_login(path, cluster, user), act_as=_act_as(path, user))
    if has_ca and not has_certificate:
        raise HttpApiRequired(path, server)
    tls = _tls(path, cluster, user)
    return Target(str(grpc or server), tls, namespace, http=server if grpc else "", act_as=_act_as(path, user))


def _has_pem(entry: Mapping[str, Any], name: str) -> bool:
    return bool(entry.get(name) or entry.get(f"{name}-data"))


def _act_as(path: Path, user: Mapping[str, Any]) -> ActAs:
    groups = user.get("as-groups") or []
    extra = user.get("as-user-extra") or {}
    if not isinstance(extra, dict) or not all(isinstance(value, list) for value in (groups, *extra.values())):
        raise ConfigError(f"{path}: as-groups must be a list, and as-user-extra a map of lists")
    pairs = tuple((str(key), str(value)) for key, values in extra.items() for value in values)
    return ActAs(str(user.get("as") or ""), tuple(map(str, groups)), str(user.get("as-uid") or ""), pairs)


def _entry(path: Path, config: Mapping[str, Any], section: str, name: object) -> Mapping[str, Any]:
    for entry in config.get(section) or ():
        if entry and entry.get("name") == name:
            return entry.get(SECTIONS[section]) or {}
    raise ConfigError(f"{path}: {section} has no entry named {name!r}")


def _login(path: Path, cluster: Mapping[str, Any], user: Mapping[str, Any]) -> Login:
    try:
        return login_of(path, cluster, user)
    except ValueError as err:
        raise ConfigError(f"{path}: {err}") from err


def _tls(path: Path, cluster: Mapping[str, Any], user: Mapping[str, Any]) -> TLS | None:
    try:
        cert, key = pem_file(path, user, "client-certificate"), pem_file(path, user, "client-key")
        ca = pem_file(path, cluster, "certificate-authority")
    except ValueError as err:
        raise ConfigError(f"{path}: {err}") from err
    if not (cert or key or ca):
        return None
    if not (cert and key and ca):
        raise ConfigError(f"{path}: mutual TLS needs client-certificate, client-key and certificate-authority")
    return TLS(cert=cert, key=key, ca=ca)
