"""Passes the variables for an HTTP proxy and its CA from the user's commands to a runtime that is already running.

A runtime takes each variable from the first of these places that has it:

1. The cluster's file ``FILE``, to which commands write their variables.
2. The environment with which the runtime has started.
3. The user's setting, in which ``ctl setup`` has saved its variables, if the proxy is shared with containers.

Both files hold ``name=value`` entries with lower-case names, separated by NUL bytes. Only their owner can read them,
because a proxy's URL may contain a password.
"""
# ruff: noqa: PTH100, PTH111, PTH116, PTH117, PTH123, PTH208 -- many commands load this module, and pathlib is slow

import os
lazy from pathlib import Path

lazy from knarr.storage.files import replace_file

FILE = "proxy-variables"
"""The name of the file in a cluster's directory for sockets."""
PROXIES = ("http_proxy", "https_proxy")
CA_PATHS = ("ssl_cert_file", "ssl_cert_dir", "requests_ca_bundle", "curl_ca_bundle", "node_extra_ca_certs")
NAMES = (*PROXIES, "no_proxy", *CA_PATHS)
SHARE = "share"
"""The entry of the user's setting that is "yes" if containers get the proxy, and "no" if the user has refused that."""
BACKGROUND_VARIABLE = "_KNARR_IN_BACKGROUND"
"""Set for the components and their jobs. Their variables are those of the cluster's start, and may be outdated."""
_FILE_VARIABLE = "_KNARR_PROXY_FILE"

_at_start: dict[str, str] | None = None


def _spellings(name: str) -> tuple[str, ...]:
    return (name.upper(),) if name in CA_PATHS else (name.upper(), name)  # the last one takes precedence


def own_variables() -> dict[str, str]:
    """Return this process's variables, with lower-case names and absolute paths."""
    found = {name: os.environ[key] for name in NAMES for key in _spellings(name) if key in os.environ}
    for name in found.keys() & CA_PATHS:
        found[name] = os.pathsep.join(os.path.abspath(path) for path in found[name].split(os.pathsep) if path)
    return found


def setting_path() -> str:
    """Return the path of the user's setting, which applies to all of the user's clusters. It may not exist."""
    base = os.environ.get("XDG_STATE_HOME", "")
    return f"{base if os.path.isabs(base) else os.path.expanduser('~/.local/state')}/knarr/share-proxy"


def read(path: str) -> dict[str, str]:
    """Return the entries of one of the two files, or none if it cannot be read."""
    try:
        with open(path, "rb") as file:
            entries = os.fsdecode(file.read()).split("\0")
    except OSError:
        return {}
    return dict(entry.partition("=")[::2] for entry in entries if entry)


def write(path: str, entries: dict[str, str]) -> None:
    """Replace one of the two files. Raises OSError."""
    replace_file(Path(path), os.fsencode("".join(f"{name}={value}\0" for name, value in entries.items())), 0o600)


def pass_on(run: str, clusters: str = "") -> None:
    """Give this command's variables to the runtime whose directory for sockets is ``run``, if it is this user's.

    The runtimes of all named clusters in the directory ``clusters`` get them too.
    """
    if BACKGROUND_VARIABLE in os.environ or not (variables := own_variables()):
        return
    named = os.listdir(clusters) if os.access(clusters, os.R_OK | os.X_OK) else []
    for directory in (run, *(f"{clusters}/{name}/run" for name in named)):
        before = read(f"{directory}/{FILE}")
        try:
            if before | variables != before and os.stat(directory).st_uid == os.geteuid():
                write(f"{directory}/{FILE}", before | variables)
        except OSError:  # the cluster is stopped, or the disk is full
            continue


def follow(file: Path | None) -> None:
    """Make :func:`refresh` read the cluster's ``file``, in this process and its children. Only ``main`` may do this."""
    if file:
        os.environ[_FILE_VARIABLE] = str(file)


def refresh() -> bool:
    """Update the variables in ``os.environ``, and return whether the user shares the proxy with containers."""
    global _at_start
    if not (file := os.environ.get(_FILE_VARIABLE)):
        return False
    if _at_start is None:
        _at_start = own_variables()
    setting = read(setting_path())
    current = setting | _at_start | read(file)
    for name in NAMES:
        for key in _spellings(name):
            if name not in current:
                os.environ.pop(key, None)
            elif os.environ.get(key) != current[name]:
                os.environ[key] = current[name]
    return setting.get(SHARE) == "yes"
