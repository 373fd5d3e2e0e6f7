"""Writes the scripts that stand in for programs such as ``docker``, and tells them from the real programs."""

import os
import shlex
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib.defaults import TEST_ENGINE_VARIABLE
from knarr.installation import installed
lazy from knarr.storage.files import replace_file

NAMES = ("docker", "docker-compose", "kubectl", "kind", "minikube")
"""The programs that knarr stands in for."""
MARK = "# Written by 'ctl "
"""How the second line begins in every script that knarr puts on a PATH."""
_SELECTING = ("KNARR_STATE_DIR", "KUBECONFIG", "DOCKER_HOST", TEST_ENGINE_VARIABLE)

# The shell looks for the real program, so that it is still found after knarr or its Python has been removed. The shim
# of a version manager may lead back to this script, in the same process, so each candidate is tried only once.
_HAND_OVER = """\
[ "${{_KNARR_TRIED%%:*}}" = $$ ] || _KNARR_TRIED=$$:
rest=$PATH:
while [ -n "$rest" ]; do
    real=${{rest%%:*}}/{name} rest=${{rest#*:}} second=
    case $real in /?*/*) [ -f "$real" ] && [ -x "$real" ] || continue ;; *) continue ;; esac
    {{ read -r second && [ "$second" = '#!/bin/sh' ] && read -r second; }} 2>/dev/null <"$real"
    case $second in "{mark}"*) continue ;; esac
    case $_KNARR_TRIED in *":$real:"*) continue ;; esac
    export _KNARR_TRIED="$_KNARR_TRIED$real:"
    exec "$real" "$@"
done
"""


def is_stand_in(path: Path | str, writer: str = "") -> bool:
    """Return whether knarr has written this script. ``writer`` limits that to one command, such as ``setup``."""
    start = f"#!/bin/sh\n{MARK}{writer}".encode()
    with suppress(OSError), Path(path).open("rb") as file:
        return file.read(len(start)) == start
    return False


def find_real(name: str) -> str:
    """Return the absolute path of the first program on the PATH that is not a script of knarr, or an empty string."""
    for directory in os.get_exec_path():
        path = shutil.which(name, path=directory or ".")
        if path and not is_stand_in(path) and Path(path).stat().st_size:  # a power cut can leave a script empty
            return str(Path(path).absolute())
    return ""


def script_for(name: str, writer: str, *, hands_over: bool, variables: Mapping[str, str]) -> bytes:
    """Return a script that runs knarr's version of the program ``name``.

    Args:
        writer: the command of ctl that writes the script.
        hands_over: whether the script prefers a real program that is further down the PATH.
        variables: defaults for environment variables that the caller has not set.
    """
    text = f"#!/bin/sh\n{MARK}{writer}'.\n"
    if hands_over:
        text += _HAND_OVER.format(name=name, mark=MARK)
    for variable, value in variables.items():
        text += f'[ -n "${variable}" ] || export {variable}={shlex.quote(value)}\n'
    # Users keep these scripts across upgrades, so this entry point must stay.
    command = [installed.python, "-P", "-c", f'from knarr.ctl.main import main; main("{name}")']
    return os.fsencode(f'{text}exec {shlex.join(command)} "$@"\n')


def supply_missing(directory: Path, env: Mapping[str, str | None], names: Sequence[str] = NAMES) -> None:
    """Write the scripts of a test run into ``directory``, for the programs that the host lacks. Raises OSError.

    ``env`` is the run's environment. The scripts also select the run if a tool such as tox passes on only the PATH.
    """
    variables = {name: value for name in _SELECTING if (value := env.get(name))}
    for name in filter(_is_missing, names):
        directory.mkdir(exist_ok=True)
        script = script_for(name, "test-cluster", hands_over=False, variables=variables)
        replace_file(directory / name, script, 0o755, durable=False, shared=True)


def _is_missing(name: str) -> bool:
    """Return whether a program is missing, or calls Podman, which has another engine."""
    if not (path := find_real(name)):
        return True
    with suppress(OSError), Path(path).open("rb") as file:
        head = file.read(1024)
        return (head.startswith(b"#!") and b"podman" in head) or Path(path).resolve().name.startswith("podman")
    return False
