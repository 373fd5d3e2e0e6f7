"""The flags that several commands have in common, as decorators."""

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    Function = Callable[..., Any]

FORMATS = (
    "wide|yaml|kyaml|json|name|jsonpath=TEMPLATE|jsonpath-as-json=TEMPLATE|jsonpath-file=FILE|go-template=TEMPLATE|"
    "go-template-file=FILE|custom-columns=NAME:PATH,...|custom-columns-file=FILE"
)
"""The formats of ``-o`` for commands that print any object."""


CASCADES = ("background", "foreground", "orphan")
"""The values of ``--cascade``. Dependents are deleted after their owner, before their owner, or not at all."""


class Format(str):
    """The value of ``-o``, with any ``--template`` appended as ``FORMAT=TEMPLATE``."""

    owners = False
    """Whether ``--show-managed-fields`` was given."""


def warn_ignored(reason: str, flags: Mapping[str, object]) -> None:
    """Warn that each flag with a truthy value has no effect, giving a ``reason`` such as "without --prune"."""
    for name, is_given in flags.items():
        if is_given:
            cli.echo(f"Warning: {name} has no effect {reason}", err=True)


def refuse_with(other: str, flags: Mapping[str, object]) -> None:
    """Raise CtlError if any of ``flags`` has a truthy value, because it cannot be combined with ``other``."""
    for name, is_given in flags.items():
        if is_given:
            raise CtlError(f"{name} cannot be used with {other}")


def all_namespaces(function: Function) -> Function:
    """Add the ``--all-namespaces`` option to a command."""
    return cli.option("-A", "--all-namespaces", is_flag=True, help="List resources of all namespaces.")(function)


def selectors(function: Function) -> Function:
    """Add ``-l`` and ``--field-selector``."""
    label = cli.option("-l", "--selector", default="", metavar="LABELS", help="Label selector, such as app=web.")
    field = cli.option(
        "--field-selector", default="", metavar="FIELDS", help="Field selector, such as status.phase=Running."
    )
    return label(field(function))


def filenames(function: Function) -> Function:
    """Add the ``-f``, ``-R`` and ``-k`` options, which select manifest files, to a command."""
    files = cli.option(
        "-f",
        "--filename",
        "files",
        multiple=True,
        commas=True,
        metavar="FILE",
        help="Manifest file, directory or URL, or - for stdin.",
    )
    recursive = cli.option("-R", "--recursive", is_flag=True, help="With -f: also process subdirectories.")
    kustomization = cli.option(
        "-k", "--kustomize", "kustomization", default="", metavar="DIRECTORY", help="Process a kustomization directory."
    )
    return files(recursive(kustomization(function)))


def selection(function: Function) -> Function:
    """Add the options that select objects: ``-f``, ``-R``, ``-l``, ``--field-selector`` and ``--all``."""
    everything = cli.option(
        "--all", "everything", is_flag=True, help="Select all objects of these types in the namespace."
    )
    return filenames(selectors(everything(function)))


def deletion(function: Function) -> Function:
    """Add the options that control how objects are deleted, for commands that may delete them."""
    cascade = cli.option("--cascade", type=cli.choice(*CASCADES), default="background", flag_value="background")
    grace = cli.option(
        "--grace-period",
        type=int,
        default=-1,
        metavar="S",
        help="Seconds to allow deleted objects to terminate. Defaults to each object's grace period.",
    )
    wait = cli.option("--wait/--no-wait", default=False, help="Wait until deleted objects are gone.")
    limit = cli.option("--timeout", default="0s", metavar="DURATION", help="Maximum time to wait, or 0 for no limit.")
    return cascade(grace(wait(limit(function))))


def dry_run(function: Function) -> Function:
    """Add ``--dry-run``. Without a value it means ``client``, as it did in kubectl."""
    return cli.option(
        "--dry-run",
        type=cli.choice("none", "client", "server"),
        default="none",
        is_flag=False,
        flag_value="client",
        help="Print the object without storing it: as sent (client), or after defaulting and validation (server).",
    )(function)


def output(formats: str = "json|yaml|name|jsonpath=...") -> Callable[[Function], Function]:
    """Add ``-o``, ``--template`` and ``--show-managed-fields``. The function gets all three as one :class:`Format`."""

    def decorate(function: Function) -> Function:
        def command(*arguments: object, output_format: str, template: str, owners: bool, **values: object) -> object:
            form = Format(_with_template(output_format, template))
            form.owners = owners
            return function(*arguments, output_format=form, **values)

        command.__name__ = function.__name__
        command.__doc__ = function.__doc__
        command.__dict__.update(function.__dict__, __wrapped__=function)  # as functools.wraps, which loads slowly
        form = cli.option("-o", "--output", "output_format", default="", metavar="FORMAT", help=f"One of: {formats}.")
        return form(_TEMPLATE(_OWNERS(command)))

    return decorate


_TEMPLATE = cli.option(
    "--template", default="", metavar="TEMPLATE", help="Template for the -o format. Without -o, it is a Go template."
)
_OWNERS = cli.option(
    "--show-managed-fields", "owners", is_flag=True, help="Keep managedFields in JSON and YAML output."
)


def _with_template(form: str, template: str) -> str:
    """Combine ``-o`` and ``--template`` into ``FORMAT=TEMPLATE``, or warn if the template cannot be used."""
    is_open = not form or ("=" not in form and form.startswith(("go-template", "template", "jsonpath")))
    warn_ignored(
        f"with --output {form.partition('=')[0]}{'=...' if '=' in form else ''}",
        {"--template": template and not is_open},
    )
    return f"{form or 'go-template'}={template}" if template and is_open else form


def validation(function: Function) -> Function:
    """Add the ``--validate`` option, which controls how unknown fields are handled."""
    return cli.option(
        "--validate",
        type=_validation,
        default="strict",
        flag_value="strict",
        metavar="strict|warn|ignore",
        help="Refuse manifests with unknown fields (strict, the default), warn of them, or ignore them.",
    )(function)


def implied_validation(function: Function) -> Function:
    """Add ``--validate`` to a command that reads no manifest, and so never sends an unknown field."""
    return cli.Implied(
        "--validate",
        type=_validation,
        default="strict",
        flag_value="strict",
        metavar="strict|warn|ignore",
        help="Accepted for compatibility with kubectl. It has no effect on this command.",
    )(function)


def save_config(function: Function) -> Function:
    """Add ``--save-config``."""
    return cli.option(
        "--save-config", "saves", is_flag=True, help="Save the manifest in an annotation, as 'ctl apply' does."
    )(function)


def local(function: Function) -> Function:
    """Add the ``--local`` option. When it is given, the command receives None instead of an API client."""
    return cli.option(
        "--local", is_flag=True, help="Modify the objects in the files without contacting the server; print with -o."
    )(function)


def expected_version(function: Function) -> Function:
    """Add ``--resource-version``."""
    return cli.option(
        "--resource-version",
        "version",
        default="",
        metavar="VERSION",
        help="Fail unless the object has this resource version.",
    )(function)


def _validation(text: str) -> str:
    """Parse ``--validate``. As in kubectl, ``true`` means strict and ``false`` means ignore. Raises ValueError."""
    level = {"true": "strict", "false": "ignore"}.get(text, text)
    if level not in ("strict", "warn", "ignore"):
        raise ValueError(f"{text!r} is not one of 'strict' (or 'true'), 'warn', 'ignore' (or 'false')")
    return level


def tcp_port(text: str) -> int:
    """Parse a port number from 1 to 65535. Raises ValueError."""
    if not (text.isdecimal() and 0 < int(text) < 65536):
        raise ValueError(f"{text!r} is not a port: use a number from 1 to 65535")
    return int(text)
