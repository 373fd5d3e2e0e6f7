"""``ctl test-cluster``: runs a command, such as a test suite in any language, with a temporary cluster."""

import os
import shlex
import signal
import subprocess
from collections.abc import Sequence

from ctl.client.context import Context
from ctl.lib.errors import CtlError
from ctl.lib.parsing import cli
from ctl.testkit.cluster import TemporaryCluster
from ctl.testkit.environment import apply_variables


@cli.command("test-cluster", options_first=True)
def test_cluster(
    context: Context,
    no_containers: bool = cli.option(
        "--no-containers", help="Simulate pods on hollow nodes, which needs no privileges."
    ),
    nodes: int = cli.option(
        "--nodes", type=cli.at_least(1), default=1, metavar="N", help="Number of nodes; default 1."
    ),
    words: Sequence[str] = cli.argument(nargs=-1, metavar="[-- COMMAND [ARG...]]"),
) -> int:
    """Run a command with a temporary cluster: 'ctl test-cluster --no-containers -- go test ./...'.

    The command gets KUBECONFIG, DOCKER_HOST and envtest's USE_EXISTING_CLUSTER, and its exit code is returned. Without
    a command, the variables are printed, and the cluster runs until Ctrl-C. Your own cluster is not changed.
    With --no-containers there is no engine, so DOCKER_HOST is unset.
    """
    command = [*words[1:]] if [*words[:1]] == ["--"] else [*words]
    if context.state_dir:
        os.environ["KNARR_STATE_DIR"] = str(context.state_dir)  # its images are shared
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with TemporaryCluster(nodes, containers=not no_containers) as cluster:
        if command:
            apply_variables(os.environ, cluster.env)
            return _run(command)
        lines = [f"export {name}={shlex.quote(value)}" for name, value in cluster.env.items() if value]
        lines += [f"unset {name}" for name, value in cluster.env.items() if not value and name in os.environ]
        print("\n".join(lines), flush=True)
        cli.echo("The cluster is ready. Press Ctrl-C to remove it.", err=True)
        while True:
            signal.pause()


def _run(command: list[str]) -> int:
    try:
        child = subprocess.Popen(command)
    except OSError as err:
        raise CtlError(f"cannot run {command[0]}: {err.strerror}") from err
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the terminal sends it to the command, too
    signal.signal(signal.SIGTERM, lambda *_: child.terminate())
    code = child.wait()
    return code if code >= 0 else 128 - code
