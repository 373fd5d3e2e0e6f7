"""Defines the ``ctl dev`` command and runs its top-level steps."""

import errno
import os
import signal
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from os import fsencode
from os.path import abspath
from pathlib import Path

from knarr.ctl.client.advice import flags_repeated
from knarr.ctl.client.command import resolve_files
from knarr.ctl.client.config import NoCluster
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.dev.first_run.interview import Interview
from knarr.ctl.dev.flags import Flags, check_flags
from knarr.ctl.dev.plan.needs import API, find_needs
from knarr.ctl.dev.plan.placement import PODS, choose_place
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.choice import Selection, choose_files
from knarr.ctl.dev.project.questions import UnansweredError
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.supplies import check_needs, report_apis
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import tcp_port
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.projects.cluster import needs_start, start_cluster
from knarr.ctl.projects.origin import Origin, project_id
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.ctl.dev.display.dry_run import print_plan
lazy from knarr.ctl.dev.display.web_status import WebStatus
lazy from knarr.ctl.dev.reset.command import reset_service
lazy from knarr.ctl.dev.session import develop
lazy from knarr.ctl.dev.targets.down import require_same_project, take_down
lazy from knarr.ctl.dev.targets.existing import find_engine, run_in_service
lazy from knarr.ctl.dev.targets.takeover import settle_ownership
lazy from knarr.ctl.local.host.rootless.isolation import require_namespaces


@cli.command()
def dev(
    context: Context,
    services: Sequence[str] = cli.argument(nargs=-1, metavar="[SERVICE...]"),
    files: Sequence[str] = cli.option(
        "-f",
        "--filename",
        "--file",
        multiple=True,
        metavar="FILE",
        help="Deploy this manifest, directory, Helm chart, Compose file or skaffold.yaml; repeatable.",
    ),
    kustomization: str = cli.option(
        "-k", "--kustomize", default="", metavar="DIRECTORY", help="Deploy a kustomization."
    ),
    values: Sequence[str] = cli.option(
        "--values",
        multiple=True,
        metavar="FILE",
        help="A values file for the Helm chart; repeatable.",
    ),
    settings: Sequence[str] = cli.option(
        "--set",
        multiple=True,
        metavar="KEY=VALUE",
        help="Set a value of the Helm chart; repeatable.",
    ),
    release: str = cli.option(
        "--release", default="", metavar="NAME", help="Name of the Helm release [the chart's name]."
    ),
    images: Sequence[str] = cli.option(
        "--image",
        multiple=True,
        metavar="NAME[=PATH]",
        help="Build the image NAME from PATH, which is a directory or a Dockerfile [the current directory].",
    ),
    profiles: Sequence[str] = cli.option(
        "--profile",
        multiple=True,
        metavar="NAME",
        help="Activate a Compose or Skaffold profile; repeatable.",
    ),
    modules: Sequence[str] = cli.option(
        "--module",
        multiple=True,
        commas=True,
        metavar="NAME",
        help="Run only this Skaffold module and its dependencies; repeatable.",
    ),
    logs: Sequence[str] = cli.option(
        "--logs",
        multiple=True,
        metavar="SERVICE",
        help="Show only the logs of this service; repeatable.",
    ),
    no_logs: bool = cli.option("--no-logs", help="Show no logs."),
    run_on: str | None = cli.option("--run-on", type=cli.choice("pods", "engine"), hidden=True),
    exec_service: str | None = cli.option(
        "--exec",
        metavar="SERVICE",
        help="Run a command (given after --) in the service's container, and exit with the command's exit code.",
    ),
    local: str | None = cli.option(
        "--local",
        metavar="SERVICE",
        help="Run a command (given after --) on this host instead of the service's container.",
    ),
    host_ports: Sequence[int] = cli.option(
        "--host-port",
        multiple=True,
        type=tcp_port,
        metavar="PORT",
        help="With --local, let the program connect to this TCP port on the host's localhost; repeatable.",
    ),
    reset: str | None = cli.option(
        "--reset",
        metavar="SERVICE",
        help="Ask for confirmation, delete the service's data, restart the service, and exit.",
    ),
    yes: bool = cli.option("-y", "--yes", help="With --reset, do not ask for confirmation."),
    ask: bool = cli.option("--ask", help="Forget your answers for this directory, and ask the questions again."),
    verbose: bool = cli.option(
        "--verbose", help="Show how the cluster starts, the output of all builds, and each object that is applied."
    ),
    dry_run: bool = cli.option(
        "--dry-run", help="Print what would be built, deployed, watched and forwarded, and why."
    ),
    output: str | None = cli.option("-o", "--output", type=cli.choice("json"), help="Output format for --dry-run."),
    down: bool = cli.option(
        "--down",
        help="Delete the objects that 'ctl dev' created from this directory, and exit. "
        "With -f or -k, do so only if those files define them.",
    ),
    volumes: bool = cli.option("--volumes", help="With --down, also delete the project's volumes and their data."),
    take_over: str | None = cli.option(
        "--take-over",
        metavar="DIRECTORY",
        help="Take ownership of the objects and data that 'ctl dev' deployed from DIRECTORY.",
    ),
) -> None:
    """Build the application in this directory, run it, and update it when you save a file.

    It deploys compose.yaml or skaffold.yaml, or else the project's manifests or chart, with images
    built from its Dockerfiles. It prints URLs, logs and the cause of each failure. A change
    rebuilds the image, unless a rule in compose.yaml or skaffold.yaml syncs the file. The
    application keeps running after Ctrl-C.

    A Compose project runs as Docker containers, and other projects run in the local cluster. It
    starts the cluster if necessary. In a terminal, it asks for any missing settings, and
    remembers your answers.

    If you name services, only those services and their dependencies run. In a terminal, press ? to
    list the keyboard shortcuts.

    \b
        ctl dev
        ctl dev --dry-run
        ctl dev -f k8s/
        ctl dev -f chart/ --values dev.yaml --set replicaCount=2
        ctl dev --exec web -- python manage.py migrate
        ctl dev --local api -- uvicorn app:app --reload
        ctl dev --reset db
        ctl dev --down
    """
    has_command = exec_service is not None or local is not None
    selection = Selection(
        services=() if has_command else services,
        files=resolve_files(files, kustomization),
        values=values,
        settings=settings,
        release=release,
        images=images,
        profiles=profiles,
        modules=modules,
    )
    flags = Flags(
        services=services,
        selection=selection,
        logs=logs,
        no_logs=no_logs,
        run_on=run_on or "",
        exec_service=exec_service,
        local=local,
        host_ports=host_ports,
        reset=reset,
        yes=yes,
        ask=ask,
        verbose=verbose,
        dry_run=dry_run,
        output=output,
        down=down,
        volumes=volumes,
        take_over=take_over,
    )
    with flags_repeated(context):
        _run(context, flags)


def _run(context: Context, flags: Flags) -> None:
    check_flags(flags)
    typed = flags.selection
    namespace = _namespace_of(context)
    interview = Interview(typed, context.namespace, flags.ask, flags.run_on, namespace)
    if flags.run_on == PODS:
        _refuse_compose_on_pods(interview.selection, flags.down)
    if flags.dry_run:
        interview.complete(is_final=True)
        print_plan(interview.selection, namespace, bool(context.namespace), flags.run_on, as_json=bool(flags.output))
        interview.remember(are_builds_ready=False)
        return
    if not flags.down and flags.exec_service is None and flags.reset is None:
        _prepare(context, interview, flags.verbose)
    _require_local_cluster(context)
    if flags.local is not None:
        require_namespaces(context.layout, "--local")
    # SIGTERM needs the same cleanup as Ctrl-C. The dashboard's key q sends it too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:  # nohup has set it to be ignored
        signal.signal(signal.SIGHUP, _leave_closed_terminal)
    client = context.client(blocking=True)
    try:
        run_blocking(client.version())  # fail before the build if the cluster is stopped
        origin = Origin(Path.cwd(), context.current_namespace())
        arguments = [*interview.arguments(typed), "--down"] if flags.down else interview.arguments(interview.selection)
        objects = Objects(client, project_id(*origin), origin, arguments)
        _run_action(context, flags, interview, objects)
    finally:
        run_blocking(client.aclose())


def _refuse_compose_on_pods(selection: Selection, deletes: bool) -> None:
    """Raise CtlError for a Compose project, before the cluster is started or anything is deleted."""
    is_compose = False
    with suppress(CtlError):  # the later steps ask which files to use, or report the problem
        is_compose = choose_files(selection, Path.cwd(), set()).is_compose
    choose_place(is_compose, PODS, deletes)


def _leave_closed_terminal(*_: object) -> None:
    """Clean up as after Ctrl-C, so that the web UI does not keep showing the last status."""
    signal.signal(signal.SIGHUP, lambda *_: None)  # both the shell and the kernel send the signal
    with Path(os.devnull).open("wb") as nowhere:
        for descriptor in (1, 2):
            os.dup2(nowhere.fileno(), descriptor)
    raise KeyboardInterrupt


def _run_action(context: Context, flags: Flags, interview: Interview, objects: Objects) -> None:
    """Run ``--exec``, ``--reset`` or ``--down``. Without these flags, deploy the project and watch its files."""
    selection = interview.selection
    origin = objects.origin
    if flags.exec_service is not None:
        _settle_ownership(context, objects, None, deploys=False)
        run_in_service(context, objects, selection, flags.exec_service, command=flags.services)
    elif flags.reset is not None:
        _settle_ownership(context, objects, None, deploys=False)
        reset_service(context, objects, selection, flags.reset, is_confirmed=flags.yes)
    elif flags.down:
        _settle_ownership(context, objects, flags.take_over, deploys=False)
        if flags.selection.files:
            require_same_project(context, objects, origin, selection)
        # A 'ctl dev' that was killed leaves its status for the web UI behind.
        WebStatus(objects.client, objects.project, origin.namespace).delete()
        take_down(context, objects, origin, selection, flags.volumes, flags.run_on)
    else:
        with _exclusive(context.layout.state_dir, objects.project):
            _settle_ownership(context, objects, flags.take_over, deploys=True)
            _develop(context, flags, interview, objects)


def _prepare(context: Context, interview: Interview, is_verbose: bool) -> None:
    """Ask the setup questions, and then start the cluster if necessary.

    This order avoids starting a cluster for a project that cannot run. A project with custom resources starts the
    cluster earlier, to look up their CRDs.
    """
    is_stopped = needs_start(context)
    if not is_stopped:
        _require_local_cluster(context)

    def check_apis(plan: Plan) -> None:
        if all(need.key.kind != API for need in find_needs(plan, {})):
            return
        if needs_start(context):
            start_cluster(context, is_verbose)
        with KindDiscovery(context):
            report_apis(plan)

    interview.complete(is_final=is_stopped, check_plan=check_apis)
    if is_stopped and needs_start(context):
        start_cluster(context, is_verbose)


def _develop(context: Context, flags: Flags, interview: Interview, objects: Objects) -> None:
    """Run the edit loop, restarting it whenever loading the project requires another answer from the user.

    Some questions arise only at this stage, for example after a chart's dependencies have been fetched.
    """
    has_node_files = read_settings(context.layout).node_files
    interview.ask_for_values(lambda plan: run_blocking(check_needs(objects, has_node_files, plan)))
    while True:
        try:
            develop(context, objects, interview.selection, flags, interview.remember)
            return
        except UnansweredError as err:
            interview.answer(err)


def _namespace_of(context: Context) -> str:
    """Return the current namespace, or "default" if no cluster exists yet."""
    try:
        return context.current_namespace()
    except NoCluster:
        return "default"


def _settle_ownership(context: Context, objects: Objects, take_over: str | None, deploys: bool) -> None:
    origin = objects.origin
    # Links are not resolved, since the recorded path may now be one.
    requested = Path(abspath(take_over)) if take_over else None  # noqa: PTH100
    with ExitStack() as stack:
        if requested and requested != origin.directory:
            other = project_id(requested, origin.namespace)
            stack.enter_context(_exclusive(context.layout.state_dir, other, str(requested)))
        engine = find_engine(context, origin)
        run_blocking(settle_ownership(objects, engine, origin, requested, deploys, context.layout.state_dir))


@contextmanager
def _exclusive(state_dir: Path, project: str, place: str = "this directory") -> Iterator[None]:
    """Hold a lock on a project, so that two ``ctl dev`` processes cannot replace each other's pods.

    The lock is an abstract Unix socket, which leaves no file behind.
    """
    with socket.socket(socket.AF_UNIX) as lock:
        path = state_dir.resolve() / project
        digest = sha256(fsencode(path)).hexdigest()
        try:
            lock.bind(f"\0knarr-dev-{digest}")
        except OSError as err:
            if err.errno != errno.EADDRINUSE:
                raise
            fail(f"'ctl dev' is already running in {place}: stop it, or use another namespace with -n")
        yield


def _require_local_cluster(context: Context) -> None:
    """Raise CtlError unless the local cluster is selected. Other clusters cannot use locally built images."""
    if not context.is_own_cluster() or context.server:
        context.note_other_state_dir()
        fail(
            f"ctl dev deploys only to the cluster of 'ctl up' in {context.layout.state_dir}, "
            f"but {context.target().server} is selected: "
            "omit --context, --server and --kubeconfig, or start that cluster"
        )
