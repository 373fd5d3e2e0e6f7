"""Fast path for reading the config that ``ctl up`` wrote, without importing the kubeconfig library."""

import os
lazy from _json import make_scanner
lazy from binascii import a2b_base64

from knarr.ctl.client.global_flags import DEFAULT_CONTEXT
from knarr.ctl.lib.defaults import may_have_moved
from knarr.storage.user_files import read_file
lazy from knarr.ctl.client.revival import revive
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
    """
    if context.server or context.proxy_url or context.act_as or context.act_as_groups:
        return None
    if context.program.follows_kubeconfig:
        try:
            return _access_like_kubectl(context)
        except _UNUSUAL:
            return None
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


def _access_like_kubectl(context: Context) -> Access | None:
    """Return the settings of a context that knarr has added to kubectl's file, and revive its cluster if necessary."""
    path = vars(context).get("config") or os.environ.get("KUBECONFIG") or f"{os.environ['HOME']}/.kube/config"
    if not os.path.isfile(path):  # noqa: PTH113 - the full path could not read a pipe again
        return None
    text = read_file(path).decode().strip()
    config = _parse(text) if text.startswith("{") else parse_block_yaml(text)
    current = _entry(config, "contexts", "context", context.context_name or config["current-context"])
    cluster = _entry(config, "clusters", "cluster", current["cluster"])
    user = _entry(config, "users", "user", current["user"])
    mark = _entry(cluster, "extensions", "extension", "knarr")
    directory = mark["state-dir"]
    files = []
    for entry, key, name in (
        (user, "client-certificate", "admin.crt"),
        (user, "client-key", "admin.key"),
        (cluster, "certificate-authority", "ca.crt"),
    ):
        files.append(f"{directory}/pki/{name}")
        if entry.pop(key, "") != files[-1] and a2b_base64(entry.pop(f"{key}-data")) != read_file(files[-1]):
            return None
    if {*cluster, *user} != {"server", "extensions"} or not is_served_at(directory, cluster["server"]):
        return None
    revive(directory)
    return Access(mark["grpc"], files[0], files[1], files[2], current.get("namespace") or "default")


def is_served_at(state_dir: str, url: object) -> bool:
    """Return whether ``url`` is the address of the cluster's HTTP API. A user may have edited the kubeconfig."""
    try:
        own = _entry(_parse(read_file(f"{state_dir}/kubeconfig").decode().strip()), "clusters", "cluster", "knarr")
        return bool(own["server"] == url)
    except _UNUSUAL:
        return False


def parse_block_yaml(text: str) -> dict[str, Any]:
    """Parse the plain YAML in which kubectl and knarr write a kubeconfig. Raises ValueError for any other YAML."""
    document: dict[str, Any] = {}
    mappings = {0: document}
    last = document, ""
    for line in text.split("\n"):
        body = line.lstrip(" ").removeprefix("- ")
        column = len(line) - len(body)
        key, _, value = f"{body} ".partition(": ")
        value = value.strip()
        is_plain = value[:1] not in (*"'\"|>&*!%@`[{",) or value in ("{}", '""', "''")
        if not is_plain or not key.replace("-", "").isalpha() or "#" in value or value in ("null", "~"):
            raise ValueError(line)
        if column not in mappings and last[0].get(last[1]) != "":
            raise ValueError(line)
        if line[:column].endswith("- "):
            owner = mappings[column - 2]
            name = next(reversed(owner))
            mappings[column] = {}
            owner[name] = [*owner[name], mappings[column]]
        elif column not in mappings:
            mappings[column] = last[0][last[1]] = {}
        mappings = {at: mapping for at, mapping in mappings.items() if at <= column}
        if key in mappings[column]:
            raise ValueError(line)
        mappings[column][key] = value.strip("'\"")
        last = mappings[column], key
    return document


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
