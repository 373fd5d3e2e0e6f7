"""The directories of the default cluster: system-wide for root, and per-user for other users.

Source: XDG Base Directory Specification.
"""
# ruff: noqa: PTH111, PTH112, PTH117 -- every command loads this module, and pathlib takes longer to load

import os

ROOT_STATE_DIR = "/var/lib/knarr"
ROOT_RUN_DIR = "/run/knarr"
USER_VARIABLE = "_KNARR_USER"
"""The user's UID on the host. It is set in the namespaces of a rootless cluster, where the user has UID 0."""
UNFINISHED = ".scratch-unfinished"
"""The records of unfinished commands in a state directory. Every release purges an entry with this prefix."""
INTERCEPT_LOST_CODE = 75
"""The exit code of ``ctl intercept`` if the container was stopped or replaced: EX_TEMPFAIL of sysexits.h."""
INTERCEPT_KUBECONFIG = "/etc/knarr-intercept/config"
"""The kubeconfig of the workload's service account. Only the program of ``ctl intercept`` sees it."""
INTERCEPT_PARENT_VARIABLE = "_KNARR_INTERCEPT_PARENT"
"""The pid of the ``ctl dev`` that has started ``ctl intercept``, and whose exit also ends it."""


def rootless_user() -> int:
    """The host UID of the user whose clusters this process manages; 0 for root."""
    return os.geteuid() or int(os.environ.get(USER_VARIABLE, "0"))


def directories(user: int) -> tuple[str, str]:
    """The state directory of the user's default cluster, and its directory for sockets."""
    if not user:
        return ROOT_STATE_DIR, ROOT_RUN_DIR
    data = os.environ.get("XDG_DATA_HOME", "")
    state = os.path.normpath(f"{data if os.path.isabs(data) else os.path.expanduser('~/.local/share')}/knarr")
    if not os.path.isdir(f"{state}/run"):  # else the cluster was started while the user had no runtime directory
        for runtime in (os.environ.get("XDG_RUNTIME_DIR", ""), f"/run/user/{user}"):
            if os.path.isabs(runtime) and os.access(runtime, os.W_OK):  # after su, the variable names another user's
                return state, os.path.normpath(f"{runtime}/knarr")
    return state, f"{state}/run"


STATE_DIR, RUN_DIR = directories(rootless_user())
