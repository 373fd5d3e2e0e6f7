"""Runs the installed ``helm``, version 3 or 4, for one cluster."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from functools import cache
from pathlib import Path

from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.parsing.cluster_hints import HELM_HINT
from knarr.processes.child import ChildGroup

OLDEST = (3, 13)
"""The oldest supported Helm version, which introduced ``--dry-run=server`` and ``--labels``."""
TIMEOUT_S = 120
GRACE_S = 5


class HelmError(CtlError):
    """A helm command failed."""


class Helm:
    """A helm subprocess that uses ``kubeconfig``, regardless of the user's environment variables."""

    def __init__(self, args: Sequence[str], kubeconfig: Path) -> None:
        if not shutil.which("helm"):
            raise HelmError(f"helm was not found: {HELM_HINT}")
        # HELM_DRIVER could move the revisions out of the Secrets in which history.py reads and repairs them.
        ignored = ("HELM_KUBE", "HELM_DRIVER", "HELM_DEBUG")
        environment = {name: value for name, value in os.environ.items() if not name.startswith(ignored)}
        with ExitStack() as stack:
            # Nothing reads the output until helm exits, so a full pipe would block it.
            self._stdout = stack.enter_context(tempfile.TemporaryFile())
            self._stderr = stack.enter_context(tempfile.TemporaryFile())
            try:
                group = ChildGroup(  # an orphaned helm would race with a later run
                    ["helm", *args],
                    env=environment | {"KUBECONFIG": str(kubeconfig)},
                    stdin=subprocess.DEVNULL,
                    stdout=self._stdout,
                    stderr=self._stderr,
                )
            except OSError as err:
                raise HelmError(f"cannot run helm ({err.strerror}): {HELM_HINT}") from err
            stack.callback(group.close, GRACE_S)
            self._process = group.leader
            self._cleanup = stack.pop_all()

    def wait(self, seconds: float | None) -> bool:
        """Wait up to ``seconds`` for helm to exit, and return whether it has exited."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(seconds)
        return self._process.returncode is not None

    def result(self) -> str:
        """Return helm's stdout after it has exited, or raise HelmError if it failed."""
        file = self._stderr if self._process.returncode else self._stdout
        file.seek(0)
        text = file.read().decode(errors="replace")
        if self._process.returncode:
            lines = [line for line in text.splitlines() if line and not line.startswith(("Use --debug", "level="))]
            message = re.sub(r"(?m)^Error: (\w+ FAILED: )?", "", "\n".join(lines))
            raise HelmError(message or f"helm exited with code {self._process.returncode}")
        return text

    def close(self) -> None:
        """Stop helm if it is running. On SIGTERM, it records the revision as failed."""
        self._cleanup.close()


def run_helm(args: Sequence[str], kubeconfig: Path, timeout_s: float = TIMEOUT_S) -> str:
    """Run helm, and return its output. Raises HelmError."""
    with closing(Helm(args, kubeconfig)) as helm:
        if not helm.wait(timeout_s):
            raise HelmError(f"helm did not finish within {timeout_s:g} seconds")
        return helm.result()


def helm_version() -> tuple[int, int]:
    """The major and minor version of the helm on the PATH. Raises CtlError if it is too old."""
    return _version_of(shutil.which("helm"))


@cache
def _version_of(program: str | None) -> tuple[int, int]:
    text = run_helm(["version", "--short"], Path(os.devnull)).strip()
    match = re.search(r"(\d+)\.(\d+)", text)
    if not match or (version := (int(match[1]), int(match[2]))) < OLDEST:
        fail(f"charts need Helm {OLDEST[0]}.{OLDEST[1]} or later, but {program} is {text}: {HELM_HINT}")
    return version
