"""The commands for the images of a project: build, pull and push."""

from collections.abc import Sequence
from dataclasses import replace

from knarr.ctl.client.engine import pull as transfers
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.docker.compose.group import PROGRESS, SERVICES, Session, compose_command
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.build.flags import read_agent, read_build_args
from knarr.ctl.projects.compose.build import build as build_images
from knarr.ctl.projects.engine.images import find
from knarr.ctl.projects.progress import report_progress

INCLUDE_DEPS = cli.option("--include-deps", is_flag=True, help="Include the services' dependencies.")
QUIET = cli.option("-q", "--quiet", is_flag=True, help="Print no progress.")


@compose_command("build")
@SERVICES
@cli.option("--no-cache", is_flag=True, help="Do not use the cache.")
@cli.option("--pull", is_flag=True, help="Always pull newer versions of base images.")
@cli.option("--push", is_flag=True, help="Push the images after building them.")
@cli.option("-q", "--quiet", is_flag=True, help="Print only the IDs of the images.")
@PROGRESS
@cli.Implied("--force-rm", is_flag=True, help="Accepted for compatibility. A build never leaves containers behind.")
@cli.Ignored("--parallel", is_flag=True)
def build(
    session: Session,
    names: Sequence[str],
    no_cache: bool,
    pull: bool,
    push: bool,
    quiet: bool,
    progress: str | None,
    force_rm: bool,
    parallel: bool | None,
    arguments: Sequence[str] = cli.option(
        "--build-arg", multiple=True, metavar="NAME[=VALUE]", help="Set a build argument (ARG); repeatable."
    ),
    agents: Sequence[str] = cli.option(
        "--ssh", multiple=True, metavar="default|ID=PATH", help="SSH agent for RUN --mount=type=ssh; repeatable."
    ),
    with_dependencies: bool = cli.option("--with-dependencies", help="Also build the services' dependencies."),
) -> None:
    """Build the images of the services."""
    project = session.project(names).choose(names, with_dependencies)
    session.set_progress(progress)
    flags = replace(
        session.build_flags,
        build_args=read_build_args(arguments),
        agents=dict(map(read_agent, agents)),
        no_cache=no_cache,
        pull=pull,
        push=push,
        quiet=quiet or session.is_quiet,
    )
    buildable = [name for name, service in project.services.items() if "build" in service]
    build_images(session.context, project, buildable, flags)


@compose_command("pull")
@SERVICES
@INCLUDE_DEPS
@QUIET
def pull(
    session: Session,
    names: Sequence[str],
    include_deps: bool,
    quiet: bool,
    policy: str | None = cli.option(
        "--policy", type=cli.choice("missing", "always"), help="Use this policy instead of each service's pull_policy."
    ),
    ignore_buildable: bool = cli.option("--ignore-buildable", help="Skip the services that have a build section."),
    ignores_failures: bool = cli.option("--ignore-pull-failures", help="Succeed even if some images cannot be pulled."),
) -> int:
    """Pull the images of the services. If an image can be built instead, a failed pull is only a warning."""
    project = session.project(names).choose(names, include_deps)
    buildable = {project.image_of(name) for name, service in project.services.items() if "build" in service}
    quiet = quiet or session.is_quiet
    attempted = set()
    has_failed = False
    for name, service in project.image_users():
        image = service.get("image")
        platform = project.platform_of(service)
        if not image or (image, platform) in attempted or (ignore_buildable and image in buildable):
            continue
        try:
            if _needs_pull(session, image, policy or service.get("pull_policy", "always")):
                attempted.add((image, platform))
                if not quiet:
                    report_progress(f"Image {image} Pulling")
                transfers.pull(session.client, image, platform, quiet)
        except DaemonError as err:
            is_error = not ignores_failures and image not in buildable
            has_failed |= is_error
            report_progress(f'{"error" if is_error else "Warning"}: service "{name}": cannot pull {image}: {err}')
    return int(has_failed)


def _needs_pull(session: Session, image: str, policy: str) -> bool:
    """Return whether a pull policy requires a pull. As in Compose, ``missing`` still pulls the ``latest`` tag."""
    if policy == "missing":
        return transfers.with_default_tag(image).endswith(":latest") or not find(session.client.inspect_image, image)
    return policy not in ("never", "build")


@compose_command("push")
@SERVICES
@INCLUDE_DEPS
@QUIET
def push(
    session: Session,
    names: Sequence[str],
    include_deps: bool,
    quiet: bool,
    ignores_failures: bool = cli.option("--ignore-push-failures", help="Succeed even if some images cannot be pushed."),
) -> int:
    """Push the images of the services that have both an image name and a build section.

    \b
        ctl compose push web
    """
    project = session.project(names).choose(names, include_deps)
    quiet = quiet or session.is_quiet
    has_failed = False
    for name, service in project.services.items():
        if "build" not in service or not service.get("image"):
            if not quiet:
                report_progress(f"Service {name} Skipped, because it does not have both image and build")
            continue
        for image in (service["image"], *service["build"].get("tags", ())):
            try:
                transfers.push(session.client, image, quiet)
            except DaemonError as err:
                has_failed = True
                level = "Warning" if ignores_failures else "error"
                report_progress(f'{level}: service "{name}": cannot push {image}: {err}')
    return int(has_failed and not ignores_failures)
