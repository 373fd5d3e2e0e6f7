"""How most commands reach their cluster: by the config that ``ctl up`` wrote, without loading a library for configs."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ctl.connecting.context import Context


class Access:
    """Server, credentials (PEM files) and namespace of the current context."""

    def __init__(self, server: str, cert: str, key: str, ca: str, namespace: str) -> None:
        self.server, self.cert, self.key, self.ca, self.namespace = server, cert, key, ca, namespace


def access_of(context: Context) -> Access | None:
    """The access that ``context.target()`` would return, if the config is one of ``ctl up`` and nothing else decides.

    None if a flag or variable names another cluster or user, or if the config has more than ``ctl up`` writes.
    """
    if context.context_name or context.server or context.act_as or context.act_as_groups:
        return None
    flags = vars(context)  # as given: as Paths, they would load pathlib
    path, state_dir = flags.get("config"), flags.get("state_dir")
    if path is None and state_dir is None and os.environ.get("KUBECONFIG"):
        return None
    from ctl.connecting.context import DEFAULT_STATE_DIR

    try:
        with open(path or f"{state_dir or DEFAULT_STATE_DIR}/config", encoding="utf-8") as file:  # noqa: PTH123
            return _read(_parse(file.read()))
    except (OSError, ValueError, LookupError, TypeError, AttributeError, StopIteration):  # ``context.target()`` tells
        return None


def has_more_servers(context: Context) -> bool:
    """Whether ``context.servers()`` may name any. It loads nothing."""
    from ctl.connecting.context import DEFAULT_STATE_DIR

    try:
        with open(f"{vars(context).get('state_dir') or DEFAULT_STATE_DIR}/apiservers") as file:  # noqa: PTH123
            return bool(file.read().strip())
    except OSError:
        return False


def _read(config: Any) -> Access | None:
    """The current context. Raises LookupError for an entry that is missing."""
    chosen = _entry(config, "contexts", "context", config["current-context"])
    cluster = _entry(config, "clusters", "cluster", chosen["cluster"])
    user = _entry(config, "users", "user", chosen["user"])
    if {*cluster} != {"server", "certificate-authority"} or {*user} != {"client-certificate", "client-key"}:
        return None
    files = user["client-certificate"], user["client-key"], cluster["certificate-authority"]
    if "," in cluster["server"] or "://" in cluster["server"] or not all(each.startswith("/") for each in files):
        return None
    return Access(cluster["server"], *files, chosen.get("namespace") or "default")


def _entry(config: Any, section: str, member: str, name: str) -> Any:
    for each in config[section]:
        if each["name"] == name:
            return each[member]
    raise LookupError(name)


class _Plain:
    """The settings for Python's JSON scanner: no conversions."""

    strict, object_hook, object_pairs_hook = True, None, None
    parse_float, parse_int, parse_constant = float, int, float


def _parse(text: str) -> Any:
    """Parse JSON with the scanner of the module ``json``, which itself loads longer than all other modules here.

    Raises ValueError or StopIteration for anything else, such as YAML.
    """
    from _json import make_scanner

    scan: Any = make_scanner(_Plain())  # type: ignore[arg-type]
    try:
        return scan(text, text.index("{"))[0]
    except SystemError as err:  # without the module, the scanner does not find the class of its errors
        raise ValueError("this is no JSON") from err
