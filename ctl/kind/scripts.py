"""Write the ``kind`` and ``docker`` wrapper scripts that ``ctl env --kind`` adds to the PATH."""

import hashlib
import os
import shlex
import sys
from pathlib import Path

from knarr.ctl.lib.directories import make_user_directory, user_cache
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.real_programs import find_real
from knarr.storage.files import replace_file

HEADER = "#!/bin/sh\n# Written by 'ctl env --kind'.\n"
DOCKER = """\
case "$1" in
    run | create)
        case "$*" in *--net*[\\ =]kind* | *--net*container:*)
            exec {python} knarr.ctl.kind.docker_wrapper {docker} "$@" ;;
        esac ;;
    ps | exec | cp | container | network | inspect | port | logs | top | stats | commit | attach | \\
    start | stop | restart | pause | unpause | kill | update | rm)
        exec {python} knarr.ctl.kind.docker_wrapper {docker} "$@" ;;
esac
exec {docker} "$@"
"""
LINK_TARGETS = "for-links"
"""A subdirectory with spare copies of the wrapper scripts, for use as symlink targets in projects.

If a download overwrites a project's symlink target, the scripts on the PATH stay intact.
"""
FAR_FUTURE_S = 2**31 - 1
"""The modification time of the ``kind`` script, set far ahead so that Makefiles never consider it out of date."""


def write_scripts() -> Path:
    """Create or update ``kind``, and a wrapper of ``docker`` if that is installed. Raises CtlError."""
    python = shlex.join([sys.executable, "-P", "-m"])
    docker = find_real("docker")
    scripts = {"kind": f'exec {python} knarr.ctl kind "$@"\n'}
    if docker:
        scripts["docker"] = DOCKER.format(python=python, docker=shlex.quote(docker))
    key = hashlib.sha256(os.fsencode(f"{sys.executable}\0{docker}")).hexdigest()[:12]
    directory = (user_cache() / "kind" / key).absolute()
    try:
        for target in (directory, directory / LINK_TARGETS):
            make_user_directory(target)
            for name, script in scripts.items():
                replace_file(target / name, os.fsencode(HEADER + script), 0o755, durable=False, shared=True)
            os.utime(target / "kind", (FAR_FUTURE_S, FAR_FUTURE_S))
    except OSError as err:
        raise CtlError(f"cannot write to {directory}: {err.strerror}; XDG_CACHE_HOME chooses another cache") from err
    return directory
