"""The command: chooses a directory and ports for the demo's cluster, runs the steps, and always cleans up."""

import subprocess
import sys
import time
from pathlib import Path

from ctl.connecting.context import Context
from ctl.defaults import STATE_DIR
from ctl.demo import traces
from ctl.demo.stage import Stage, StepFailed
from ctl.demo.steps import Step, story
from ctl.errors import CtlError, Failure
from ctl.lab.offset import free_offset
from ctl.local.rootless.entry import inside
from ctl.local.running.ports import SHIFTS
from ctl.local.state.layout import Layout
from ctl.parsing import cli

DEMO_STATE_DIR = Path(f"{STATE_DIR}-demo")


@cli.command()
@cli.option("--port-offset", type=int, metavar="N", help="Add N to every port; default the first N that is free.")
@cli.option("--strict", is_flag=True, help="Report everything new on the machine at the end as a leak.")
@cli.option("--keep", is_flag=True, help="Keep the state directory (images, logs) afterwards.")
def demo(context: Context, port_offset: int | None, strict: bool, keep: bool) -> None:
    """Tell the whole story, from a Dockerfile to a load-balanced, self-healing service, and check each step.

    The demo has a cluster of its own, in a state directory of its own (knarr-demo beside the default one, or
    --state-dir), which it removes at the end. A cluster that is up already is left alone. Exit code 1 names the step
    that failed.
    """
    state_dir = DEMO_STATE_DIR if context.layout.is_default else context.layout.state_dir.absolute()
    stage = Stage(state_dir, free_offset(Layout(state_dir), SHIFTS) if port_offset is None else port_offset, strict)
    _make_room(stage)
    cli.echo(f"# The demo's cluster lives in {state_dir} and is removed at the end.")
    if stage.port_offset:
        cli.echo(
            f"# Another cluster, or somebody else, has the usual ports: the demo's are shifted by {stage.port_offset}."
        )
    cli.echo(f"$ export KNARR_STATE_DIR={state_dir}")
    with inside(stage.layout, "ctl demo"):  # the steps connect to the addresses of pods
        try:
            _tell(stage)
        finally:
            _clean_up(stage, keep)


def _make_room(stage: Stage) -> None:
    """Remove the cluster and directory of a killed demo. Refuse a directory with any other content."""
    if not stage.state_dir.exists() or not any(stage.state_dir.iterdir()):
        return
    if not (stage.state_dir / "demo").exists():
        raise CtlError(f"{stage.state_dir} is in use and not a demo's: name an empty directory with --state-dir")
    cli.echo(f"# An earlier demo was interrupted: removing what it left in {stage.state_dir}.")
    _down(stage)


def _tell(stage: Stage) -> None:
    before = traces.take(stage.state_dir)
    stage.state_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
    (stage.state_dir / "demo").touch()
    steps = story(before)
    began = time.monotonic()
    for number, step in enumerate(steps, 1):
        _act(stage, number, len(steps), step)
    cli.echo(f"\nAll {len(steps)} steps passed in {time.monotonic() - began:.0f} s.")


def _act(stage: Stage, number: int, total: int, step: Step) -> None:
    cli.echo(f"\n=== Step {number} of {total}: {step.title} ===")
    began = time.monotonic()
    try:
        step.act(stage)
    except (StepFailed, OSError, subprocess.TimeoutExpired, LookupError, ValueError, CtlError) as err:
        cli.echo(f"\nFAILED: step {number} of {total} ({step.title}): {err}", err=True)
        cli.echo(f"The components' logs are in {stage.layout.logs} until the demo has cleaned up.", err=True)
        _show_scene(stage)
        raise Failure(1) from err
    cli.echo(f"# step {number} ok ({time.monotonic() - began:.1f} s)")


def _show_scene(stage: Stage) -> None:
    """Print pods, events and the last lines of each log, because they are about to be removed."""
    for words in (("get", "pods", "-o", "wide"), ("events",)):
        done = subprocess.run(stage.argv(*words), env=stage.environment, capture_output=True, text=True, check=False)
        cli.echo("\n".join(["--- ctl " + " ".join(words), *done.stdout.splitlines()[-20:]]), err=True)
    for path in sorted(stage.layout.logs.glob("*.log")) if stage.layout.logs.is_dir() else ():
        lines = path.read_text(errors="replace").splitlines()[-8:]
        cli.echo(f"--- {path.name}", err=True)
        for line in lines:
            cli.echo(f"  {line[:300]}", err=True)


def _clean_up(stage: Stage, keep: bool) -> None:
    if not keep:
        _down(stage)
    else:
        subprocess.run(stage.argv("down"), env=stage.environment, stdout=subprocess.DEVNULL, check=False)
        cli.echo(f"# kept: {stage.state_dir}")


def _down(stage: Stage) -> None:
    """Stop the demo's cluster and remove its directory. Ctrl-C does not interrupt this."""
    if not stage.layout.settings.exists():  # the demo ended before it started a cluster
        (stage.state_dir / "demo").unlink(missing_ok=True)
    done = subprocess.run(
        stage.argv("down", "--purge"),
        env=stage.environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        check=False,
    )
    if done.returncode:
        print(done.stderr, end="", file=sys.stderr)
