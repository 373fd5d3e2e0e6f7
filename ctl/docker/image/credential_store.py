"""Stores and removes registry credentials in Docker's config file or in ``$REGISTRY_AUTH_FILE``."""

import json
from typing import Any

from knarr.containers.image_names import DOCKER_HUB, HUB_LOGIN_KEY, encode_auth
from knarr.ctl.client.images.credentials import (
    Login,
    helper_for,
    login_files,
    read_config,
    read_config_or_warn,
    registry_scope,
    run_helper,
)
from knarr.ctl.client.images.docker_contexts import change_config
from knarr.ctl.lib.errors import CtlError


def store_login(scope: str, login: Login) -> str:
    """Store credentials for a registry or repository prefix. Raises CtlError.

    Return the path of the file that now holds the unencrypted password, or "" if a credential helper stores it.
    """
    path = login_files()[0]
    key = _key(scope)
    helper, name = helper_for(read_config(path), scope)
    entry: dict[str, str] = {}
    if helper:
        secret = {"ServerURL": name, "Username": login.username, "Secret": login.password}
        code, output = run_helper(helper, "store", json.dumps(secret))
        if code:
            raise CtlError(
                f"docker-credential-{helper} failed to store the login: {output.decode(errors='replace').strip()}"
            )
    else:
        entry["auth"] = encode_auth(login.username, login.password)

    def add(config: dict[str, Any]) -> None:
        auths = config["auths"] = dict(config.get("auths") or {})
        for old in [old for old in auths if registry_scope(old) == scope]:
            del auths[old]
        auths[key] = entry

    change_config(path, add)
    return "" if helper else path


def remove_login(scope: str) -> tuple[bool, list[str]]:
    """Remove the stored credentials for a registry. Raises CtlError.

    Return whether any were removed, and the other auth files that still contain credentials for the registry.
    """
    path, *others = login_files()
    config = read_config(path)
    keys = [key for key in config.get("auths") or {} if registry_scope(key) == scope]
    helper, name = helper_for(config, scope)
    erased = bool(helper) and run_helper(helper, "get", name)[0] == 0
    if erased and run_helper(helper, "erase", name)[0]:
        raise CtlError(f"docker-credential-{helper} failed to erase the login, so you are still logged in to {scope}")
    if keys:
        change_config(path, lambda config: [config["auths"].pop(key, None) for key in keys])
    remaining = [
        other
        for other in others
        if any(registry_scope(key) == scope for key in read_config_or_warn(other).get("auths") or {})
    ]
    return bool(keys) or erased, remaining


def _key(scope: str) -> str:
    """Return a registry's key in the ``auths`` section. Docker Hub uses a special key."""
    return HUB_LOGIN_KEY if scope == DOCKER_HUB else scope
