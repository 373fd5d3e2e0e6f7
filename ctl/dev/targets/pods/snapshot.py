"""Adds synced files to a service's image as extra layers, without running its Dockerfile.

Files copied into a container are lost when it restarts. Such an image is therefore needed if a container must start
with the synced files. It is also used if the container lacks tar or write permission.
"""

import io
import json
import posixpath
import tempfile
from collections import defaultdict
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.thread_output import redirect_thread_stdout
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.build.run import run_build
from knarr.ctl.projects.watch.overlay import Entries, archive, parents_of


def build_snapshot(context: Context, base: str, user: str, entries: Entries, tag: str) -> None:
    """Build the image ``tag`` by adding the synced files in ``entries`` to the image ``base``.

    The files will be owned by ``user``. Raises CtlError and OSError.
    """
    sources_by_root: dict[str, dict[str, Path]] = defaultdict(dict)
    for target, entry in entries.items():
        if entry.stamp:
            new_parents = parents_of(target, entry)[: entry.new_parents]
            for path, source in [(target, entry.source), *new_parents]:
                sources_by_root[entry.root][posixpath.relpath(path, entry.root)] = source
    owner = f"--chown={user} " if user else ""
    lines = [f"FROM {base}"]
    with tempfile.TemporaryDirectory() as scratch, redirect_thread_stdout(io.StringIO()):
        # COPY would change the owner and mode of every parent directory. ADD changes only those in the archive.
        for number, (root, sources) in enumerate(sorted(sources_by_root.items())):
            data = archive(sources)
            if any(data):  # if all the files have vanished, ADD would copy the empty archive itself
                Path(scratch, f"{number}.tar").write_bytes(data)
                paths = _arguments(f"{number}.tar", f"{root}/")
                lines.append(f"ADD {owner}{paths}")
        Path(scratch, "Dockerfile").write_text("\n".join(lines))
        run_build(context, Build(scratch, tags=(tag,), keeps_context=False, quiet=True))


def _arguments(*paths: str) -> str:
    return json.dumps([path.replace("$", "\\$") for path in paths])
