"""The settings of docker's ``config.json`` besides logins, for pulls, builds, containers and Compose.

Source: docker's reference, "docker" (configuration files) and "Use a proxy server with the Docker CLI".
"""

import os

from knarr.ctl.client.images.credentials import (
    PROXY_KEYS,
    docker_config_file,
    read_config,
    read_config_or_warn,
    warn_once,
)
from knarr.ctl.lib.errors import CtlError
lazy from knarr.formats.go_json import normalize

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

PLATFORM = "DOCKER_DEFAULT_PLATFORM"
"""The environment variable that sets the default for ``--platform``."""


def preference(key: str) -> str:
    """Return a setting such as ``psFormat`` from Docker's config.json, or an empty string if it is not set."""
    path = docker_config_file()
    if not (config := read_config_or_warn(path)):
        return ""
    value = normalize(config, {key: str}).get(key) or ""
    if not isinstance(value, str):
        warn_once(f"{path}: {key} must be a string")
        return ""
    return value


def with_prune_filters(filters: Sequence[str]) -> tuple[str, ...]:
    """Add the ``pruneFilters`` from Docker's config.json to ``filters``, skipping label filters that conflict.

    Raises CtlError if the file is unreadable, because its filters might protect data from being pruned.
    """
    path = docker_config_file()
    try:
        defaults = read_config(path).get("pruneFilters") or []
    except CtlError as err:
        raise CtlError(f"{err}; its pruneFilters may protect data, so repair or remove the file first") from err
    if not isinstance(defaults, list) or not all(isinstance(text, str) and "=" in text for text in defaults):
        raise CtlError(f'{path}: pruneFilters must be a list of KEY=VALUE, such as ["label!=keep"]')
    opposites = {"label": "label!", "label!": "label"}
    pairs = (text.split("=", 1) for text in defaults)
    return (*filters, *(f"{key}={value}" for key, value in pairs if f"{opposites.get(key)}={value}" not in filters))


def default_proxies() -> dict[str, str]:
    """Return the proxy variables, such as ``HTTP_PROXY``, that Docker's config.json sets for the current daemon."""
    path = docker_config_file()
    try:
        by_host = read_config_or_warn(path).get("proxies") or {}
        proxies = by_host.get(os.environ.get("DOCKER_HOST", ""), by_host.get("default")) or {}
        return {key.replace("Proxy", "_PROXY").upper(): str(proxies[key]) for key in PROXY_KEYS if proxies.get(key)}
    except AttributeError:
        warn_once(f'{path}: proxies must have the form {{"default": {{"httpProxy": URL}}}}')
        return {}


def with_proxies(variables: Sequence[str] | None) -> list[str]:
    """Add the configured proxy variables, in upper and lower case, to a container's environment unless already set."""
    names = {variable.partition("=")[0] for variable in variables or ()}
    spellings = ((name, value) for upper, value in default_proxies().items() for name in (upper, upper.lower()))
    return [*(variables or ()), *(f"{name}={value}" for name, value in spellings if name not in names)]
