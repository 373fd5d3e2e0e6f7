"""Adds synced files to a service's image as extra layers, without running its Dockerfile.

Files copied into a container are lost when it restarts. Such an image is therefore needed if a container must start
with the synced files. It is also used if the container lacks tar or write permission.
"""

import io
import json
import posixpath
import tempfile
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.thread_output import redirect_thread_stdout
from knarr.ctl.projects.compose.build import run_build
from knarr.ctl.projects.watch.overlay import Entries, archive, copied


def build_snapshot(context: Context, base: str, user: str, entries: Entries, tag: str) -> None:
    """Build ``tag`` from ``base`` and the files of ``entries``, which ``user`` will own.

    Raises CtlError and OSError.
    """
    files = copied(entries)
    # The build context has one numbered directory for each root.
    roots = sorted({entry.root for entry in files.values()})
    sources = {}
    for target, entry in files.items():
        number = roots.index(entry.root)
        relative_path = posixpath.relpath(target, entry.root)
        sources[f"{number}/{relative_path}"] = entry.source
    owner = f"--chown={user} " if user else ""
    lines = [f"FROM {base}"]
    for number, root in enumerate(roots):
        paths = _arguments(f"{number}/", f"{root}/")
        lines.append(f"COPY {owner}{paths}")
    with tempfile.TemporaryDirectory() as scratch, redirect_thread_stdout(io.StringIO()):
        dockerfile = Path(scratch, "Dockerfile")
        dockerfile.write_text("\n".join(lines))
        tar = Path(scratch, "context.tar")
        tar.write_bytes(archive(sources))
        run_build(context, [str(tar), f"--file={dockerfile}", f"--tag={tag}", "--quiet"])


def _arguments(*paths: str) -> str:
    return json.dumps([path.replace("$", "\\$") for path in paths])
