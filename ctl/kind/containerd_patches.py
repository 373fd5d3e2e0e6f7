"""Translates the registry settings of containerd's configuration into a ``registries.toml``.

This module is pure (it does no I/O).
"""

import base64
import json
import tomllib
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlsplit

from knarr.containers.kind.boundary import describe_runtime_setting, is_harmless, setting_paths
from knarr.containers.node_files import REGISTRY_HOSTS
from knarr.ctl.lib.errors import CtlError

PLUGINS = ("io.containerd.grpc.v1.cri", "io.containerd.cri.v1.images")
HOST_ALIASES = ("host.docker.internal", "host.containers.internal")
TLS_FILES = {"ca_file": "ca", "cert_file": "cert", "key_file": "key"}


class Registries:
    """Builds knarr's ``registries.toml`` from containerd settings, and collects warnings for ignored settings.

    ``host_path`` converts a node path to a host path. ``tables`` is the file's existing content.
    """

    def __init__(self, host_path: Callable[[str], str], tables: Mapping[str, dict[str, Any]] | None = None) -> None:
        self._host_path = host_path
        self._tables = dict(tables or {})
        self.warnings: list[str] = []
        self.breaking: list[str] = []
        """The subset of warnings that will probably break a script written for kind."""

    def read(self, key: str, text: str) -> None:
        """Add the settings from a containerd config or patch. ``key`` identifies it in messages. Raises CtlError."""
        try:
            body = tomllib.loads(text)
            body.pop("version", None)
            for plugin in PLUGINS:
                self._take(body.get("plugins", {}).get(plugin, {}).get("registry", {}))
        except ValueError as err:
            raise CtlError(f"{key} is not valid: {err}") from err
        except (AttributeError, TypeError) as err:
            raise CtlError(f"{key} is not valid: a setting of a registry has the wrong type") from err
        for setting in setting_paths(body):
            warning = describe_runtime_setting(key, setting)
            self.warnings.append(warning)
            if not is_harmless(setting):
                self.breaking.append(warning)

    def render(self) -> str:
        """Return the content of ``registries.toml``, which is empty if there are no settings."""
        lines = []
        for registry, table in self._tables.items():
            if table:
                lines.append(f"[{_toml(registry)}]\n")
                lines += [f"{name} = {_toml(value)}\n" for name, value in table.items()]
        return "".join(lines)

    def _take(self, registry: dict[str, Any]) -> None:
        if registry.get("config_path", "").rstrip("/") in ("", str(REGISTRY_HOSTS)):
            registry.pop("config_path", None)
        for name, mirror in registry.get("mirrors", {}).items():
            if name == "*":
                continue
            endpoints = mirror.pop("endpoint", [])
            if not isinstance(endpoints, list):
                raise ValueError(f"the endpoint of {name} must be a list")
            if endpoints:
                self._tables.setdefault(name, {})["mirrors"] = [_mirror_url(endpoint) for endpoint in endpoints]
        for name, config in registry.get("configs", {}).items():
            settings = self._take_tls(config.get("tls", {})) | _take_login(config.get("auth", {}))
            for host in dict.fromkeys((name, _from_host(name))):
                self._tables.setdefault(host, {}).update(settings)

    def _take_tls(self, tls: dict[str, Any]) -> dict[str, Any]:
        settings: dict[str, Any] = {own: self._host_path(tls.pop(key)) for key, own in TLS_FILES.items() if key in tls}
        if tls.pop("insecure_skip_verify", False):
            settings["insecure"] = True
        return settings


def _mirror_url(endpoint: str) -> str:
    url = urlsplit(endpoint if "://" in endpoint else f"https://{endpoint}")
    return url._replace(netloc=_from_host(url.netloc)).geturl()


def _from_host(address: str) -> str:
    """Replace names such as ``host.docker.internal`` with 127.0.0.1, because images are pulled from the host."""
    name, colon, port = address.partition(":")
    return f"127.0.0.1{colon}{port}" if name in HOST_ALIASES else address


def _take_login(auth: dict[str, Any]) -> dict[str, Any]:
    login: dict[str, Any] = {name: auth.pop(name) for name in ("username", "password") if name in auth}
    if encoded := auth.pop("auth", ""):
        login["username"], _, login["password"] = base64.b64decode(encoded).decode().partition(":")
    return login


def _toml(value: object) -> str:
    """Format a string, boolean or list as TOML, which uses the same syntax as JSON for these types."""
    return json.dumps(value, ensure_ascii=False)
