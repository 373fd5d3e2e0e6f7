"""Fast path for reading the config that ``ctl up`` wrote, without importing the kubeconfig library."""

import os
lazy from _json import make_scanner

from knarr.ctl.client.global_flags import DEFAULT_CONTEXT
from knarr.ctl.lib.defaults import may_have_moved
from knarr.storage.user_files import read_file
lazy from knarr.ctl.lib.defaults import STATE_DIR as DEFAULT_STATE_DIR

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.ctl.client.context import Context

_UNUSUAL = (OSError, ValueError, LookupError, TypeError, AttributeError, StopIteration, RecursionError)
"""The exceptions that indicate a missing or unusual config file, which the fast path leaves to the full parser."""


class Access:
    """Server, credentials (PEM files) and namespace of the current context."""

    def __init__(self, server: str, cert: str, key: str, ca: str, namespace: str) -> None:
        self.server = server
        self.cert = cert
        self.key = key
        self.ca = ca
        self.namespace = namespace


def access_of(context: Context) -> Access | None:
    """Return the current context's connection settings, if the config is as ``ctl up`` wrote it.

    Return None if a flag or variable selects another cluster or user, or if the config has additional settings.
    kubectl's files are read in the usual way.
    """
    if context.server or context.proxy_url or context.act_as or context.act_as_groups:
        return None
    if context.program.follows_kubeconfig:
        target = context.target()
        if target.tls is None or any(target.act_as) or "," in target.server:
            return None
        return Access(target.server, str(target.tls.cert), str(target.tls.key), str(target.tls.ca), target.namespace)
    if context.context_name:
        return None
    flags = vars(context)  # the raw strings: converting them to Paths would import pathlib
    path = flags.get("config")
    state_dir = flags.get("state_dir")
    if state_dir == "":
        return None
    if context.heeds_kubeconfig_variable() and not _has_default_kubeconfig(
        f"{state_dir or DEFAULT_STATE_DIR}/kubeconfig"
    ):
        return None
    path = path or f"{state_dir or DEFAULT_STATE_DIR}/config"
    if not os.path.isfile(path):  # noqa: PTH113 - the full path could not read a pipe again
        return None
    try:
        access = _read(_parse(read_file(path).decode().strip()))
    except _UNUSUAL:  # ``target()`` reports it
        return None
    return None if access and may_have_moved(os.fspath(path), access.ca) else access


def _has_default_kubeconfig(path: str) -> bool:
    """Return whether $KUBECONFIG equals ``path`` and its current context is still as ``ctl up`` wrote it."""
    if os.environ.get("KUBECONFIG") != path:
        return False
    try:
        config = _parse(read_file(path).decode().strip())
        return bool(_entry(config, "contexts", "context", config["current-context"]) == DEFAULT_CONTEXT)
    except _UNUSUAL:
        return False


def has_more_servers(context: Context) -> bool:
    """Return whether the state directory lists the API servers of a multi-host cluster."""
    try:
        with open(f"{vars(context).get('state_dir') or DEFAULT_STATE_DIR}/apiservers") as file:  # noqa: PTH123
            return bool(file.read().strip())
    except OSError:
        return False


def _read(config: dict[str, Any]) -> Access | None:
    """Return the current context's connection settings, or None if they are unusual. Raises LookupError."""
    current = _entry(config, "contexts", "context", config["current-context"])
    cluster = _entry(config, "clusters", "cluster", current["cluster"])
    user = _entry(config, "users", "user", current["user"])
    if {*cluster} != {"server", "certificate-authority"} or {*user} != {"client-certificate", "client-key"}:
        return None
    files = user["client-certificate"], user["client-key"], cluster["certificate-authority"]
    if "," in cluster["server"] or "://" in cluster["server"] or not all(file.startswith("/") for file in files):
        return None
    return Access(cluster["server"], *files, current.get("namespace") or "default")


def _entry(config: dict[str, Any], section: str, member: str, name: str) -> Any:
    for entry in config[section]:
        if entry["name"] == name:
            return entry[member]
    raise LookupError(name)


class _ScannerOptions:
    """The default decoder settings that Python's C JSON scanner expects."""

    strict = True
    array_hook = None
    object_hook = None
    object_pairs_hook = None
    parse_float = float
    parse_int = int
    parse_constant = float


def _parse(text: str) -> Any:
    """Parse JSON with the C scanner, because importing ``json`` takes longer than all other modules here.

    Raises ValueError or StopIteration for anything else, such as YAML.
    """
    scan: Any = make_scanner(_ScannerOptions())  # type: ignore[arg-type]
    try:
        value, end = scan(text, 0)
    except SystemError as err:  # without the json module, the scanner cannot find its exception class
        raise ValueError("not valid JSON") from err
    if end != len(text):
        raise ValueError("text follows the JSON document")
    return value
