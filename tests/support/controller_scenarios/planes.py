"""Starts the two control planes: each has a store, an API server, a scheduler and controllers."""

import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from support.controller_scenarios.cluster import Cluster
from support.envtest import ControlPlane
from support.reservations import free_port

GRACE_S = 36000
"""The nodes send no heartbeats."""


class Extras(NamedTuple):
    """Further flags for the controller manager, and a function that is called before the controllers start."""

    flags: Sequence[str] = ()
    prepare: Callable[[ControlPlane], None] = lambda plane: None


NO_EXTRAS = Extras()


@contextmanager
def knarr_cluster(
    assets: Path,
    extras: Extras = NO_EXTRAS,
    embedded: Sequence[str] = ("namespace", "resourcequota"),
    script: Path | None = None,
) -> Iterator[Cluster]:
    """``assets`` is the directory that ``ctl envtest`` prints.

    ``embedded`` lists the controllers that run in the API server. ``script`` replaces the module ``knarr.control``.
    """
    program = [sys.executable, script] if script else [sys.executable, "-m", "knarr.control"]
    commands = [
        [*program, *words, f"--listen=127.0.0.1:{free_port()}"]
        for words in (["scheduler"], ["controllers", f"--node-monitor-grace-period={GRACE_S}", *extras.flags])
    ]
    with ControlPlane(assets, KNARR_ENVTEST_CONTROLLERS=",".join(embedded)) as plane:
        extras.prepare(plane)
        yield from _run(plane, commands)


@contextmanager
def kubernetes_cluster(
    programs: Path, etcd: Path, extras: Extras = NO_EXTRAS, score_log: Path | None = None
) -> Iterator[Cluster]:
    """``programs`` is a directory with Kubernetes' three servers. The scheduler logs its scores to ``score_log``."""
    flags = ["--leader-elect=false", "--secure-port=0", "--kube-api-qps=500"]
    commands = [
        [programs / "kube-scheduler", *flags],
        [programs / "kube-controller-manager", *flags, f"--node-monitor-grace-period={GRACE_S}s", *extras.flags],
    ]
    if score_log:
        commands[0] = ["sh", "-c", 'exec "$@" 2>"$0"', score_log, *commands[0], "--vmodule=schedule_one=10"]
    with tempfile.TemporaryDirectory() as assets:
        for program in (etcd, programs / "kube-apiserver"):
            Path(assets, program.name).symlink_to(program)
        with ControlPlane(Path(assets), "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none") as plane:
            extras.prepare(plane)
            yield from _run(plane, commands)


def _run(plane: ControlPlane, commands: Sequence[Sequence[str | Path]]) -> Iterator[Cluster]:
    kubeconfig = plane.write_kubeconfig()
    with ExitStack() as stack:
        for command in commands:
            process = stack.enter_context(subprocess.Popen([*command, f"--kubeconfig={kubeconfig}"]))
            stack.callback(process.kill)
        yield stack.enter_context(closing(Cluster(plane)))
