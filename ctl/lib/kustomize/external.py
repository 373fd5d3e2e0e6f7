"""Builds a kustomization with an installed ``kustomize`` or ``kubectl``, if it needs more than this package does."""

import os
import shlex
import shutil
import subprocess
from pathlib import Path

from knarr.ctl.lib.kustomize.resource import KustomizeError, NeedsKustomize

PROGRAMS = {"kustomize": "build", "kubectl": "kustomize"}
"""In order of preference, with the command that builds."""
DELEGATED = "KNARR_KUSTOMIZE_DELEGATED"
"""Set for the program. If ``kubectl`` is a link to ``ctl``, it then does not run itself again."""


def build_externally(path: Path, reason: NeedsKustomize) -> str:
    """What kustomize prints for the directory. It may run helm and git, but no plugin. Raises KustomizeError."""
    program = next(filter(shutil.which, PROGRAMS), None)
    if program is None or DELEGATED in os.environ:
        raise KustomizeError(f"{reason} needs kustomize or kubectl: install one of them on your PATH")
    command = [program, PROGRAMS[program], "--enable-helm", str(path)]
    try:
        result = subprocess.run(
            command, env={**os.environ, DELEGATED: "1"}, stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
    except OSError as err:
        raise KustomizeError(f"{reason} needs {program}, which cannot run: {err.strerror}") from err
    if result.returncode:
        errors = result.stderr.decode(errors="replace").strip()
        raise KustomizeError(f"{reason} needs '{shlex.join(command)}', which failed: {errors}")
    return result.stdout.decode()
