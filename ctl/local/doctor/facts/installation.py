"""Facts about the program and its environment."""

import os
import re
import shlex
import shutil
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from importlib.util import find_spec
from pathlib import Path
lazy from importlib import metadata

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.sudo import as_typed, caller, with_sudo
from knarr.ctl.local.doctor.errors import FactUnavailable
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.isolation import last_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.linux import compat


class Program:
    """Basic information about the knarr installation, the user and the cluster's settings."""

    def __init__(self, layout: Layout, settings: Settings | None = None) -> None:
        self.layout = layout
        if settings is not None:
            self.__dict__["settings"] = settings

    @cached_property
    def user(self) -> int:
        """The UID of the cluster's owner."""
        if os.geteuid() == 0:  # this may be a machine of a rootless lab, which has no record of the lab's namespaces
            return rootless_user()
        is_roots = os.access(self.layout.settings, os.F_OK) and not os.access(self.layout.rootless, os.F_OK)
        is_roots = is_roots and not last_isolation(self.layout).belongs_to_caller(self.layout)
        return 0 if is_roots else rootless_user()

    @cached_property
    def as_root(self) -> str:
        """The command line that runs this command as root."""
        return with_sudo([*self._state_dir_args, "doctor"])

    @cached_property
    def ctl(self) -> str:
        """The ``ctl`` command to show in suggestions, including ``--state-dir`` if that is needed."""
        return as_typed(self._state_dir_args)

    @property
    def _state_dir_args(self) -> list[str]:
        is_implied = self.layout.is_default and not os.environ.get("KNARR_STATE_DIR")
        return [] if is_implied else ["--state-dir", str(self.layout.state_dir)]

    @cached_property
    def settings(self) -> Settings:
        """The cluster's stored settings, or the defaults for a new cluster. Raises LocalClusterError."""
        is_isolated = (
            self.user and self.layout.settings.exists() and self.layout.run.exists()
        )  # it has its own addresses
        has_no_bridges = self.layout.settings.exists() and not last_isolation(self.layout).has_bridges
        return read_settings(self.layout) if is_isolated or has_no_bridges else resolve_settings(self.layout)

    @property
    def cluster(self) -> LocalCluster:
        """The layout together with the settings. Raises LocalClusterError."""
        return LocalCluster(self.layout, self.settings)

    @cached_property
    def logs(self) -> Path:
        """The directory of the components' logs."""
        return self.layout.logs

    @cached_property
    def environment(self) -> Mapping[str, str]:
        """The environment variables."""
        return os.environ

    @cached_property
    def interpreter(self) -> str:
        """The path of the running Python interpreter."""
        return sys.executable

    @cached_property
    def install_command(self) -> str:
        """The command that installs a package for this interpreter. Environments that uv creates have no pip."""
        python = shlex.quote(self.interpreter)
        if find_spec("pip"):
            return f"{python} -m pip install"
        if shutil.which("uv"):
            return f"uv pip install --python {python}"
        return f"{python} -m ensurepip && {python} -m pip install"

    @cached_property
    def has_root_shell(self) -> bool:
        """Whether the user's shell runs as root. This is false for ``sudo ctl``."""
        return os.geteuid() == 0 and not rootless_user() and caller() is None

    @cached_property
    def has_been_up(self) -> bool:
        """Whether the cluster has been started before, so that its address ranges can no longer change."""
        return self.layout.config.exists()

    @cached_property
    def python(self) -> tuple[int, ...]:
        """The version of Python."""
        return tuple(sys.version_info[:3])

    @cached_property
    def system_call_failure(self) -> str:
        """The error from trying the system calls that knarr needs, or an empty string if they all work."""
        try:
            os.close(compat.memfd_create("doctor"))
            with os.fdopen(compat.pidfd_open(os.getpid())) as pidfd:
                compat.pidfd_send_signal(pidfd.fileno(), 0)
            os.waitpid(compat.spawn_session([sys.executable, "-I", "-S", "-c", ""], os.environ, []), 0)
        except (OSError, ImportError) as err:
            return str(err)
        return ""

    @cached_property
    def requirements(self) -> dict[str, str]:
        """Maps each of knarr's requirements to the installed version, or to an empty string if it is missing."""
        try:
            needed = [requirement for requirement in metadata.requires("knarr") or () if ";" not in requirement]
        except metadata.PackageNotFoundError as err:
            raise FactUnavailable("knarr is running without being installed") from err
        versions = dict.fromkeys(needed, "")
        for requirement in needed:
            with suppress(metadata.PackageNotFoundError):
                versions[requirement] = metadata.version(re.split(r"[^\w.-]", requirement, maxsplit=1)[0])
        return versions
