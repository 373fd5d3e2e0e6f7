"""``-o``: prints objects as JSON, YAML, names or custom columns, or with a JSONPath or Go template."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.api.kinds import by_message
from knarr.control.commands.output import json_text, list_of, to_yaml
from knarr.ctl.client.objects.resources import full_name
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.flags import FORMATS
from knarr.ctl.lib.printing.templates import fill
lazy from knarr.control.api.custom.status import warnings_of
lazy from knarr.control.api.formats import jsonpath, quantity
lazy from knarr.control.api.serialization.encode import to_json, without_managed_fields
lazy from knarr.control.commands import kyaml

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

EXAMPLES = {
    "jsonpath": "{.metadata.name}",
    "jsonpath-as-json": "{.metadata.name}",
    "go-template": "{{.metadata.name}}",
    "custom-columns": "N:.x",
}
"""Formats that need an argument, each with an example."""
ALIASES = {"template": "go-template", "templatefile": "go-template-file"}
"""Alternative names for output formats."""
DOCUMENTS = ("yaml", "kyaml", "json")
"""The output formats that print whole objects."""


class Output(NamedTuple):
    """A parsed ``-o`` value, with its format, its template or columns, and whether to show managedFields."""

    form: str = ""
    argument: str = ""
    owners: bool = False

    @property
    def is_table(self) -> bool:
        """Whether to print a table with the kind's own columns."""
        return self.form in ("", "wide")

    @property
    def wide(self) -> bool:
        """Whether the format is ``-o wide``."""
        return self.form == "wide"


def parse_output(text: str) -> Output:
    """Parse the value of ``-o``. Raises CtlError for an unknown format or a missing argument."""
    form, equals, argument = text.partition("=")
    form = ALIASES.get(form, form)
    owners = getattr(text, "owners", False)
    if form in ("", "wide", "name", *DOCUMENTS) and not equals:
        return Output(form, owners=owners)
    if form in EXAMPLES:
        if not argument:
            raise CtlError(f"-o {form} needs an argument: {form}={EXAMPLES[form]}")
        return Output(form, argument, owners)
    if form.removesuffix("-file") in EXAMPLES and argument:
        return Output(form.removesuffix("-file"), _template(form, Path(argument)), owners)
    raise CtlError(f'unable to match a printer suitable for the output format "{text}", allowed formats are: {FORMATS}')


def _template(form: str, path: Path) -> str:
    text = read_text(path)
    if form != "custom-columns-file":
        return text
    names, paths = (line.split() for line in [*text.splitlines(), "", ""][:2])
    if not names or len(names) != len(paths):
        raise CtlError(f"{path} must have a line of headers, and then a line with one path for each header")
    return ",".join(f"{name}:{field_path}" for name, field_path in zip(names, paths, strict=True))


def format_objects(output: Output, objects: Sequence[Any], as_list: bool, headers: bool = True) -> str:
    """Render objects in a non-table format. If ``as_list`` is set, even a single object is wrapped in a List."""
    if output.form == "name":
        return "".join(f"{full_name(obj)}\n" for obj in objects)
    items = [document_of(output, obj) for obj in objects]
    document = list_of(items) if as_list else items[0]
    return format_document(output, document, headers)


def document_of(output: Output, obj: ApiObject) -> dict[str, Any]:
    """Convert an object to JSON data. As in kubectl, YAML and JSON output omit managedFields by default."""
    if output.form in DOCUMENTS and not output.owners:
        return without_managed_fields(obj)
    return to_json(obj)


def format_document(output: Output, document: dict[str, Any], headers: bool = True) -> str:
    """Render JSON data as JSON, YAML, KYAML or custom columns, or with a template."""
    if output.form == "json":
        return json_text(document, indent=4) + "\n"
    if output.form == "yaml":
        return to_yaml(document)
    if output.form == "kyaml":
        return kyaml.dump(document)
    return fill(output.form, output.argument, document, headers)


def sort_key(path: str) -> Callable[[Any], tuple[int, Any]]:
    """Return the key function for ``--sort-by``. Missing values sort first, then numbers and quantities, then text."""

    def key(obj: ApiObject) -> tuple[int, Any]:
        try:
            values = jsonpath.find(path, to_json(obj))
        except jsonpath.JSONPathError:
            return (0, 0)
        return _rank(values[0]) if values else (0, 0)

    return key


def _rank(value: Any) -> tuple[int, Any]:
    if isinstance(value, (int, float)):
        return (1, value)
    try:
        return (1, quantity.parse(value))
    except quantity.QuantityError, TypeError:
        return (2, jsonpath.show(value))


def echo_objects(output: Output, objects: Sequence[Any], verb: str, note: str = "") -> str:
    """Return what a command prints after writing objects: lines such as ``pod/x created``, or the ``-o`` format."""
    if output.form:
        return format_objects(output, objects, as_list=len(objects) > 1)
    return "".join(f"{full_name(obj)} {verb}{note}\n" for obj in objects)


def warnings_about(obj: Any) -> str:
    """Return warning lines about the parts of a CRD that the server ignores, or "" for any other kind."""
    if by_message(obj).native != "CustomResourceDefinition":
        return ""
    return "".join(f"Warning: {text}\n" for text in warnings_of(obj))


def dry_run_note(mode: str) -> str:
    """Return the message suffix for a ``--dry-run`` mode, such as `` (server dry run)``."""
    return {"none": "", "client": " (dry run)", "server": " (server dry run)"}[mode]


def is_namespaced(obj: ApiObject) -> bool:
    """Whether objects of this kind are namespaced."""
    return by_message(obj).namespaced
