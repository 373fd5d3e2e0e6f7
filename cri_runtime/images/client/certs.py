"""Read registry settings from other tools' ``certs.d`` directories: Docker certificates, containerd ``hosts.toml``.

Like docker and containerd, read the directory of a registry at each use, so that changes need no restart.

Source: docker's reference, "Verify repository client with certificates" (``*.crt`` are CAs, ``X.cert`` and ``X.key`` a
client certificate); containerd's hosts.md.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from knarr.cri_runtime.images.client.trust import RegistriesFileError, Trust
from knarr.formats.text import reason
from knarr.formats.toml import load_toml
from knarr.network.http_proxy import is_loopback

SYSTEM_DIRECTORIES = (Path("/etc/docker/certs.d"), Path("/etc/containers/certs.d"), Path("/etc/containerd/certs.d"))
_CAPABILITIES = {"pull", "resolve", "push"}


@dataclass(frozen=True)
class Host:
    """One host of a ``hosts.toml``: a mirror, or the registry itself."""

    api: str
    """The host's API URL, without a trailing slash. If empty, the URL is derived from the registry's name."""
    trust: Trust = field(default_factory=Trust)
    headers: dict[str, str] = field(default_factory=dict, hash=False)
    capabilities: frozenset[str] = frozenset(_CAPABILITIES)


@dataclass(frozen=True)
class Directory:
    """The settings found for one registry."""

    own: Host = Host("")
    mirrors: tuple[Host, ...] = ()


def user_directories() -> list[Path]:
    """Return the ``certs.d`` directories of rootless Docker and Podman."""
    config = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))  # noqa: PTH111 - Path may raise
    return [config / tool / "certs.d" for tool in ("docker", "containers")]


def read_directories(directories: Sequence[Path], registry: str) -> Directory:
    """Read all settings of ``host[:port]``: the certificates of all directories, and the first ``hosts.toml``.

    Raises RegistriesFileError, which names the file and the key.
    """
    settings = Directory()
    trust = Trust()
    for directory in directories:
        path = next((path for name in _names(registry) if _is_directory(path := directory / name)), None)
        if path is None:
            continue
        if settings == Directory() and (path / "hosts.toml").exists():
            settings = _read_hosts(path / "hosts.toml")
        else:
            trust += _certificates(path)
    registry_host = Host(settings.own.api, settings.own.trust + trust, settings.own.headers, settings.own.capabilities)
    return Directory(registry_host, settings.mirrors)


def _is_directory(path: Path) -> bool:
    return os.path.isdir(path)  # noqa: PTH112 - Path raises in a home that this user may not enter


def _names(registry: str) -> list[str]:
    """The possible names of a registry's directory."""
    host, colon, port = registry.rpartition(":")
    default = [] if is_loopback(registry) else ["_default"]  # other hosts do not mirror a registry on this host
    return [*([f"{host}_{port}_"] if colon else []), registry, *default]


def _certificates(directory: Path) -> Trust:
    """Read a directory in docker's layout. Raises RegistriesFileError for a certificate without its key."""
    try:
        names = sorted(directory.iterdir())
    except OSError as err:
        raise RegistriesFileError(f"cannot read {directory}: {err.strerror}") from err
    clients = []
    for certificate in (name for name in names if name.suffix == ".cert"):
        key = certificate.with_suffix(".key")
        if key not in names:
            raise RegistriesFileError(f"{certificate} has no key: {key.name} is missing from the same directory")
        clients.append((certificate, key))
    return Trust(tuple(name for name in names if name.suffix == ".crt"), tuple(clients))


def _read_hosts(file: Path) -> Directory:
    try:
        body = load_toml(file.read_bytes())
    except (OSError, ValueError) as err:
        raise RegistriesFileError(f"cannot read {file}: {reason(err)}") from err
    hosts = body.get("host", {})
    if not isinstance(hosts, dict) or not all(isinstance(table, dict) for table in hosts.values()):
        raise RegistriesFileError(f'{file}: write each host as [host."https://..."]')
    server = str(body.get("server") or "")
    return Directory(_host(file, server, body), tuple(_host(file, url, table) for url, table in hosts.items()))


def _host(file: Path, url: str, table: dict[str, Any]) -> Host:
    capabilities = frozenset(str(name).lower() for name in _as_list(table.get("capabilities", [])))
    if unknown := capabilities - _CAPABILITIES:
        raise RegistriesFileError(f"{file}: unknown capability {min(unknown)}: use pull, resolve or push")
    headers = table.get("header", {})
    if not isinstance(headers, dict):
        raise RegistriesFileError(f"{file}: header must be a table of names and values")
    return Host(
        _api(url, bool(table.get("override_path"))),
        Trust(
            tuple(file.parent / str(path) for path in _as_list(table.get("ca", []))),
            tuple(_pair(file, client) for client in _as_list(table.get("client", []))),
            bool(table.get("skip_verify")),
        ),
        {str(name): ", ".join(map(str, _as_list(value))) for name, value in headers.items()},
        capabilities or frozenset(_CAPABILITIES),
    )


def _api(url: str, override_path: bool) -> str:
    """The URL of the API. Append ``/v2`` unless the URL ends with it or ``override_path`` is set."""
    if not url:
        return ""
    url = (url if "://" in url else f"https://{url}").rstrip("/")
    if urlsplit(url).netloc == "docker.io":  # users write this host, but the registry is served at another
        url = url.replace("//docker.io", "//registry-1.docker.io", 1)
    return url if override_path or url.endswith("/v2") else f"{url}/v2"


def _pair(file: Path, value: object) -> tuple[Path, Path | None]:
    names = [str(name) for name in _as_list(value) if name]
    if not 1 <= len(names) <= 2:
        raise RegistriesFileError(f"{file}: client must be a file, or pairs of a certificate and its key")
    return file.parent / names[0], file.parent / names[1] if len(names) > 1 else None


def _as_list(value: object) -> list[Any]:
    return value if isinstance(value, list) else [value]
