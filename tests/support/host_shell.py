"""Runs shell scripts on a host of their own, as root or as an unprivileged user."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from support.rootless_host import Computer


class Shell:
    """Calling it runs a script in the home directory, and returns its output. Keywords become environment variables."""

    def __init__(self, host: Computer, who: str) -> None:
        self._home = host.home
        user = host.as_user
        self._root = [*user[: user.index("setpriv")], *user[user.index("env") :]]
        self._prefix = self._root if who == "root" else user

    def __call__(self, script: str, **variables: str) -> str:
        return self._run(self._prefix, script, variables)

    def as_root(self, script: str) -> str:
        return self._run(self._root, script, {})

    def _run(self, prefix: list[str], script: str, variables: dict[str, str]) -> str:
        variables |= {"KNARR_STATE_DIR": f"{self._home}/state", "KNARR_WARM": "no"}
        argv = [*prefix, *map("=".join, variables.items()), "sh", "-ec", f"cd; {script}"]
        result = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout


@contextmanager
def host_shell(who: str) -> Iterator[Shell]:
    """The shell of "root" or of "user". Their cluster is purged at the end."""
    with Computer() as host:
        if who == "root":
            os.chown(host.home, 0, 0)
        shell = Shell(host, who)
        try:
            yield shell
        finally:
            shell("ctl down --purge")
