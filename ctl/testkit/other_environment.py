"""``ctl pytest-path``: lets a project use the fixtures without installing knarr and its dependencies.

The test kit needs only the standard library in the test's process, and does all other work in processes of knarr's own
interpreter. So the project needs just the package ``knarr`` on its path, and none of the packages beside it.
"""

import hashlib
import os
import sys

from knarr.ctl.client.context import Context
from knarr.ctl.lib.directories import make_user_directory, user_cache
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.installation import packages
from knarr.storage.files import replace_file

LOADER = '''\
"""Loads the knarr of another Python environment. 'ctl pytest-path' writes this file."""

import sys
from importlib.util import module_from_spec, spec_from_file_location

if sys.version_info < (3, 15):
    raise ImportError("knarr's fixtures need Python 3.15 or newer: use 'ctl test-cluster -- pytest' instead")

spec = spec_from_file_location("knarr", {package!a})
sys.modules["knarr"] = module_from_spec(spec)
spec.loader.exec_module(sys.modules["knarr"])

from knarr.installation import installed

installed.python = {python!a}
'''


@cli.command()
def pytest_path(context: Context) -> None:
    """Print a directory for sys.path, with which pytest in another environment can use knarr's fixtures.

    A project needs this if it cannot install knarr, for example because it requires an older protobuf.

    \b
        PYTHONPATH="$(ctl pytest-path)" pytest -p knarr.pytest_plugin
    """
    key = hashlib.sha256(os.fsencode(sys.executable)).hexdigest()[:12]
    directory = user_cache().absolute() / "pytest" / key
    loader = LOADER.format(package=f"{packages.DIRECTORY}/__init__.py", python=sys.executable)
    try:
        make_user_directory(directory)
        replace_file(directory / "knarr.py", loader, durable=False, shared=True)
    except OSError as err:
        raise CtlError(f"cannot write to {directory}: {err.strerror}; set XDG_CACHE_HOME to another directory") from err
    cli.echo(str(directory))
