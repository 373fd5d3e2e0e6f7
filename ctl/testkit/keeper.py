"""The process that owns a temporary cluster: ``python -m knarr.ctl.testkit.keeper DIRECTORY OPTIONS``.

It starts the cluster. It removes the cluster and DIRECTORY when the file ``STOP`` appears there, after SIGTERM, or when
the owner has exited and there is no file ``KEEP``. It runs in a session of its own, so neither Ctrl-C nor the owner's
death interrupts the cleanup.

Its standard output and error are files that were locked for it, so other processes can wait by taking the locks:

| file | content | unlocked when |
| --- | --- | --- |
| standard output | ``READY``, or why the start failed | the start is over |
| standard error | why the cleanup failed | this process exits |
"""

import json
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.testkit.control_plane import control_plane
from knarr.ctl.testkit.options import Options
from knarr.ctl.testkit.rest import RestClient
from knarr.ctl.testkit.snapshots.metadata import read_metadata
from knarr.ctl.testkit.snapshots.readiness import wait_for
from knarr.ctl.testkit.snapshots.verify import verify_snapshot
from knarr.installation import portable

READY = "ready"
STOP = "stop"
KEEP = "keep"
STATE = "state"
"""The name of the cluster's state directory in DIRECTORY."""
WARNINGS = "warnings"
"""The file in DIRECTORY with the warnings of a successful start, a line each."""
CHECKED = "checked"
"""The file in DIRECTORY that exists once the options have proved valid."""
POLL_S = 0.05


def main(directory: Path, owner: int, options: Options, images: str) -> None:
    """Keep a cluster as long as the process ``owner`` runs. ``images`` is a state directory whose images it gets."""
    signals: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda received, _: signals.append(received))

    def is_stopped() -> bool:
        return bool(signals) or (directory / STOP).exists()

    os.chdir("/")
    status = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # a child must not inherit the lock
    layout = Layout(directory / STATE)
    warnings: list[str] = []
    with ExitStack() as stack:
        try:
            options = _check_node_specs(options)
            if options.snapshot:
                verify_snapshot(Path(options.snapshot), read_metadata(Path(options.snapshot)), Path(images))
            (directory / CHECKED).touch()
            if options.containers:
                stack.enter_context(_with_containers(layout, options, Path(images), warnings.append))
            elif options.kubernetes_dir:
                from knarr.ctl.testkit import upstream

                stack.enter_context(upstream.control_plane(layout, options, is_stopped, warnings.append))
            else:
                stack.enter_context(control_plane(layout, options, is_stopped))
            if options.snapshot:
                wait_for(RestClient(layout), read_metadata(Path(options.snapshot)).ready, is_stopped)
            (directory / WARNINGS).write_text("\n".join(warnings))
            status.write(READY)
        except (CtlError, OSError) as err:
            status.write(str(err))
        status.close()
        while (not portable.has_exited(owner) or (directory / KEEP).exists()) and not is_stopped():
            time.sleep(POLL_S)
    shutil.rmtree(directory)


def _check_node_specs(options: Options) -> Options:
    """The options with normalized node specs. The owner cannot do this, because it must not import ``control``."""
    from knarr.ctl.local.state.node_specs import check_numbers, normalize, spec_of

    try:
        specs = [normalize(text) for text in options.node_specs]
        check_numbers(specs, options.nodes)
        for spec in (spec_of(specs, number) for number in range(1, options.nodes + 1)):
            if spec.name or spec.mounts or spec.ports or spec.pods_max:
                raise ValueError("a test cluster takes only cpu, memory, label and taint")
    except ValueError as err:
        raise CtlError(f"invalid node spec: {err}") from err
    return replace(options, node_specs=specs)


@contextmanager
def _with_containers(layout: Layout, options: Options, images: Path, warn: Callable[[str], None]) -> Iterator[None]:
    from knarr.ctl.lab.cluster import Cluster
    from knarr.ctl.local.state.nodes import nodes
    from knarr.ctl.local.state.resolution import node_name_of
    from knarr.ctl.local.state.settings import Settings
    from knarr.ctl.local.state.settings_file import read_settings
    from knarr.ctl.testkit.images import USER_IMAGES, add_snapshot_images, add_user_images
    from knarr.linux.privileges import NO_CONTAINERS

    layout.state_dir.mkdir()
    layout.lock.touch()  # marks the directory as knarr's
    cluster = Cluster(
        options.nodes,
        rest=True,
        state_dir=layout.state_dir,
        restart=True,
        node_specs=options.node_specs,
        kubernetes=options.kubernetes_dir,
    )
    settings = Settings(node_name_of(os.uname().nodename), "", nodes=options.nodes)
    try:
        if options.snapshot:
            for warning in _restore(layout, options):
                warn(warning)
            settings = read_settings(layout)
        targets = [node.files(layout).state_dir for node in nodes(settings)]
        layout.state_dir.with_name(USER_IMAGES).write_text(json.dumps(add_user_images(images, targets, warn)))
        if options.snapshot:
            directory = Path(options.snapshot)
            add_snapshot_images(directory, read_metadata(directory).user_images, targets, warn)
    except BaseException:
        if layout.settings.exists():  # without root, only 'ctl down' can remove the files of containers' users
            cluster.close()
        raise
    with cluster:
        if not read_settings(layout).has_node:
            raise CtlError(NO_CONTAINERS)
        yield


def _restore(layout: Layout, options: Options) -> list[str]:
    """Create a stopped cluster from the snapshot, with address ranges that are free on this host. Returns warnings."""
    from knarr.ctl.local.backup import volume_archives
    from knarr.ctl.local.state.resolution import check, resolve_settings
    from knarr.ctl.local.state.settings import Settings
    from knarr.ctl.local.state.settings_file import write_settings
    from knarr.ctl.testkit.snapshots.restore import restore_objects

    def choose(original: Settings) -> Settings:
        fresh = resolve_settings(layout)
        return check(replace(original, nodes=options.nodes, node_ip=fresh.node_ip, network=fresh.network))

    directory = Path(options.snapshot)
    settings, archives = restore_objects(directory, read_metadata(directory), layout, choose)
    write_settings(layout, settings)
    return volume_archives.transfer(volume_archives.UNPACK, layout, archives)


if __name__ == "__main__":
    arguments = json.loads(sys.argv[2])
    try:
        main(Path(sys.argv[1]), arguments["owner"], Options(**arguments["options"]), arguments["images"])
    except CtlError as error:
        sys.exit(str(error))
