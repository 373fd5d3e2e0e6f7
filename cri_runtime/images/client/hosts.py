"""Find the endpoints of a registry and their settings: from the ``--registries`` file, ``certs.d``, and defaults.

The file is TOML, with one table per registry host as it appears in image names::

    ["registry.k8s.io"]
    mirrors = ["http://127.0.0.1:5000"]   # tried first, in order
    ca = "/etc/knarr/ca.pem"              # a CA in addition to the system's
    cert = "robot.pem"                    # a client certificate ...
    key = "robot.key"                     # ... and its key, if that is in another file
    insecure = false                      # true: do not check certificates, and use plain HTTP if there is no TLS
    username = "robot"
    password = "..."                      # or password_file = "/etc/knarr/password"

The URL of a mirror may have a path. Its login and certificates are in the table of its own host. The ``certs.d``
directories of docker, podman and containerd apply too, and one next to the file (:mod:`.certs`).

``localhost`` and 127.0.0.0/8 need no settings for plain HTTP. TLS is used if they have a ``ca`` or support only TLS.
The same goes for other names that resolve to 127.0.0.0/8, but they are tried with verified TLS first (:mod:`.remote`).
"""

import ssl
from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import astuple, dataclass, field, replace
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus, urlsplit, urlunsplit

from knarr.containers.image_names import DOCKER_HUB, HUB_API_HOST, login_host
from knarr.cri_runtime.images.client.certs import (
    SYSTEM_DIRECTORIES,
    Directory,
    Host,
    read_directories,
    user_directories,
)
from knarr.cri_runtime.images.client.trust import MISSING_STAMP, RegistriesFileError, Trust, client_certificates, stamp
from knarr.formats.text import decode_text, reason
from knarr.formats.toml import load_toml
from knarr.network.http_proxy import UrlLogin, is_loopback, split_login

_DOCKER_HUB_API = f"https://{HUB_API_HOST}"
_KEYS = {"mirrors", "ca", "cert", "key", "insecure", "username", "password", "password_file"}


@dataclass(frozen=True)
class Auth:
    """Registry credentials. Access is anonymous if all fields are empty."""

    username: str = ""
    password: str = field(default="", repr=False)
    registry_token: str = field(default="", repr=False)
    """A bearer token that is sent to the registry unchanged."""
    identity_token: str = field(default="", repr=False)
    """An OAuth2 refresh token, exchanged for a bearer token."""

    def __bool__(self) -> bool:
        return bool(self.username or self.registry_token or self.identity_token)


@dataclass(frozen=True)
class Settings:
    """The settings of one registry in the ``--registries`` file."""

    mirrors: tuple[str, ...] = ()
    ca: Path | None = None
    insecure: bool = False
    auth: Auth = Auth()
    cert: Path | None = None
    """A client certificate."""
    key: Path | None = None
    """The client certificate's private key, or None if the certificate file contains the key."""

    @property
    def trust(self) -> Trust:
        """The TLS settings of the registry."""
        return Trust((self.ca,) if self.ca else (), ((self.cert, self.key),) if self.cert else (), self.insecure)


@dataclass(frozen=True)
class Endpoint:
    """A server for a registry's images: the registry itself or a mirror."""

    registry: str
    """The registry's host as it appears in image names, such as ``docker.io``."""
    url: str
    """The server's base URL, without a trailing slash."""
    auth: Auth
    tls: ssl.SSLContext | bool
    """The ``ssl`` argument for aiohttp: an SSL context, True to use the system's CAs, or False to skip verification."""
    is_mirror: bool = False
    root: str = ""
    """The API URL without a trailing slash, or an empty string for the default, ``<url>/v2``."""
    schemes: tuple[str, ...] = ()
    """The schemes to try, in order, if it is not known whether the endpoint supports TLS."""
    headers: Mapping[str, str] = field(default_factory=dict, hash=False, repr=False)
    """Headers to send with each request to the endpoint."""
    resolves: bool = True
    """Whether this endpoint may be used to resolve tags to digests."""
    certs_directory: Path = SYSTEM_DIRECTORIES[0]
    """The ``certs.d`` directory to suggest in errors."""
    has_default_tls: bool = False
    """Whether the endpoint uses verified TLS by default, rather than because of an explicit setting."""
    is_local: bool = False
    """Whether the host name resolved to a loopback address. If so, connections are restricted to loopback."""

    @property
    def certificates(self) -> Path:
        """The directory in which the user can put the endpoint's CA certificate."""
        return self.certs_directory / (_canonical_host(urlsplit(self.url).netloc) if self.is_mirror else self.registry)

    @property
    def api(self) -> str:
        """The URL of the registry API, without a trailing slash."""
        return self.root or f"{self.url}/v2"

    @property
    def secrets(self) -> list[str]:
        """The endpoint's credentials in every encoding in which they are sent, for redacting error messages."""
        auth = self.auth
        secrets = [auth.password, auth.registry_token, auth.identity_token]
        basic = UrlLogin(auth.username, auth.password).basic if auth.password else ""
        words = (value.rpartition(" ")[2] for value in (basic, *self.headers.values()))
        return [*secrets, *map(quote_plus, secrets), *words]

    @property
    def credentials(self) -> str:
        """Everything with which requests identify the user, as one text. It is empty for anonymous access."""
        certificates = [] if isinstance(self.tls, bool) else client_certificates.get(self.tls, [])
        if not (self.auth or self.headers or certificates):
            return ""
        return repr((astuple(self.auth), sorted(self.headers.items()), certificates))

    def tls_to(self, url: str) -> ssl.SSLContext | bool:
        """Return the ``ssl`` argument for an aiohttp request to ``url``."""
        is_on_loopback = is_loopback(urlsplit(url).netloc) or self.is_confined(url)
        # Loopback traffic cannot be intercepted, so certificates are only verified there if a CA is configured.
        return False if self.tls is True and self.schemes and is_on_loopback else self.tls

    def is_confined(self, url: str) -> bool:
        """Return whether a request for ``url`` must be restricted to loopback, even if its DNS record changes."""
        return self.is_local and urlsplit(url).hostname == urlsplit(self.url).hostname


@dataclass(frozen=True)
class Registries:
    """The configuration of all registries, from the registries file and the ``certs.d`` directories."""

    tables: Mapping[str, Settings] = field(default_factory=dict)
    directories: tuple[Path, ...] = ()
    """``certs.d`` directories, read at each use."""

    def endpoints(self, registry: str, auth: Auth | None = None) -> list[Endpoint]:
        """The endpoints for images of ``registry``, in the order to try: mirrors, then the registry itself.

        ``auth`` overrides the registry's login in the file. A mirror gets its own login, never that of the registry.
        Raises RegistriesFileError for a file that cannot be used.
        """
        settings = self._table(registry)
        endpoints = [endpoint for url in settings.mirrors for endpoint in self._mirror(registry, url)]
        directory = read_directories(self.directories, registry)
        endpoints += [self._host(registry, host) for host in directory.mirrors if "pull" in host.capabilities]
        endpoints.append(self._primary_endpoint(registry, settings, directory, auth))
        suggested = next(iter(self.directories), SYSTEM_DIRECTORIES[0])
        return [replace(endpoint, certs_directory=suggested) for endpoint in endpoints]

    def upstream(self, url: str) -> Endpoint:
        """Return the endpoint for a registry URL, with its host's credentials and certificates.

        Raises RegistriesFileError.
        """
        address, login = _split_credentials(url)
        host = _canonical_host(urlsplit(address).netloc)
        settings = self._table(host)
        host_config = read_directories(self.directories, host).own
        tls = (settings.trust + host_config.trust).for_aiohttp()
        return Endpoint(host, address, login or settings.auth, tls, root=_root(address), headers=host_config.headers)

    def url(self, registry: str) -> str:
        """The base URL of the registry itself."""
        if registry == DOCKER_HUB:
            return _DOCKER_HUB_API
        settings = self._table(registry)
        plain = settings.insecure or (is_loopback(registry) and settings.ca is None)
        return f"{'http' if plain else 'https'}://{registry}"

    def _table(self, registry: str) -> Settings:
        return self.tables.get(registry) or self.tables.get(registry.lower()) or Settings()

    def _primary_endpoint(self, registry: str, settings: Settings, directory: Directory, auth: Auth | None) -> Endpoint:
        """The endpoint of the registry itself, or the server that a ``hosts.toml`` defines for it."""
        trust = settings.trust + directory.own.trust
        tls = trust.for_aiohttp()
        root = directory.own.api
        headers = directory.own.headers
        if root:
            root, login = _split_credentials(root)
            host = _canonical_host(urlsplit(root).netloc)
            login = login or ((auth or settings.auth) if host == registry else self._table(host).auth)
            return Endpoint(registry, _origin(root), login, tls, root=root, headers=headers)
        url = self.url(registry)
        schemes: tuple[str, ...] = ()
        if is_loopback(registry) and trust.authorities:
            url = f"https://{registry}"
        elif trust.insecure and registry != DOCKER_HUB:
            schemes = ("https", "http")  # docker tries an insecure registry in this order
        elif url.startswith("http:"):
            schemes = ("http", "https")
        is_default = tls is True and not schemes and registry != DOCKER_HUB
        login = auth or settings.auth
        return Endpoint(registry, url, login, tls, schemes=schemes, headers=headers, has_default_tls=is_default)

    def _mirror(self, registry: str, url: str) -> Iterator[Endpoint]:
        """Yield the endpoints for a mirror URL. A path in the URL is tried both before and after ``/v2``."""
        address, login = _split_credentials(url)
        host = _canonical_host(urlsplit(address).netloc)
        mirror_settings = self._table(host)
        host_config = read_directories(self.directories, host).own
        registry_settings = self._table(registry)  # its CA applies to its mirrors too
        trust = (
            Trust((registry_settings.ca,) if registry_settings.ca else (), (), registry_settings.insecure)
            + mirror_settings.trust
            + host_config.trust
        )
        endpoint = Endpoint(
            registry,
            address,
            login or mirror_settings.auth,
            trust.for_aiohttp(),
            True,
            _root(address),
            headers=host_config.headers,
        )
        yield endpoint
        path = urlsplit(address).path
        if path and not endpoint.root:
            origin = _origin(address)
            yield Endpoint(
                registry, origin, endpoint.auth, endpoint.tls, True, f"{origin}/v2{path}", headers=host_config.headers
            )

    def _host(self, registry: str, host: Host) -> Endpoint:
        """The endpoint of a mirror in a ``hosts.toml``."""
        api, login = _split_credentials(host.api)
        settings = self._table(_canonical_host(urlsplit(api).netloc))
        return Endpoint(
            registry,
            _origin(api),
            login or settings.auth,
            (host.trust + settings.trust).for_aiohttp(),
            True,
            api,
            headers=host.headers,
            resolves="resolve" in host.capabilities,
        )


def _canonical_host(host: str) -> str:
    """Normalize a registry host to the form used in image names, such as ``docker.io``."""
    return DOCKER_HUB if host == "registry.hub.docker.com" else login_host(host)


def _origin(url: str) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}"


def _root(url: str) -> str:
    """Return ``url`` if its path contains a ``v2`` segment, and an empty string otherwise."""
    return url if "v2" in urlsplit(url).path.split("/") else ""


def _split_credentials(url: str) -> tuple[str, Auth | None]:
    """Return the URL without ``user:password@`` or a trailing slash, and its credentials, if any."""
    address, login = split_login(url)
    parts = urlsplit(address)
    return urlunsplit((parts.scheme, parts.netloc, parts.path.rstrip("/"), "", "")), Auth(*login) if login else None


def load_registries(path: Path | None) -> Registries:
    """Load the registry configuration from the optional file ``path``, which is reloaded whenever it changes.

    Raises RegistriesFileError if the file is invalid, either now or at a later reload.
    """
    directories = (*user_directories(), *SYSTEM_DIRECTORIES)
    if path is None:
        return Registries(directories=directories)
    return Registries(_File(path), (path.parent / "certs.d", *directories))


def with_fallback(registries: Registries, path: Path) -> Registries:
    """Return ``registries`` combined with the settings in the registries file ``path``. Raises RegistriesFileError.

    The file need not exist. The ``certs.d`` directory next to it is also used. If ``registries`` and the file configure
    the same registry, ``registries`` takes precedence.
    """
    # The type is Any, because ChainMap is declared to need mutable mappings, although these are only read.
    tables: list[Any] = [registries.tables, *([_File(path)] if path.exists() else [])]
    return Registries(ChainMap(*tables), (*registries.directories, path.parent / "certs.d"))


class _File(Mapping[str, Settings]):
    """A mapping of registry hosts to their settings that reloads the registries file whenever it changes."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stamp = stamp(path)
        self._tables = _read(path)

    def _now(self) -> Mapping[str, Settings]:
        current_stamp = stamp(self._path)
        if current_stamp not in (self._stamp, MISSING_STAMP):
            self._tables = _read(self._path)
            self._stamp = current_stamp
        return self._tables

    def __getitem__(self, registry: str) -> Settings:
        return self._now()[registry]

    def __iter__(self) -> Iterator[str]:
        return iter(self._now())

    def __len__(self) -> int:
        return len(self._now())


def _read(path: Path) -> dict[str, Settings]:
    try:
        body = load_toml(path.read_bytes())
    except (OSError, ValueError) as err:
        raise RegistriesFileError(f"cannot read the registries file {path}: {reason(err)}") from err
    return {_key(name): _settings(path, name, table) for name, table in _tables(body)}


def _tables(body: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each host and its table. TOML reads an unquoted host, ``[registry.k8s.io]``, as nested tables."""
    for name, value in body.items():
        if not isinstance(value, dict):
            if not prefix:
                yield name, value
            continue
        inner = {key: item for key, item in value.items() if isinstance(item, dict)}
        plain = {key: item for key, item in value.items() if key not in inner}
        if plain or not inner:
            yield prefix + name, plain
        yield from _tables(inner, f"{prefix}{name}.")


def _key(name: str) -> str:
    """Normalize a host to its form in image names."""
    return _canonical_host(name.strip().lower().removeprefix("https://").removeprefix("http://").partition("/")[0])


def _settings(path: Path, registry: str, table: object) -> Settings:
    where = f'{path}: ["{registry}"]'
    if not isinstance(table, dict):
        raise RegistriesFileError(f"{where} is not a table")
    unknown = set(table) - _KEYS
    if unknown:
        raise RegistriesFileError(f"{where} has the unknown key {min(unknown)}; valid keys: {', '.join(sorted(_KEYS))}")
    mirrors = table.get("mirrors", [])
    if not isinstance(mirrors, list) or not all(_is_url(mirror) for mirror in mirrors):
        raise RegistriesFileError(f"{where}: mirrors must be a list of http:// or https:// URLs")
    if not isinstance(table.get("insecure", False), bool):
        raise RegistriesFileError(f"{where}: insecure must be true or false")
    if table.get("key") and not table.get("cert"):
        raise RegistriesFileError(f"{where}: key requires a client certificate: set cert")
    return Settings(
        tuple(mirrors),
        _file(path, table, "ca"),
        table.get("insecure", False),
        Auth(str(table.get("username", "")), _password(path, where, table)),
        _file(path, table, "cert"),
        _file(path, table, "key"),
    )


def _file(path: Path, table: Mapping[str, Any], key: str) -> Path | None:
    return path.parent / str(table[key]) if table.get(key) else None


def _is_url(value: object) -> bool:
    return isinstance(value, str) and value.startswith(("http://", "https://"))


def _password(path: Path, where: str, table: Mapping[str, Any]) -> str:
    if not table.get("password_file"):
        return str(table.get("password", ""))
    try:
        return decode_text((path.parent / str(table["password_file"])).read_bytes()).strip()
    except (OSError, ValueError) as err:
        raise RegistriesFileError(f"{where}: password_file: {reason(err)}") from err


__all__: Sequence[str] = [
    "Auth",
    "Endpoint",
    "Registries",
    "RegistriesFileError",
    "is_loopback",
    "load_registries",
    "with_fallback",
]
