"""Finds the credentials for an image in pull secrets.

Source: Kubernetes' documentation, "Images", "Interpretation of config.json": a host may have ``*`` in each of its
parts, a path is a prefix, ``/v1/`` and ``/v2/`` do not count as a path. All matches are tried, the most specific first.

This module is pure (it does no I/O).
"""

import logging
from collections.abc import Iterable, Mapping
from typing import Any

from knarr.containers.image_names import decode_auth, login_host, repository_of
from knarr.formats import go_json, wildcards
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

_LOGINS = go_json.Map(dict.fromkeys(("username", "password", "auth", "identitytoken", "registrytoken"), str))


def credentials(image: str, secrets: Iterable[core.Secret]) -> list[cri.AuthConfig]:
    """Return the credentials in the pull secrets that match ``image``, with the most specific first."""
    repository = repository_of(image)
    matching = [
        (scope_of(server), auth)
        for secret in secrets
        for server, auth in _entries(secret).items()
        if matches(scope_of(server), repository) or _is_named(scope_of(server), image)
    ]
    matching.sort(key=lambda row: row[0], reverse=True)  # "quay.io/team" before "quay.io", and that before "*.io"
    distinct = {auth.SerializeToString(deterministic=True): auth for _, auth in matching}
    return [*distinct.values()]


def scope_of(server: str) -> str:
    """Normalize the server name in a pull secret to ``host[:port][/path]``."""
    host, slash, path = server.strip().removeprefix("https://").removeprefix("http://").partition("/")
    if path.startswith(("v1/", "v2/")) or path in ("v1", "v2"):
        path = path[3:]
    host = login_host(host.lower())
    return host + slash + path if path else host


def matches(scope: str, repository: str) -> bool:
    """Return whether a pull secret's ``host[:port][/path]`` pattern matches an image repository."""
    scope_host, _, scope_path = scope.partition("/")
    host, _, path = repository.lower().partition("/")
    pattern, _, scope_port = scope_host.partition(":")
    name, _, port = host.partition(":")
    patterns = pattern.split(".")
    names = name.split(".")
    return (
        scope_port == port
        and len(patterns) == len(names)
        and path.startswith(scope_path)
        and all(map(wildcards.matches, patterns, names, strict=False))
    )


def _is_named(scope: str, image: str) -> bool:
    """Return whether ``scope`` is a bare host name, such as "registry", and the image name starts with that host."""
    return not any(c in scope for c in ".:/*") and image.startswith(f"{scope}/")


def _entries(secret: core.Secret) -> Mapping[str, cri.AuthConfig]:
    """Return a pull secret's credentials by server. Malformed entries are logged and skipped."""
    try:
        if ".dockerconfigjson" in secret.data:
            entries = go_json.loads(secret.data[".dockerconfigjson"], {"auths": _LOGINS}).get("auths") or {}
        else:
            entries = go_json.loads(secret.data.get(".dockercfg", b"{}"), _LOGINS)
        entries = {server: entry for server, entry in entries.items() if isinstance(entry, dict)}
    except ValueError, AttributeError, TypeError:
        log.warning("cannot parse pull secret", extra={"secret": secret.metadata.name})
        return {}
    logins = {}
    for server, entry in entries.items():
        try:
            logins[server] = _auth(server, entry)
        except ValueError, TypeError, AttributeError:
            log.warning("cannot parse a login in pull secret", extra={"secret": secret.metadata.name, "server": server})
    return logins


def _auth(server: str, entry: Mapping[str, Any]) -> cri.AuthConfig:
    auth = cri.AuthConfig(server_address=server, username=entry.get("username", ""), password=entry.get("password", ""))
    if entry.get("auth"):
        auth.username, auth.password = decode_auth(entry["auth"])
    auth.identity_token = entry.get("identitytoken") or ""
    auth.registry_token = entry.get("registrytoken") or ""
    return auth
