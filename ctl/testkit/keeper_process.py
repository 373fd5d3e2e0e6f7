"""The keeper, a background process that removes a test cluster even if the test process crashes.

The test process, called the *owner*, uses ``keeper.py`` to run
``python -m knarr.ctl.testkit.keeper_process DIRECTORY ARGUMENTS``. Depending on ARGUMENTS, the keeper does one of three
things:

- It starts the cluster itself.
- It starts nothing, and only cleans up a ``Cluster`` that the owner starts.
- It serves only Docker's API, on a socket that it receives as standard input.

The keeper removes the cluster and DIRECTORY when it receives SIGTERM, or when the file ``STOP`` appears in DIRECTORY.
It also removes them when the owner exits, unless the file ``KEEP`` exists. The keeper runs in its own session, so
neither Ctrl-C nor the owner's death interrupts the cleanup.

The keeper's standard output and standard error are files on which it holds a lock. Another process can wait for the
startup or the cleanup by acquiring the corresponding lock:

| file | content | when the lock is released |
| --- | --- | --- |
| standard output | ``READY``, or why the startup failed | when the startup has succeeded or failed |
| standard error | why the cleanup failed | when the keeper exits |

Many imports are lazy, so that a test run that never uses its Docker engine has almost no overhead.
"""

import json
import os
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.directory import create_state_dir
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.own_disk import is_on_overlayfs
from knarr.ctl.testkit.keeper import CHECKED, KEEP, POLL_S, READY, STATE, STOP, WARNINGS
from knarr.installation import imports, portable
lazy from knarr.ctl.lab.cluster import Cluster
lazy from knarr.ctl.local.backup import volume_archives
lazy from knarr.ctl.local.state.node_specs import check_numbers, normalize, spec_of
lazy from knarr.ctl.local.state.nodes import nodes
lazy from knarr.ctl.local.state.resolution import check, node_name_of, resolve_settings
lazy from knarr.ctl.local.state.settings import Settings
lazy from knarr.ctl.local.state.settings_file import read_settings, write_settings
lazy from knarr.ctl.testkit.control_plane import control_plane
lazy from knarr.ctl.testkit.images import USER_IMAGES, add_snapshot_images, add_user_images, trim_cache
lazy from knarr.ctl.testkit.on_demand import OnDemandEngine
lazy from knarr.ctl.testkit.options import Options
lazy from knarr.ctl.testkit.rest import RestClient
lazy from knarr.ctl.testkit.snapshots.metadata import read_metadata
lazy from knarr.ctl.testkit.snapshots.readiness import wait_for
lazy from knarr.ctl.testkit.snapshots.restore import restore_objects
lazy from knarr.ctl.testkit.snapshots.verify import verify_snapshot
lazy from knarr.linux.mount import mount
lazy from knarr.linux.privileges import NO_CONTAINERS
lazy from knarr.linux.unmounting import unmount


def main(directory: Path, arguments: Mapping[str, Any]) -> None:
    """Run the keeper: start what ``arguments`` asks for, wait for a stop request or the owner's exit, and clean up."""
    signals: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda received, _: signals.append(received))

    def is_stopped() -> bool:
        return bool(signals) or (directory / STOP).exists()

    os.chdir("/")
    status = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # child processes must not inherit the lock on standard output
    with ExitStack() as stack:
        try:
            if "adopted" in arguments:
                stack.callback(_remove_adopted, Cluster, Path(arguments["adopted"]), arguments["machines"])
            elif "docker_images" in arguments:
                _serve_docker(stack, directory, Path(arguments["docker_images"]))
            else:
                _start(stack, directory, Options(**arguments["options"]), Path(arguments["images"]), is_stopped)
            status.write(READY)
        except (CtlError, OSError) as err:
            status.write(str(err))
        status.close()
        while (not portable.has_exited(arguments["owner"]) or (directory / KEEP).exists()) and not is_stopped():
            time.sleep(POLL_S)
        has_run_containers = Layout(directory / STATE).runtime_root.exists()
    shutil.rmtree(directory)
    if has_run_containers:
        with suppress(SystemExit):  # knarr was upgraded meanwhile, and its next test run will apply the limit
            trim_cache()


def _avoid_overlayfs(stack: ExitStack, state_dir: Path) -> None:
    """Mount a tmpfs on the state directory if it is on overlayfs. Do nothing if this process may not mount."""
    if not is_on_overlayfs(state_dir):
        return
    create_state_dir(state_dir)
    with suppress(PermissionError):  # without the tmpfs, containers use ptrace, which needs no mounts
        mount("knarr-test", str(state_dir), "tmpfs", 0, f"mode={state_dir.stat().st_mode & 0o777:o}")
        stack.callback(unmount, state_dir)


def _serve_docker(stack: ExitStack, directory: Path, images: Path) -> None:
    """Serve Docker's API on the socket that was passed as standard input, until ``stack`` is closed."""

    def warn(text: str) -> None:
        with (directory / WARNINGS).open("a") as file:
            print(text, file=file)

    _avoid_overlayfs(stack, directory / STATE)
    stack.callback(OnDemandEngine(socket.socket(fileno=0), Layout(directory / STATE), images, warn).close)


def _start(stack: ExitStack, directory: Path, options: Options, images: Path, is_stopped: Callable[[], bool]) -> None:
    """Start a cluster, which is removed when ``stack`` is closed. Raises CtlError, OSError."""
    layout = Layout(directory / STATE)
    warnings: list[str] = []
    options = _check_node_specs(options)
    if options.snapshot:
        verify_snapshot(Path(options.snapshot), read_metadata(Path(options.snapshot)), images)
    (directory / CHECKED).touch()
    if options.containers:
        _avoid_overlayfs(stack, layout.state_dir)
        stack.enter_context(_with_containers(layout, options, images, warnings.append))
    else:
        stack.enter_context(control_plane(layout, options, is_stopped, warnings.append))
    if options.snapshot:
        wait_for(RestClient(layout), read_metadata(Path(options.snapshot)).ready, is_stopped)
    (directory / WARNINGS).write_text("\n".join(warnings))


def _remove_adopted(cluster_class: type[Cluster], state_dir: Path, machines: int) -> None:
    """Remove the owner's cluster. The caller has loaded its class in advance, since knarr may be upgraded meanwhile."""
    if not state_dir.exists():  # the test process has already removed the cluster
        return
    cluster_class(state_dir=state_dir, machines=machines).close()
    shutil.rmtree(state_dir, ignore_errors=True)


def _check_node_specs(options: Options) -> Options:
    """Validate and normalize the node specs. This runs here because the test process must not import ``control``."""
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
    create_state_dir(layout.state_dir)
    layout.lock.touch()  # marks the directory as knarr's
    layout.logs.mkdir(mode=0o700)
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
        if layout.settings.exists():  # rootless containers create files that only 'ctl down' can remove
            cluster.close()
        raise
    with cluster:
        if not read_settings(layout).has_node:
            raise CtlError(NO_CONTAINERS)
        yield


def _restore(layout: Layout, options: Options) -> list[str]:
    """Create a stopped cluster from the snapshot, with address ranges that are free on this host. Returns warnings."""

    def choose(original: Settings) -> Settings:
        fresh = resolve_settings(layout)
        return check(replace(original, nodes=options.nodes, node_ip=fresh.node_ip, network=fresh.network))

    directory = Path(options.snapshot)
    settings, archives = restore_objects(directory, read_metadata(directory), layout, choose)
    write_settings(layout, settings)
    return volume_archives.transfer(volume_archives.UNPACK, layout, archives)


if __name__ == "__main__":
    imports.fail_after_upgrade()
    try:
        main(Path(sys.argv[1]), json.loads(sys.argv[2]))
    except CtlError as error:
        sys.exit(str(error))
