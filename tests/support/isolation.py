"""Isolates the tests with their own home directory and environment.

The tester's logins, kubeconfigs, proxies and clusters must not change what a test sees, and no test may change them.
"""

import atexit
import os
import re
import shutil
import tempfile
import time
from pathlib import Path

OUTSIDE = "KNARR_TEST_OUTSIDE_"
"""The prefix under which the tester's proxy variables are kept, for downloads of packages."""

KEPT = re.compile(
    r"PATH|TMPDIR|LD_LIBRARY_PATH|VIRTUAL_ENV|(PYTHON|PYTEST_|PYENV_|COVERAGE_|HYPOTHESIS_).*"
    r"|KUBECTL|OCI_CONFORMANCE|REWRITE|KNARR_(CHAOS|CRICTL|CRI_SEEDS|ETCD_SEEDS|FRONT_END|GUEST|OLD|RECORD|SOAK|TEST).*"
)
"""The variables that reach the tests: those that find programs, and the tests' own settings."""


def enter() -> None:
    """Replace the environment of this process. The home directory is removed on exit."""
    home = Path(tempfile.mkdtemp(prefix="knarr-home-"))
    pid = os.getpid()
    atexit.register(lambda: os.getpid() == pid and shutil.rmtree(home, ignore_errors=True))  # not by a fork
    for name in [name for name in os.environ if not KEPT.fullmatch(name)]:
        value = os.environ.pop(name)
        if name.lower().endswith("_proxy"):
            os.environ[OUTSIDE + name] = value
    os.environ.update(
        HOME=str(home),
        LANG="C.UTF-8",  # tests compare the messages of other programs
        XDG_RUNTIME_DIR=str(home),  # else podman's logins are read from /run
        CRI_CONFIG_FILE=str(home / "crictl.yaml"),  # else from /etc
        # Otherwise gRPC restarts its threads in a forked child, which can crash before it executes its program.
        GRPC_ENABLE_FORK_SUPPORT="0",
        KNARR_KUBECONFIG="no",
        KNARR_STATE_DIR=str(home / "no-cluster"),  # else a command would use the machine's default cluster
    )
    time.tzset()
    os.umask(0o022)
    (home / "crictl.yaml").touch()
    (home / ".gitconfig").write_text(f"[safe]\ndirectory = {Path(__file__).parents[2]}\n")  # its owner may not be root


def with_proxies() -> dict[str, str]:
    """The environment for a program that downloads packages."""
    return {name.removeprefix(OUTSIDE): value for name, value in os.environ.items()}
