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
    """Add the ``knarr.`` prefix to the module names in the cached envtest scripts that use this Python interpreter.

    The scripts keep their paths, because an IDE's settings may refer to them.
    """
    start = f"\nexec {shlex.quote(sys.executable)} -P -m "
    short_name = re.compile(re.escape(os.fsencode(start)) + rb"(?=(raftstore|control|ctl)[. ])")
    # Ignore errors, because the cluster works without these scripts, and even without a home directory.
    with suppress(OSError, RuntimeError):
        for path in user_cache().glob("envtest/*/*"):
            script, count = short_name.subn(lambda match: match[0] + b"knarr.", path.read_bytes())
            if count:
                before = path.stat()
                replace_file(path, script, 0o755, shared=True)
                # Keep the modification time, which make uses to decide whether to replace setup-envtest.
                os.utime(path, (before.st_atime, before.st_mtime))
