"""The commands that only read a project's files: config and convert."""

import json
from collections.abc import Iterable, Sequence
from pathlib import Path

from knarr.ctl.client.context import is_listening
from knarr.ctl.docker.compose.config_output import printed_project, printed_template, variables_of
from knarr.ctl.docker.compose.group import SERVICES, Session, compose_command, print_lines
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with, warn_ignored
from knarr.ctl.projects.compose.project import Project, check_container_names
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.progress import report_progress
from knarr.storage.files import writing_privately
lazy from knarr.control.commands.yaml_output import dump
lazy from knarr.ctl.lib.printing.docker_format import format_rows
lazy from knarr.ctl.projects.compose.export import Export
lazy from knarr.ctl.projects.watch.images import image_config

OUTPUT = cli.option("-o", "--output", type=cli.PATH, metavar="FILE", help="Write to FILE [stdout].")
LISTS = ("services", "volumes", "networks", "profiles", "images")
VARIABLE_COLUMNS = {
    "Name": "NAME",
    "Required": "REQUIRED",
    "DefaultValue": "DEFAULT VALUE",
    "PresenceValue": "ALTERNATE VALUE",
}


@compose_command("config")
@SERVICES
@OUTPUT
@cli.options(*(cli.option(f"--{kind}", is_flag=True, help=f"List the {kind}.") for kind in LISTS))
@cli.option("--environment", is_flag=True, help="List the values that are available for interpolation.")
@cli.option("--variables", is_flag=True, help="List the variables that the files use, with their defaults.")
def config(
    session: Session,
    names: Sequence[str],
    output: Path | None,
    form: str | None = cli.option(
        "--format", type=cli.choice("yaml", "json"), default="yaml", help="Output format [yaml]."
    ),
    quiet: bool = cli.option("-q", "--quiet", help="Only validate the files."),
    no_interpolate: bool = cli.option("--no-interpolate", help="Merge the files, but leave their variables in place."),
    no_env_resolution: bool = cli.option("--no-env-resolution", help="Do not read the env files of the services."),
    no_path_resolution: bool = cli.option("--no-path-resolution", help="Do not make relative paths absolute."),
    no_normalize: bool = cli.option("--no-normalize", help="Do not add implied settings, such as the default network."),
    no_consistency: bool = cli.option(
        "--no-consistency", help="Skip consistency checks, such as for undefined volumes."
    ),
    **lists: bool,
) -> None:
    """Print the project as one file, with variables interpolated and short syntax expanded."""
    if "form" not in session.context.given_options:
        form = None  # without the flag, --variables prints a table
    listed, *others = [kind for kind, is_set in lists.items() if is_set] or [""]
    if listed:
        ignored = {"--output": output, "--format": form and listed != "variables"}
        warn_ignored(f"with --{listed}", {f"--{kind}": True for kind in others} | ignored)
    if listed == "variables" or no_interpolate:
        warn_ignored("without interpolation", {"SERVICE": names})
        template = session.uninterpolated(resolves_paths=not no_path_resolution, normalizes=not no_normalize)
        model = printed_template(template)
        if listed:
            _list_template(model, listed, form)
        elif not quiet:
            _write(_format(model, form), output)
        return
    project = session.project(
        names,
        is_for_printing=True,
        reads_env_files=not (no_env_resolution or listed),
        checks_consistency=not no_consistency,
        resolves_paths=not no_path_resolution,
        normalizes=not no_normalize,
    )
    project = project.choose(names) if names else project
    model = printed_project(project, form == "json", session.has_all_resources)
    if listed:
        print_lines(sorted(_list_items(project, model, listed)))
        return
    if not no_consistency:
        check_container_names(project)
    if not quiet:
        _write(_format(model, form).replace("$", "$$"), output)


def _list_items(project: Project, model: Data, kind: str) -> Iterable[str]:
    if kind == "profiles":
        services = (project.services | project.inactive).values()
        return {name for service in services for name in service.get("profiles", ())}
    if kind == "images":
        return {service.get("image") or project.image_of(name) for name, service in project.image_users()}
    if kind == "environment":
        return [f"{name}={value}" for name, value in project.variables.items()]
    return list(model.get(kind, ()))


def _list_template(model: Data, kind: str, form: str | None) -> None:
    if kind != "variables":
        refuse_with("--no-interpolate", {f"--{kind}": kind not in ("services", "volumes", "networks")})
        print_lines(sorted(model.get(kind, ())))
        return
    try:
        variables = variables_of(model)
    except ValueError as err:
        fail(f"{err}; 'ctl compose config' shows which key it is")
    if form == "yaml":
        variables = {name: {key.lower(): value for key, value in row.items()} for name, row in variables.items()}
    if form:
        _write(_format(variables, form), None)
    else:
        rows = [row | {"Required": json.dumps(row["Required"])} for row in variables.values()]
        cli.echo(format_rows(rows, "", VARIABLE_COLUMNS), nl=False)


def _format(data: Data, form: str | None) -> str:
    text = json.dumps(data, indent=2)
    return text + "\n" if form == "json" else dump(json.loads(text))


@compose_command("convert")
@SERVICES
@OUTPUT
@cli.option(
    "--fill-with-shell",
    is_flag=True,
    help="Fill new volumes from the image with an init container, for other clusters. The images need a shell.",
)
def convert(session: Session, names: Sequence[str], output: Path | None, fill_with_shell: bool) -> None:
    """Convert the project to manifests for a cluster. Settings that are omitted cause warnings.

    \b
        ctl compose convert -o app.yaml
    """
    socket = str(session.context.layout.runtime_socket)

    def find_image(name: str) -> Data:
        # The runtime is not started for this, because it would also start containers.
        return image_config(f"unix://{socket}", name) if is_listening(socket) else {}

    conversion = Export(session.project(names).choose(names), find_image, fill_with_shell)
    _write(conversion.text(), output)
    for note in conversion.notes:
        report_progress(f"Warning: {note}")


def _write(text: str, output: Path | None) -> None:
    if output:
        with writing_privately(output) as file:
            file.write(text.encode())
    else:
        cli.echo(text, nl=False, raw=True)
