"""Builds the shell commands that the test kit suggests in its messages."""

import shlex
import shutil
from collections.abc import Container, Mapping
from pathlib import Path

from knarr.ctl.lib.sudo import caller
from knarr.installation import installed


def shell_command(*words: str | Path) -> str:
    """Quote a command for the user's shell. It starts with sudo if the tests were started with sudo."""
    command = shlex.join(map(str, words))
    return command if caller() is None else f"sudo {command}"


def ctl_command(*words: str | Path) -> str:
    """Return a ``ctl`` command that also works if the virtual environment of the tests is not activated."""
    program = Path(installed.python).with_name("ctl")
    # 'uv run' and tox activate the environment only for the tests, so their PATH says nothing about the user's.
    if shutil.which(program):
        return shell_command(program, *words)
    return shell_command(installed.python, "-P", "-m", "knarr.ctl", *words)


def export_command(variables: Mapping[str, str | None], user_variables: Container[str]) -> str:
    """Return a command that points the user's shell to a test cluster.

    It sets KUBECONFIG and DOCKER_HOST, and unsets the user's variables that would take precedence over them. These are
    KNARR_STATE_DIR, and the ``variables`` whose value is None.
    """
    exported = [
        f"{name}={shlex.quote(value)}" for name in ("KUBECONFIG", "DOCKER_HOST") if (value := variables.get(name))
    ]
    overriding = ["KNARR_STATE_DIR", *(name for name, value in variables.items() if value is None)]
    unset = [name for name in overriding if name in user_variables]
    command = f"export {' '.join(exported)}"
    return f"{command}; unset {' '.join(unset)}" if unset else command
