"""Updates the systemd units and scripts that knarr has written, so that they run the installed version."""

import os
import re
import shlex
import sys
from contextlib import suppress

from knarr.ctl.lib.directories import user_cache
from knarr.ctl.local.host import supervisor_client, systemd
from knarr.ctl.local.state.layout import Layout
from knarr.storage.files import replace_file


def update_stored_commands(layout: Layout) -> None:
    """Update the cluster's systemd units and the user's envtest scripts. Raises LocalClusterError."""
    systemd.update_module_names(layout)
    supervisor = supervisor_client.supervisor(layout).argv
    if systemd.is_installed(layout) and not systemd.is_current(layout, supervisor):
        systemd.install(layout, supervisor)
    _update_envtest_scripts()


def _update_envtest_scripts() -> None:
    """Add the ``knarr.`` prefix to the modules in this Python's cached scripts, whose paths an IDE may have saved."""
    start = f"\nexec {shlex.quote(sys.executable)} -P -m "
    short_name = re.compile(re.escape(os.fsencode(start)) + rb"(?=(raftstore|control|ctl)[. ])")
    with suppress(OSError, RuntimeError):  # the cluster needs neither these scripts nor a home directory
        for path in user_cache().glob("envtest/*/*"):
            script, count = short_name.subn(lambda match: match[0] + b"knarr.", path.read_bytes())
            if count:
                before = path.stat()
                replace_file(path, script, 0o755, shared=True)
                os.utime(path, (before.st_atime, before.st_mtime))  # make replaces a setup-envtest that looks old
