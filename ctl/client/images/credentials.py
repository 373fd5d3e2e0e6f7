"""Reads the registry logins of docker and podman: files, keys and credential helpers.

Source: docker's reference, "docker login" (``auths``, ``credHelpers``, ``credsStore``) and docker-credential-helpers;
containers-auth.json(5) for podman's files, in which a login may be for a part of a registry.
"""

import os
from types import SimpleNamespace
lazy import subprocess

from knarr.containers.image_names import (
    DOCKER_HUB,
    HUB_LOGIN_KEY,
    HUB_SESSION_KEYS,
    decode_auth,
    login_host,
    repository_of,
)
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.storage.user_files import read_repeatably
lazy from knarr.formats.go_json import Map, loads
lazy from knarr.formats.redaction import redact
lazy from knarr.formats.text import decode_verbatim

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any

# ruff: noqa: PTH110, PTH111, PTH118
# Importing pathlib takes longer than finding a login.

PROXY_KEYS = ("httpProxy", "httpsProxy", "ftpProxy", "noProxy", "allProxy")
_TOKEN_USER = "<token>"
_NO_LOGIN = "credentials not found in native keychain"
_warned: set[str] = set()


class Login(SimpleNamespace):
    """A login for one registry."""

    def __init__(
        self, username: str = "", password: str = "", identity_token: str = "", registry_token: str = ""
    ) -> None:
        super().__init__(
            username=username, password=password, identity_token=identity_token, registry_token=registry_token
        )


def find_login(name: str) -> Login | None:
    """Return the credentials that Docker or Podman would use for the image ``name``, or None.

    Corrupt files and entries cause a warning. Raises CtlError if the registry's credential helper cannot be run.
    """
    repository = repository_of(name)
    for path, config in _configs():
        login = _find(path, config, repository)
        if login is not None:
            return login
    return _sudo_user_login(repository)


def has_helpers() -> bool:
    """Return whether any Docker or Podman config file specifies a credential helper."""
    return any(config.get("credsStore") or config.get("credHelpers") for _, config in _configs())


def all_logins(images: Iterable[str] | None = None) -> dict[str, Login]:
    """Return all stored credentials, keyed by registry (``docker.io``) or repository prefix (``quay.io/team``).

    If ``images`` is given, credential helpers are only queried for those images.
    """
    logins: dict[str, Login] = {}
    for repository in dict.fromkeys(map(repository_of, images or ())):
        try:
            if login := find_login(repository):
                logins[repository] = login
        except CtlError as err:
            warn_once(str(err))
    for path, config in _configs():
        config = config if images is None else {"auths": _table(config, "auths")}
        for key in {*_table(config, "auths"), *_table(config, "credHelpers")}:
            scope = registry_scope(key)
            try:
                login = None if scope in logins else _find(path, config, scope)
            except CtlError as err:
                warn_once(str(err))
                continue
            if login:
                logins[scope] = login
    for scope, login in [*logins.items()]:  # docker also uses a login for one part of a registry for the other parts
        logins.setdefault(scope.partition("/")[0], login)
    return logins


def _configs() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and content of each credentials source, in order of precedence."""
    if text := os.environ.get("DOCKER_AUTH_CONFIG", "").strip():
        try:
            yield "DOCKER_AUTH_CONFIG", {"auths": _table(_parse_config("DOCKER_AUTH_CONFIG", text), "auths")}
        except CtlError as err:
            warn_once(f"{err}; its logins are ignored")
    if (named := os.environ.get("REGISTRY_AUTH_FILE")) and not os.path.exists(named):
        warn_once(f"$REGISTRY_AUTH_FILE names {named}, which does not exist; using the logins of docker and podman")
    for path in login_files():
        yield path, read_config_or_warn(path)


def docker_config_file() -> str:
    """The path of docker's ``config.json``."""
    return os.path.join(os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker"), "config.json")


def login_files() -> list[str]:
    """Return the paths of the credentials files in order of precedence. New logins are stored in the first file."""
    environment = os.environ
    docker = docker_config_file()
    runtime = environment.get("XDG_RUNTIME_DIR")
    config = environment.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    podman = [f"{runtime}/containers" if runtime else f"/run/containers/{os.getuid()}", f"{config}/containers"]
    explicit = environment.get("REGISTRY_AUTH_FILE")
    return [*([explicit] if explicit else []), docker, *(f"{directory}/auth.json" for directory in podman)]


def _sudo_user_login(repository: str) -> Login | None:
    """Return the credentials of the user who ran ctl with sudo. That user's credential helpers are never run."""
    user = os.environ.get("SUDO_USER", "")
    home = os.path.expanduser(f"~{user}") if user and os.getuid() == 0 and "/" not in user else ""
    path = f"{home}/.docker/config.json"
    if not home.startswith("/") or path in login_files():
        return None
    return _find(path, {"auths": _table(read_config_or_warn(path), "auths")}, repository)


def read_config(path: str) -> dict[str, Any]:
    """Read a Docker or Podman config file, or return an empty dict if it is missing. Raises CtlError."""
    try:
        text = read_repeatably(path)
    except FileNotFoundError, NotADirectoryError:
        return {}
    except OSError as err:
        raise CtlError(f"cannot read {path}: {err.strerror}") from err
    return _parse_config(path, text) if text.strip() else {}


def read_config_or_warn(path: str) -> dict[str, Any]:
    """Read a Docker or Podman config file. If it is unreadable, warn and return an empty dict, as Docker does."""
    try:
        return read_config(path)
    except CtlError as err:
        warn_once(f"{err}; its logins and settings are ignored")
        return {}


def _parse_config(path: str, text: bytes | str) -> dict[str, Any]:
    login = dict.fromkeys(("auth", "username", "password", "identitytoken", "registrytoken"), str)
    schema = {
        "auths": Map(login),
        "credsStore": str,
        "credHelpers": Map(str),
        "proxies": Map(dict.fromkeys(PROXY_KEYS, str)),
        "pruneFilters": [str],
        "HttpHeaders": Map(str),
    }
    try:  # editors on Windows may add a byte order mark or use UTF-16
        config = loads(text if isinstance(text, str) else decode_verbatim(text, "surrogateescape"), schema)
    except ValueError as err:
        raise CtlError(f"cannot read {path}: {err}") from err
    if not isinstance(config, dict):
        raise CtlError(f"cannot read {path}: it is not a JSON object")
    return config


def _table(config: dict[str, Any], name: str) -> dict[str, Any]:
    value = config.get(name)
    return value if isinstance(value, dict) else {}


def registry_scope(key: str) -> str:
    """Normalize a key of ``auths`` to ``host`` or ``host/path``. Legacy keys are URLs, which cover the whole host."""
    rest = key.strip().removeprefix("https://").removeprefix("http://")
    host, _, path = rest.partition("/")
    host = host.lower()
    path = path.strip("/")
    is_whole_host = rest != key.strip() or path in ("", "v1", "v2")
    return login_host(host) + ("" if is_whole_host else f"/{path}")


def _entries(table: dict[str, Any], repository: str) -> Iterator[str]:
    """Yield the keys that match a repository, most specific first, followed by other keys for the same host."""
    host = repository.partition("/")[0]
    scopes = {key: registry_scope(key) for key in table if key not in HUB_SESSION_KEYS}
    for key in sorted(scopes, key=lambda key: -len(scopes[key])):
        if f"{repository}/".startswith(f"{scopes[key]}/"):
            yield key
    for key, scope in scopes.items():
        if scope.partition("/")[0] == host and not f"{repository}/".startswith(f"{scope}/"):
            yield key


def _find(path: str, config: dict[str, Any], repository: str) -> Login | None:
    """Find credentials in one config. Raises CtlError if its helper cannot run and there are no inline credentials."""
    failure = None
    try:
        login = _find_with_helper(config, repository)
    except CtlError as err:
        login = None
        failure = err
    auths = _table(config, "auths")
    if login is None:
        for key in _entries(auths, repository):
            login = _read(path, key, auths[key] if isinstance(auths[key], dict) else {})
            if login is not None:
                break
    if login is None and failure is not None:
        raise failure
    return login


def _find_with_helper(config: dict[str, Any], repository: str) -> Login | None:
    helper, key = helper_for(config, repository)
    if not helper:
        return None
    login = query_helper(helper, key)
    return query_helper(helper, DOCKER_HUB) if login is None and key == HUB_LOGIN_KEY else login


def helper_for(config: dict[str, Any], repository: str) -> tuple[str, str]:
    """Return the name of a repository's credential helper (or ""), and the registry address to pass to the helper."""
    helpers = _table(config, "credHelpers")
    host = repository.partition("/")[0]
    for key in _entries(helpers, repository):
        return str(helpers[key]), HUB_LOGIN_KEY if host == DOCKER_HUB else registry_scope(key)
    return str(config.get("credsStore") or ""), HUB_LOGIN_KEY if host == DOCKER_HUB else host


def _read(path: str, key: str, entry: dict[str, Any]) -> Login | None:
    token = str(entry.get("identitytoken") or "")
    bearer = str(entry.get("registrytoken") or "")
    try:
        username, password = decode_auth(str(entry.get("auth") or ""), strict=True)
    except ValueError:
        warn_once(f"{path}: the auth of {key} is not base64 of user:password; log in again to replace it")
        return None
    if not username:
        username = str(entry.get("username") or "")
        password = password or str(entry.get("password") or "")
    return Login(username, password.rstrip("\0"), token, bearer) if username or token or bearer else None


def query_helper(helper: str, registry: str) -> Login | None:
    """Return a registry's credentials from a credential helper, or None if it has none. Raises CtlError."""
    code, output = run_helper(helper, "get", registry)
    if code:
        words = output.decode(errors="replace").strip()
        if words and _NO_LOGIN not in words:  # as in docker, public images still work
            reason = "" if words.startswith("{") else f": {words[-1000:]}"  # JSON may have a credential
            warn_once(f"docker-credential-{helper} failed for {registry}{reason}")
        return None
    try:
        login = loads(output, {"Username": str, "Secret": str})
        username = str(login["Username"])
        secret = str(login["Secret"])
    except (ValueError, KeyError, TypeError) as err:
        raise CtlError(f"docker-credential-{helper} returned no login for {registry}") from err
    if not username and not secret:
        return None
    return Login(identity_token=secret) if username == _TOKEN_USER else Login(username, secret)


def warn_once(text: str) -> None:
    """Print a warning, unless this process has already printed the same text."""
    if text not in _warned:
        _warned.add(text)
        cli.echo(f"warning: {redact(text)}", err=True)


def run_helper(helper: str, verb: str, text: str) -> tuple[int, bytes]:
    """Run a credential helper, and return its exit code and output. Raises CtlError if it cannot be run."""
    program = f"docker-credential-{helper}"
    if "/" in helper:
        raise CtlError(f"config.json names the helper {program}, which is not a valid program name")
    try:
        result = subprocess.run([program, verb], input=text.encode(), capture_output=True, check=False)
    except OSError as err:
        raise CtlError(f"docker's config.json names the helper {program}, which cannot be run: {err.strerror}") from err
    return result.returncode, result.stdout or (result.stderr if result.returncode else b"")
