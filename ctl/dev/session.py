"""Sets up and runs a ``ctl dev`` session, connecting the deployment target, the edit loop and the dashboard."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial

from knarr.containers.dev_projects import read_records
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import connect
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.dev.display.dashboard import Dashboard
from knarr.ctl.dev.display.web_status import WebStatus
from knarr.ctl.dev.flags import Flags
from knarr.ctl.dev.local import LocalService
from knarr.ctl.dev.plan.placement import choose_place
from knarr.ctl.dev.plan.plan import Request, make_plan
from knarr.ctl.dev.project.application import load_compose_project
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.startup import own_annotations, settle_files
from knarr.ctl.dev.targets.engine.resources import Resources
from knarr.ctl.dev.targets.engine.target import Engine
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.target import PodTarget
from knarr.ctl.dev.targets.target import Target
from knarr.ctl.lib.console.details import details_hidden
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.old_claims.move import move_data, record_old_pods
from knarr.ctl.projects.origin import image_owner
from knarr.ctl.projects.progress import report_progress
from knarr.ctl.projects.watch.loop import Loop
from knarr.rpc.blocking_client import run_blocking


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
    runs_on = choose_place(project is not None, flags.run_on)
    about = {
        "name": origin.directory.name,
        "directory": str(origin.directory),
        "runsOn": runs_on,
    }
    loop = Loop(context, is_quiet=not flags.verbose, owner=owner)
    request = Request(selection, origin.directory, runs_on, release, context.namespace)
    local_service = None
    if flags.local is not None:
        local_service = LocalService(context, loop, owner, flags.local, flags.services, flags.host_ports)
        request = replace(request, adapt=local_service.adapt)
    target: Target
    if project:
        resources = Resources(connect(context), origin, objects.arguments)
        request = replace(request, project_name=_choose_name(resources, project))
        about["composeProject"] = request.project_name
        _move_old_claims(context, objects, resources, request)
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


def _move_old_claims(context: Context, objects: Objects, resources: Resources, request: Request) -> None:
    """Move the project's data to the engine, if an earlier version of knarr ran the project on pods."""
    state_dir = context.layout.state_dir
    record_old_pods(state_dir, objects.client, objects.project, objects.origin)
    if objects.project in read_records(state_dir):
        project = make_plan(request, set()).project
        resources.check(project)  # the volumes with the project's names may belong to another project
        move_data(context, resources.client, project, objects.project)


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


def _down_command(context: Context) -> str:
    return suggest(f"ctl dev --down -n {context.namespace}" if context.namespace else "ctl dev --down")
