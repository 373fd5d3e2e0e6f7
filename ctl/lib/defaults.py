"""The directories of the default cluster: system-wide for root, and per-user for other users.

Source: XDG Base Directory Specification.
"""
# ruff: noqa: PTH111, PTH112, PTH117 -- every command loads this module, and pathlib takes longer to load

import os

ROOT_STATE_DIR = "/var/lib/knarr"
ROOT_RUN_DIR = "/run/knarr"
USER_VARIABLE = "_KNARR_USER"
"""The environment variable that holds the user's real UID inside a rootless cluster's user namespace."""
UNFINISHED = ".scratch-unfinished"
"""The entry in the state directory that records unfinished commands.

It starts with ``.scratch-`` because every knarr release removes such entries when it purges a cluster.
"""
STARTED = ".scratch-started"
"""The file in the state directory that exists from a successful start of the cluster until its next orderly stop."""
CLUSTERS_VARIABLE = "KNARR_CLUSTERS_DIR"
"""The environment variable with the parent of the named clusters' state directories."""
TEST_ENGINE_VARIABLE = "_KNARR_TEST_ENGINE"
"""The environment variable with the state directory of a test run's Docker engine, which starts on demand."""
LOOPBACK_VARIABLES = {
    "TESTCONTAINERS_HOST_OVERRIDE": "127.0.0.1",
    "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
    "TOX_DOCKER_GATEWAY": "127.0.0.1",
}
"""The environment variables that make test tools connect to published ports on localhost.

By default, tox-docker connects to the bridge's gateway, and so does Testcontainers if it runs inside a container. That
address is unreachable if the engine has its own network namespace.
"""
INTERCEPT_LOST_CODE = 75
"""The exit code of ``ctl intercept`` if the container was stopped or replaced: EX_TEMPFAIL of sysexits.h."""
INTERCEPT_KUBECONFIG = "/etc/knarr-intercept/config"
"""The path of the service account's kubeconfig, as seen by a program that runs under ``ctl intercept``."""
INTERCEPT_PARENT_VARIABLE = "_KNARR_INTERCEPT_PARENT"
"""The environment variable with the PID of the parent ``ctl dev``. ``ctl intercept`` exits when that process does."""


def rootless_user() -> int:
    """Return the user's UID on the host, even inside the user namespace of a rootless cluster."""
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


def may_have_moved(config: str, ca: str) -> bool:
    """Return whether ``config``'s state directory may have moved, as it is stopped or ``ca`` is not its CA file."""
    directory = os.path.normpath(f"{config}/..")
    if not os.access(f"{directory}/up.json", os.F_OK):
        return False
    run = RUN_DIR if directory == STATE_DIR else f"{directory}/run"
    is_started = any(os.access(f"{run}/{name}.pid", os.F_OK) for name in ("apiserver", "kubelet"))
    return ca != f"{directory}/pki/ca.crt" or not is_started
