"""The ``ctl demo`` command, which creates a temporary cluster, runs the demo's steps, and cleans up."""

import shlex
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.demo import leaks
from knarr.ctl.demo.runner import DemoRun, StepFailed
from knarr.ctl.demo.simulated import NODES, SIMULATED_STEPS
from knarr.ctl.demo.steps import Step, demo_steps
from knarr.ctl.lib.defaults import STATE_DIR
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.doctor import report
from knarr.ctl.local.doctor.checks import find_obstacles
from knarr.ctl.local.host.port_offset import free_offset
from knarr.ctl.local.host.ports import PORT_OFFSETS
from knarr.ctl.local.host.rootless import isolation
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.state.directory import create_state_dir
from knarr.ctl.local.state.layout import Layout
lazy from knarr.ctl.testkit.cluster import TemporaryCluster

DEMO_STATE_DIR = Path(f"{STATE_DIR}-demo")


@cli.command()
def demo(
    context: Context,
    port_offset: int | None = cli.option(
        "--port-offset", metavar="N", help="Add N to every port; default the first N that is free."
    ),
    strict: bool = cli.option("--strict", help="Report every new resource on the host as a leak."),
    keep: bool = cli.option("--keep", help="Keep the state directory (images, logs) afterwards."),
    containers: bool | None = cli.option(
        "--containers/--no-containers",
        default=None,
        help="Require real containers, or use simulated nodes (default containers, if this host can run them).",
    ),
) -> None:
    """Run a demo, from a Dockerfile to a load-balanced, self-healing service, and check each step.

    The demo creates its own cluster in a separate state directory (knarr-demo next to the default one, or
    --state-dir), and removes it at the end. A running cluster is not affected. If a step fails, the demo names it and
    exits with code 1.

    If this host cannot run containers, the demo explains why, and continues with a temporary test cluster whose nodes
    are simulated. That cluster chooses its own directory and ports, and --keep leaves it running.
    """
    state_dir = DEMO_STATE_DIR if context.layout.is_default else context.layout.state_dir.absolute()
    needs_namespaces = containers is not False and isolation.pod_isolation(Layout(state_dir)).needs_privileges
    obstacles = find_obstacles(Layout(state_dir)) if needs_namespaces else []
    explanation = report.obstacles(obstacles) if obstacles else "you passed --no-containers."
    if obstacles and containers:
        raise CtlError(explanation)
    if obstacles or containers is False:
        _run_simulated(explanation, keep)
    else:
        _run_with_containers(state_dir, port_offset, strict, keep)


def _run_simulated(explanation: str, keep: bool) -> None:
    cli.inform(f"No container will run in this demo, because {explanation}")
    cli.inform("\n# Starting a real control plane with simulated nodes. Their pods become ready, but execute nothing.")
    with TemporaryCluster(NODES, containers=False) as cluster:
        cli.echo(f"$ export KNARR_STATE_DIR={shlex.quote(str(cluster.state_dir))}")
        if keep:
            cli.inform(f"# The cluster will keep running. These commands select it and remove it:\n{cluster.keep()}")
        summary = _run_steps(DemoRun(cluster.state_dir, port_offset=0, strict=False), SIMULATED_STEPS)
    cli.inform(f"\nThe nodes were simulated, because {explanation}")
    cli.inform(f"\nNo container ran. {summary}, on simulated nodes.")


def _run_with_containers(state_dir: Path, port_offset: int | None, strict: bool, keep: bool) -> None:
    stage = DemoRun(
        state_dir, free_offset(Layout(state_dir), PORT_OFFSETS) if port_offset is None else port_offset, strict
    )
    _prepare_state_dir(stage)
    cli.inform(f"# The demo's cluster is created in {state_dir} and is removed at the end.")
    if stage.port_offset:
        cli.inform(f"# The default ports are in use: the demo's ports are shifted by {stage.port_offset}.")
    cli.echo(f"$ export KNARR_STATE_DIR={shlex.quote(str(state_dir))}")
    with inside(stage.layout, "ctl demo", need=isolation.Need.PODS):  # the steps connect to the addresses of pods
        try:
            before = leaks.take_snapshot(state_dir)
            create_state_dir(state_dir)
            (state_dir / "demo").touch()
            summary = _run_steps(stage, demo_steps(before))
            cli.inform(f"\n{summary}.")
        finally:
            _clean_up(stage, keep)


def _prepare_state_dir(stage: DemoRun) -> None:
    """Remove the cluster and directory of a killed demo. Refuse a directory with any other content."""
    if not stage.state_dir.exists() or not any(stage.state_dir.iterdir()):
        return
    if not (stage.state_dir / "demo").exists():
        raise CtlError(
            f"{stage.state_dir} is in use and does not belong to a demo: specify an empty directory with --state-dir"
        )
    cli.inform(f"# An earlier demo was interrupted: removing what it left in {stage.state_dir}.")
    _down(stage)


def _run_steps(stage: DemoRun, steps: Sequence[Step]) -> str:
    """Run the steps, and return a summary. Raises Failure."""
    started = time.monotonic()
    for number, step in enumerate(steps, 1):
        _run_step(stage, number, len(steps), step)
    return f"All {len(steps)} steps passed in {time.monotonic() - started:.0f} s"


def _run_step(stage: DemoRun, number: int, total: int, step: Step) -> None:
    cli.inform(f"\n=== Step {number} of {total}: {step.title} ===")
    started = time.monotonic()
    try:
        step.act(stage)
    except (StepFailed, OSError, subprocess.TimeoutExpired, LookupError, ValueError, CtlError) as err:
        cli.echo(f"\nThe components' logs are in {stage.layout.logs} until the demo has cleaned up.", err=True)
        try:
            _print_diagnostics(stage)
        finally:  # the cause comes last, because the diagnostics fill several screens
            cli.echo(f"\nFAILED: step {number} of {total} ({step.title}): {err}", err=True)
        raise Failure(1) from err
    cli.inform(f"# step {number} ok ({time.monotonic() - started:.1f} s)")


def _print_diagnostics(stage: DemoRun) -> None:
    """Print pods, events and the last lines of each log, because they are about to be removed."""
    for args in (("get", "pods", "-o", "wide"), ("events",)):
        result = subprocess.run(stage.argv(*args), env=stage.environment, capture_output=True, text=True, check=False)
        cli.echo("\n".join(["--- ctl " + " ".join(args), *result.stdout.splitlines()[-20:]]), err=True)
    if stage.layout.logs.is_dir():
        for path in sorted(stage.layout.logs.glob("*.log")):
            lines = path.read_text(errors="replace").splitlines()[-8:]
            cli.echo(f"--- {path.name}", err=True)
            for line in lines:
                cli.echo(f"  {line[:300]}", err=True)


def _clean_up(stage: DemoRun, keep: bool) -> None:
    if not keep:
        _down(stage)
    else:
        subprocess.run(stage.argv("down"), env=stage.environment, stdout=subprocess.DEVNULL, check=False)
        cli.inform(f"# kept: {stage.state_dir}")


def _down(stage: DemoRun) -> None:
    """Stop the demo's cluster and remove its directory. Ctrl-C does not interrupt this."""
    if not stage.layout.settings.exists():  # the demo exited before it started a cluster
        (stage.state_dir / "demo").unlink(missing_ok=True)
    result = subprocess.run(
        stage.argv("down", "--purge"),
        env=stage.environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        check=False,
    )
    if result.returncode:
        print(result.stderr, end="", file=sys.stderr)
