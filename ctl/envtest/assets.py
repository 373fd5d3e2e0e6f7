"""Creates envtest's ``KUBEBUILDER_ASSETS`` directory, with scripts that run knarr instead of the real binaries."""

import hashlib
import os
import shlex
import sys
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib.directories import make_user_directory, user_cache
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.real_programs import find_real
from knarr.storage.files import replace_file

HEADER = "#!/bin/sh\n# Written by 'ctl envtest'.\n"
SETUP = "setup-envtest"
FAR_FUTURE_S = 2**31 - 1
"""The modification time given to the setup-envtest script, so that a Kubebuilder Makefile never considers it stale."""

ETCD = """\
if [ "$1" = --help ]; then  # envtest looks for this flag before each start
    echo "knarr's store. 'python -m knarr.raftstore --help' lists all its flags."
    echo "  --unsafe-no-fsync  do not wait for the disk"
    exit
fi
export SSL_CERT_FILE=/dev/null  # the store trusts only the CAs of its flags, and loading others delays its start
exec {python} knarr.raftstore "$@"
"""


def default_directory() -> Path:
    """Return the cache directory for the envtest scripts. Each Python environment gets a separate directory."""
    return user_cache() / "envtest" / hashlib.sha256(os.fsencode(sys.executable)).hexdigest()[:12]


def write_assets(directory: Path, report: Path | None = None) -> Path:
    """Write the envtest scripts to ``directory``, and return its absolute path. Raises CtlError.

    This is safe while tests are running. If ``report`` is given, each API server creates that file when it starts, and
    appends its warnings and errors.
    """
    directory = directory.absolute()
    python = shlex.join([sys.executable, "-P", "-m"])
    quoted = shlex.quote(str(directory))
    kubectl = find_real("kubectl")
    client = shlex.quote(kubectl) if kubectl else f"{python} knarr.ctl"
    export = f"export _KNARR_ENVTEST_REPORT={shlex.quote(str(report))}\n" if report else ""
    scripts = {
        "etcd": ETCD.format(python=python),
        "kube-apiserver": f'{export}exec {python} knarr.control.envtest "$@"\n',
        "kubectl": f'exec {client} "$@"\n',
        SETUP: f'exec {python} knarr.ctl.envtest.setup_envtest {quoted} "$@"\n',
    }
    try:
        for path in (directory / name for name in scripts):
            if os.path.lexists(path) and not is_ours(path):
                raise CtlError(f"{path} exists and is not knarr's: remove it, or choose another directory with --dir")
        make_user_directory(directory)
        for name, script in scripts.items():
            replace_file(directory / name, os.fsencode(HEADER + script), 0o755, durable=False, shared=True)
        os.utime(directory / SETUP, (FAR_FUTURE_S, FAR_FUTURE_S))
    except OSError as err:
        raise CtlError(f"cannot write to {directory}: {err.strerror}; choose another directory with --dir") from err
    return directory


def variables_of(directory: Path) -> dict[str, str | None]:
    """Return the environment variables that make envtest use the scripts in ``directory``. None means "unset"."""
    return {
        "KUBEBUILDER_ASSETS": str(directory),
        "TEST_ASSET_ETCD": str(directory / "etcd"),
        "TEST_ASSET_KUBE_APISERVER": str(directory / "kube-apiserver"),
        "TEST_ASSET_KUBECTL": str(directory / "kubectl"),
        "ENVTEST": str(directory / SETUP),
        "USE_EXISTING_CLUSTER": None,
    }


def is_ours(path: Path) -> bool:
    """Return whether the file was written by ``ctl envtest``."""
    with suppress(OSError), path.open("rb") as file:
        return file.read(len(HEADER)) in (HEADER.encode(), b"")  # a power cut can leave the file empty
    return False
