"""Sets up and runs a ``ctl dev`` session, connecting the deployment target, the edit loop and the dashboard."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial

from knarr.containers.dev_projects import claim_notice
from knarr.control.client import Client
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import connect
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.dev.display.dashboard import Dashboard
from knarr.ctl.dev.display.web_status import WebStatus
from knarr.ctl.dev.flags import Flags
from knarr.ctl.dev.local import LocalService
from knarr.ctl.dev.plan.placement import ENGINE, PODS, Placement, choose_placement
from knarr.ctl.dev.plan.plan import Request
from knarr.ctl.dev.project.application import load_compose_project
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.startup import own_annotations, settle_files
from knarr.ctl.dev.targets.engine.resources import Resources
from knarr.ctl.dev.targets.engine.target import Engine
from knarr.ctl.dev.targets.existing import find_engine, presence_on_pods
from knarr.ctl.dev.targets.origin import Origin, image_owner, project_id
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.target import PodTarget
from knarr.ctl.dev.targets.target import Target
from knarr.ctl.lib.console.details import details_hidden
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.loop import Loop
from knarr.rpc.blocking_client import run_blocking

STAYS_ON_PODS = """New Compose projects run on the engine, which behaves as Docker does.
On pods, a container loses the files outside its volumes when it restarts, a service that fails runs again even without
a restart policy, and a service that has completed may run again when the cluster restarts.
To move this project to the engine:
  1. Export its data, for example with 'ctl compose exec -T db pg_dumpall -U postgres > dump.sql'.
  2. Run '{dev} --down', which keeps the volumes, and then '{dev} --run-on engine'.
     To keep migrations from running before the import, add the name of the database's service to that command.
  3. Import the data. When you have checked it, delete the old volumes with '{dev} --down --volumes --run-on pods'."""


def develop(
    context: Context, objects: Objects, selection: Selection, flags: Flags, on_deployed: Callable[[bool], None]
) -> None:
    """Run the edit loop until KeyboardInterrupt. Raises CtlError, ApiError.

    ``on_deployed`` is called repeatedly. Its argument is True if all locally built services are ready.
    """
    client = objects.client
    origin = objects.origin
    owner = image_owner(objects.project)
    release = Release(context.layout.kubeconfig, origin.namespace)
    find_own = partial(own_annotations, client, objects.project)
    with KindDiscovery(context):
        selection, _ = settle_files(selection, origin.directory, release, find_own)
    project = load_compose_project(selection, origin.directory, set())
    placement = _place(context, client, origin, project, flags.run_on)
    about = {
        "name": origin.directory.name,
        "directory": str(origin.directory),
        "runsOn": placement.runs_on,
        "runsOnReason": placement.reason,
    }
    loop = Loop(context, is_quiet=not flags.verbose, owner=owner)
    request = Request(selection, origin.directory, placement, release, context.namespace)
    local_service = None
    if flags.local is not None:
        local_service = LocalService(context, loop, owner, flags.local, flags.services, flags.host_ports)
        request = replace(request, adapt=local_service.adapt)
    target: Target
    if project and placement.runs_on == ENGINE:
        resources = Resources(connect(context), origin, objects.arguments)
        request = replace(request, project_name=_choose_name(resources, project))
        about["composeProject"] = request.project_name
        with details_hidden():
            run_blocking(objects.ensure_namespace(origin.namespace))  # for the status
        target = Engine(context, client, resources, request, loop)
    else:
        target = PodTarget(context, objects, request, loop)
    loop.extension = target.extension
    loop.on_prune = target.remove_unused_images
    web = WebStatus(client, objects.project, origin.namespace)
    web.begin_edit()  # an undo must not revert the takeover that may have come before
    dashboard = Dashboard(web, about, loop, target, on_deployed, owns_terminal=flags.local is None)
    with _leave_on_interrupt(context, loop, target), ExitStack() as stack:
        stack.enter_context(loop.images.protected(owner))
        stack.enter_context(dashboard.attached(flags.verbose, flags.logs, is_muted=flags.no_logs))
        if local_service:
            stack.enter_context(local_service.attached())
            loop.on_change = partial(_poll_local, local_service, target, dashboard)
        loop.run(target)


def _choose_name(resources: Resources, project: Project) -> str:
    """Return the Compose project name to use, and print it if it differs from Compose's default."""
    name = resources.name_for(project)
    if name != project.name:
        report_progress(f"For 'ctl compose', the project is: -p {name}")
    return name


@contextmanager
def _leave_on_interrupt(context: Context, loop: Loop, target: Target) -> Iterator[None]:
    """On Ctrl-C, let the deployment target finish its work in progress before the interrupt propagates."""
    try:
        yield
    except KeyboardInterrupt:
        if target.is_deployed:
            down = _down_command(context)
            report_progress(f"\nThe application keeps running. To delete it, run: {down}")
            target.leave(loop.overlays)
        raise


def _poll_local(local: LocalService, target: Target, dashboard: Dashboard) -> None:
    local.poll(target)
    dashboard.local = local.running
    dashboard.refresh()


def _place(context: Context, client: Client, origin: Origin, project: Project | None, run_on: str) -> Placement:
    """Choose between pods and the Compose engine, and explain a surprising choice to the user."""
    if project is None:
        if run_on == ENGINE:
            fail("--run-on engine needs a Compose project: manifests and charts run on pods")
        return Placement(PODS)
    existing = {PODS: presence_on_pods(client, origin, project)}
    if engine := find_engine(context, origin):
        existing[ENGINE] = engine.presence(project)
    placement = choose_placement(project, run_on, existing, _down_command(context))
    if placement.runs_on == ENGINE and existing[PODS]:
        report_progress(str(placement))
    elif placement.runs_on == PODS and not run_on and claim_notice(context.layout.state_dir, project_id(*origin)):
        command = suggest(f"ctl dev -n {context.namespace}" if context.namespace else "ctl dev")
        report_progress(f"{placement} {STAYS_ON_PODS.format(dev=command)}")
    if placement.warning:
        warn(placement.warning)
    return placement


def _down_command(context: Context) -> str:
    return suggest(f"ctl dev --down -n {context.namespace}" if context.namespace else "ctl dev --down")
