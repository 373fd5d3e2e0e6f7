"""Updates the systemd units, scripts and records that knarr has written, so that they run the installed version."""

import json
import os
import re
import shlex
import sys
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.engine import arguments
from knarr.ctl.lib.directories import user_cache
from knarr.ctl.local.host import supervisor_client, systemd
from knarr.ctl.local.state.layout import Layout
from knarr.storage.files import replace_file

MOVED_MODULES = {b"ctl.admin.kind.docker_wrapper": b"ctl.kind.docker_wrapper"}
"""The current name of each module whose former name is stored in scripts."""


def update_stored_commands(layout: Layout) -> None:
    """Update the cluster's systemd units and pod records, and the user's scripts. Raises LocalClusterError."""
    systemd.update_module_names(layout)
    supervisor = supervisor_client.supervisor(layout).argv
    if systemd.is_installed(layout) and not systemd.is_current(layout, supervisor):
        systemd.install(layout, supervisor)
    _update_pod_records(layout)
    update_scripts()


def _update_pod_records(layout: Layout) -> None:
    """Make the pods of containers that are older than the Docker engine call the engine when a container exits."""
    for path in layout.runtime_root.glob("records/sandboxes/*.json"):
        with suppress(OSError, ValueError):  # the runtime may be deleting the record, and reports a damaged one
            match record := json.loads(path.read_bytes()):
                case {"aftercare": ["-m", "ctl.container.aftercare" | "knarr.ctl.container.aftercare", endpoint, top]}:
                    record["aftercare"] = arguments(endpoint, Path(top))
                    replace_file(path, json.dumps(record), path.stat().st_mode & 0o777)


def update_scripts() -> None:
    """Update the module names in the scripts of ``ctl envtest`` and ``ctl env --kind`` that use this interpreter.

    The scripts keep their paths, because an IDE's settings, a project's symbolic links or the PATH may refer to them.
    """
    start = os.fsencode(f"exec {shlex.quote(sys.executable)} -P -m ")
    module = re.compile(re.escape(start) + rb"(?:knarr\.)?((?:raftstore|control|ctl)\b[\w.]*)")
    # Ignore errors, because the cluster works without these scripts, and even without a home directory.
    with suppress(OSError, RuntimeError):
        for path in (*user_cache().glob("envtest/*/*"), *user_cache().glob("kind/*/**/docker")):
            old = path.read_bytes()
            script = module.sub(lambda match: start + b"knarr." + MOVED_MODULES.get(match[1], match[1]), old)
            if script != old:
                before = path.stat()
                replace_file(path, script, 0o755, shared=True)
                # Keep the modification time, which make uses to decide whether to replace setup-envtest.
                os.utime(path, (before.st_atime, before.st_mtime))
