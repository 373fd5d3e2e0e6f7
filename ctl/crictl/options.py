"""Flags that several of crictl's commands share."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.cli import Choice
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.parsing.flags import warn_ignored

Function = Callable[..., Any]


def output(default: str = "table", formats: tuple[str, ...] = ("json", "yaml", "table")) -> Function:
    """Return a decorator that adds the ``--output`` option to a command."""
    return cli.option("-o", "--output", "form", type=cli.choice(*formats), default=default, help="Output format.")


def document(default: str = "json", formats: tuple[str, ...] = ("json", "yaml", "go-template", "table")) -> Function:
    """Return a decorator that adds the ``--output`` and ``--template`` options to a command."""
    return cli.options(
        cli.option(
            *("--template", "template"),
            default="",
            metavar="TEXT",
            help="Go template for -o go-template.",
        ),
        cli.option(
            *("-o", "--output", "form"),
            type=cli.choice(*formats),
            default=default,
            help="Output format.",
        ),
    )


def with_template(values: dict[str, Any]) -> dict[str, Any]:
    """Merge ``-o go-template`` and ``--template TEXT`` into the single output format ``go-template=TEXT``."""
    template = values.pop("template", "")
    warn_ignored("without --output go-template", {"--template": template and values.get("form") != "go-template"})
    return {**values, "form": f"go-template={template}"} if values.get("form") == "go-template" else values


def warn_ignored_filters(ids: Sequence[str], filters: Mapping[str, Any]) -> None:
    """Warn that the filter flags are ignored if the user has also given IDs."""
    names = {"every": "--all", "labels": "--label", "conditions": "--filter"}
    warn_ignored("with IDs", {names.get(name, f"--{name}"): ids and value for name, value in filters.items()})


def warn_ignored_list_flags(form: str, quiet: bool, verbose: bool) -> None:
    """Warn if ``--quiet`` or ``--verbose`` is overridden by another flag."""
    if form != "table":
        warn_ignored(f"with --output {form}", {"--quiet": quiet, "--verbose": verbose})
    elif quiet:
        warn_ignored("with --quiet", {"--verbose": verbose})


quiet_ids = cli.option("-q", "--quiet", is_flag=True, help="Show only IDs.")
quiet_info = cli.option("-q", "--quiet", is_flag=True, help="Do not show verbose information.")
verbose = cli.option("-v", "--verbose", is_flag=True, help="Show every field.")
no_trunc = cli.option("--no-trunc", is_flag=True, help="Show output without truncating the ID.")
by_id = cli.option("--id", "by_id", default="", metavar="ID", help="Filter by id.")
by_name = cli.option("--name", default="", metavar="REGEX", help="Filter by name.")
by_namespace = cli.option("--namespace", default="", metavar="REGEX", help="Filter by pod namespace.")
by_label = cli.option("--label", "labels", multiple=True, metavar="KEY=VALUE", help="Filter by label.")
by_pod = cli.option("-p", "--pod", default="", metavar="ID", help="Filter by pod id.")
by_image = cli.option("--image", default="", metavar="IMAGE", help="Filter by container image.")
latest = cli.option("-l", "--latest", is_flag=True, help="Show only the most recently created.")
last = cli.option(
    "-n", "--last", type=int, default=0, metavar="N", help="Show only the last N created; 0 means no limit."
)
watch = cli.option("-w", "--watch", is_flag=True, help="Repeat continuously.")
seconds = cli.option("-s", "--seconds", type=float, default=1.0, help="Sample duration for CPU usage in seconds.")
runtime_handler = cli.option("-r", "--runtime", default="", metavar="HANDLER", help="Runtime handler to use.")


def duration(text: str) -> float:
    """Convert a duration such as ``2m30s``, or a plain number, to seconds."""
    return float(text) if text.isdecimal() else parse_duration(text)


cancel_timeout = cli.option(
    *("-T", "--cancel-timeout"),
    default=0.0,
    type=duration,
    metavar="DURATION",
    help="Timeout of the request; 0 means no timeout.",
)
pull_timeout = cli.option(
    *("--pull-timeout", "--pt", "pull_timeout"),
    envvar="CRICTL_PULL_TIMEOUT",
    default=0.0,
    type=duration,
    metavar="DURATION",
    help="Timeout of the pull; 0 means no timeout.",
)


def state(*states: str, names: tuple[str, ...] = ("-s", "--state")) -> Function:
    """Return a decorator that adds a ``--state`` filter with the given choices."""
    return cli.option(*names, type=Choice(states, ignores_case=True), help="Filter by state.")


registry_credentials = cli.options(
    cli.option(
        "--creds", envvar="CRICTL_CREDS", default="", metavar="USER[:PASSWORD]", help="Credentials for the registry."
    ),
    cli.option("--auth", envvar="CRICTL_AUTH", default="", metavar="BASE64", help="USER:PASSWORD in base64."),
    cli.option(
        "-u", "--username", default="", metavar="USER", help="User name for the registry; asks for the password."
    ),
)
