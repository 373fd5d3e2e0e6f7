"""The ``ctl intercept`` command."""

import os
import shutil
import signal
import socket
from collections.abc import Sequence
from functools import partial
from pathlib import PurePath

from knarr.cri_runtime.linux.process import prctl
from knarr.ctl.client.advice import why_command
from knarr.ctl.client.context import Context
from knarr.ctl.intercept import rules
from knarr.ctl.intercept.cluster_access import Cluster
from knarr.ctl.intercept.program import Program, User
from knarr.ctl.intercept.runtimes import Runtimes
from knarr.ctl.intercept.session import Session
from knarr.ctl.intercept.workloads import PROTOCOLS, find_workload
from knarr.ctl.lib.defaults import INTERCEPT_PARENT_VARIABLE
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.parsing.flags import tcp_port
from knarr.ctl.local.host.rootless.isolation import require_namespaces
from knarr.formats.units import is_number
from knarr.linux.constants import PR_SET_PDEATHSIG


@cli.command()
def intercept(
    context: Context,
    container: str = cli.option(
        "-c", "--container", default="", help="Container name; default the pod's default or first container."
    ),
    ports: Sequence[str] = cli.option(
        "--port",
        multiple=True,
        metavar="PORT[/udp]",
        help="Also route this port's traffic to the program, even if it listens only on localhost; repeatable.",
    ),
    host_ports: Sequence[int] = cli.option(
        "--host-port",
        multiple=True,
        type=tcp_port,
        metavar="PORT",
        help="Forward this TCP port from the program's localhost to the host's localhost; repeatable.",
    ),
    timeout: str = cli.option(
        "--timeout", default="2m", metavar="TIME", help="How long to wait for the container; 0 means no timeout."
    ),
    name: str = cli.argument(metavar="TYPE/NAME"),
    command: Sequence[str] = cli.argument(nargs=-1, metavar="-- COMMAND [ARG...]"),
) -> int:
    """Run a program of this host in the place of a workload's container, and exit with its code.

    The program has your files, toolchain and terminal, and the container's variables, volumes, service account, network
    and traffic. A debugger's port opens on this host's localhost. When the program ends, the container starts again.

    \b
        ctl intercept deployment/operator -- go run ./cmd
        ctl intercept deployment/web -- node --inspect server.js
        ctl intercept container/shop-api-1 -- uvicorn app:app --reload
    """
    if not command:
        fail(f"specify the program to run, such as: ctl intercept {name} -- python app.py")
    if not shutil.which(command[0]):
        fail(f"cannot run {command[0]}: this host has no such program. Check its name, and your PATH")
    requested = {parse_port(port) for port in ports}
    timeout_s = parse_duration(timeout) or float("inf")
    require_namespaces(context.layout, "ctl intercept")
    runtimes = Runtimes(context)
    workload = find_workload(context, name, container, runtimes)
    why = why_command(workload.name, workload.namespace, context)
    user = User.current()
    cluster = Cluster(str(context.layout.state_dir.absolute()), workload.namespace)
    # Arguments may contain secrets, and everyone who may read the pod sees this.
    description = f"{PurePath(command[0]).name} on the host {socket.gethostname()} (ctl intercept, pid {os.getpid()})"
    runtimes.become_root()
    is_under_dev = INTERCEPT_PARENT_VARIABLE in os.environ
    _exit_with_parent()
    program = Program(command, user, cluster, host_ports)
    runtimes.prepare_request(program.pid, description, rules.forwardable_ports(workload.ports, requested))
    session = Session(workload, runtimes, program, is_under_dev)
    replica = session.take_over(timeout_s, why)
    cli.echo(f"{workload.name} is served by {command[0]} on this host", err=True)
    if workload.note:
        cli.echo(f"Note: {workload.note}", err=True)
    gets_traffic = partial(rules.gets_traffic, declared=workload.ports, requested=requested)
    return session.run(replica, partial(gets_traffic, is_host_network=replica.is_host_network), set(host_ports))


def _exit_with_parent() -> None:
    """If ``ctl dev`` started this process, ask the kernel for a SIGTERM when ``ctl dev`` exits.

    Call this after changing the user namespace, because that change clears the request.
    """
    if parent := os.environ.pop(INTERCEPT_PARENT_VARIABLE, ""):
        prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
        if parent != str(os.getppid()):
            fail("'ctl dev' has exited")


def parse_port(text: str) -> rules.ServicePort:
    """Parse ``8000`` or ``53/udp`` into a protocol and a port number. Raises CtlError."""
    number, _, protocol = text.partition("/")
    if not (is_number(number) and 0 < int(number) < 65536 and protocol.lower() in PROTOCOLS):
        fail(f"--port {text} is not a valid port: use a number from 1 to 65535, such as 8000 or 53/udp")
    return PROTOCOLS[protocol.lower()], int(number)
