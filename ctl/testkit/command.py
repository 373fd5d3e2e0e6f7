"""``ctl test-cluster``: runs a command, such as a test suite in any language, with a temporary cluster."""

import os
import shlex
import signal
import tempfile
import warnings
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NoReturn

from knarr.containers.leniencies import WARNING
from knarr.ctl.client.context import Context
from knarr.ctl.envtest.assets import variables_of, write_assets
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.local.state.isolation import last_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.setting_fields import flag
from knarr.ctl.testkit.cluster import TemporaryCluster
from knarr.ctl.testkit.docker_run import DockerRun
from knarr.ctl.testkit.environment import PROPERTIES, apply_variables, hide_other_daemon, selects_other_daemon
from knarr.ctl.testkit.portability import recorded_leniencies
from knarr.ctl.testkit.rest import RestClient
from knarr.ctl.testkit.snapshots.metadata import check_destination
from knarr.processes.child import Child

NEVER_STARTED = (
    "warning: the command never started knarr's kube-apiserver, so nothing was tested with knarr. In the suite's "
    "envtest.Environment, turn off DownloadBinaryAssets and UseExistingCluster, and leave the API server's Path empty. "
    "If 'go test' printed cached results, add -count=1."
)


@cli.command("test-cluster", options_first=True)
@flag("node_specs")
def test_cluster(
    context: Context,
    node_specs: tuple[str, ...] | None,
    no_containers: bool = cli.option(
        "--no-containers", help="Simulate pods instead of running containers. This needs no privileges."
    ),
    docker_only: bool = cli.option(
        "--docker-only", help="Provide only Docker's API, without Kubernetes. The engine starts when it is first used."
    ),
    nodes: int = cli.option(
        "--nodes", type=cli.at_least(1), default=1, metavar="N", help="Number of nodes; default 1."
    ),
    kubernetes: str = cli.option(
        "--kubernetes",
        default="",
        metavar="VERSION|DIR",
        help="Run Kubernetes' own control plane, as 'ctl up --kubernetes' does.",
    ),
    snapshot: Path | None = cli.option(
        "--snapshot", type=cli.PATH, metavar="DIR", help="Start with a copy of the cluster that was saved in DIR."
    ),
    save: Path | None = cli.option(
        "--save", type=cli.PATH, metavar="DIR", help="If the command succeeds, save objects, images and volumes in DIR."
    ),
    remove: Path | None = cli.option(
        "--remove",
        type=cli.PATH,
        metavar="DIR",
        help="Only remove a cluster that 'pytest --knarr-keep-failed' has kept.",
    ),
    envtest: bool = cli.option(
        "--envtest",
        help="Instead of starting a cluster, let each Go test suite start its own API server, as with 'ctl envtest'.",
    ),
    words: Sequence[str] = cli.argument(nargs=-1, metavar="[-- COMMAND [ARG...]]"),
) -> int:
    """Run a command with a temporary cluster: 'ctl test-cluster --no-containers -- npm test'.

    The command gets KUBECONFIG, DOCKER_HOST and envtest's USE_EXISTING_CLUSTER, and its exit code is returned. Without
    a command, the variables are printed, and the cluster runs until Ctrl-C. Your own cluster is not changed.
    With --no-containers there is no engine, so DOCKER_HOST is unset.
    """
    command = [*words[1:]] if [*words[:1]] == ["--"] else [*words]
    shaping = {"--nodes": nodes > 1, "--node-spec": node_specs, "--snapshot": snapshot, "--save": save}
    shaping["--kubernetes"] = bool(kubernetes)
    if docker_only:
        others = {"--no-containers": no_containers, "--envtest": envtest, "--remove": remove}
        refuse_with("--docker-only", {**shaping, **others})
    if remove:
        refuse_with("--remove", {**shaping, "--no-containers": no_containers, "--envtest": envtest, "COMMAND": command})
        TemporaryCluster.remove(remove)
        cli.echo(f"removed {remove}")
        return 0
    if envtest:
        refuse_with("--envtest", shaping)
        return _run_with_envtest(command)
    if save:
        if not command:
            raise CtlError(f"--save needs a command that prepares the cluster, as in '--save {save} -- ./prepare.sh'")
        check_destination(save)
    if context.state_dir:
        os.environ["KNARR_STATE_DIR"] = str(context.state_dir)  # its images are shared
        if not no_containers and not os.path.lexists(context.state_dir):
            cli.echo(f"warning: the test cluster starts without your images: there is no {context.state_dir}", err=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if docker_only:
        return _run_with_docker(command)
    cluster = TemporaryCluster(
        nodes, not no_containers, node_specs=node_specs or (), snapshot=snapshot, kubernetes=kubernetes
    )
    with ExitStack() as stack:
        with warnings.catch_warnings(record=True, action="always", category=UserWarning) as caught:
            stack.enter_context(cluster)
        for warning in caught:
            cli.echo(f"warning: {warning.message}", err=True)
        if announcement := last_isolation(Layout(cluster.state_dir)).announcement():
            cli.echo(f"note: {announcement}", err=True)
        if command:
            api = RestClient(Layout(cluster.state_dir))
            apply_variables(os.environ, cluster.env)
            if cluster.containers:
                apply_variables(os.environ, hide_other_daemon(cluster.state_dir.parent, stack))
            code = _run(command)
            for message in recorded_leniencies(api, set()):
                cli.echo(WARNING + message, err=True)
            if save and not code:
                signal.signal(signal.SIGINT, signal.default_int_handler)
                signal.signal(signal.SIGTERM, signal.default_int_handler)
                cluster.save(save, resume=False)
                cli.echo(f"saved the cluster in {save}", err=True)
            return code
        _print_and_wait(cluster.env, "cluster")


def _run_with_docker(command: list[str]) -> int:
    with ExitStack() as stack:
        run = DockerRun.start()
        stack.callback(run.release if command else run.close)
        run.prepare()
        if not command:
            _print_and_wait(run.env, "Docker engine")
        apply_variables(os.environ, run.env | hide_other_daemon(run.directory, stack))
        code = _run(command)
        if code and (report := run.exited_containers()):
            cli.echo(f"\n{report}", err=True)
        for warning in run.warnings():
            cli.echo(f"warning: {warning}", err=True)
        return code


def _print_and_wait(variables: Mapping[str, str | None], what: str) -> NoReturn:
    lines = [f"export {name}={shlex.quote(value)}" for name, value in variables.items() if value]
    lines += [f"unset {name}" for name, value in variables.items() if not value and name in os.environ]
    print("\n".join(lines), flush=True)
    if variables["DOCKER_HOST"] and selects_other_daemon():
        cli.echo(f"warning: Testcontainers prefers the daemon in ~/{PROPERTIES}: remove tc.host there", err=True)
    cli.echo(f"The {what} is ready. Press Ctrl-C to remove it.", err=True)
    while True:
        signal.pause()


def _run_with_envtest(command: list[str]) -> int:
    if not command:
        raise CtlError("--envtest needs a command, as in 'ctl test-cluster --envtest -- go test ./...'")
    with tempfile.TemporaryDirectory(prefix="knarr-envtest-") as directory:
        report = Path(directory, "report")
        apply_variables(os.environ, variables_of(write_assets(Path(directory), report)))
        code = _run(command)
        if report.exists():
            for line in dict.fromkeys(report.read_text("utf-8").splitlines()):
                cli.echo(f"kube-apiserver: {line}", err=True)
        else:
            cli.echo(NEVER_STARTED, err=True)
        return code


def _run(command: list[str]) -> int:
    try:
        child = Child(command)
    except OSError as err:
        raise CtlError(f"cannot run {command[0]}: {err.strerror}") from err
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the terminal sends it to the command, too
    signal.signal(signal.SIGTERM, lambda *_: child.terminate())
    code = child.wait()
    return code if code >= 0 else 128 - code
