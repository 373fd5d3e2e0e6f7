"""``ctl explain``: shows the fields of a kind, from the same schemas that the API server publishes."""

import textwrap
from collections.abc import Iterator, Mapping, Sequence

from knarr.control.api.groups.newer import NEWER_FIELD, is_newer_field
from knarr.control.api.kinds import by_message, message_type
from knarr.control.api.openapi import Schema, name_of, schemas_of
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.client.objects.resources import resolve_kind
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored

WIDTH = 76
ENUM_MAX = 4
"""The maximum number of enum values to show for each field, as in kubectl."""

Definitions = Mapping[str, Schema]
"""The OpenAPI schemas that ``$ref`` can point to, keyed by name."""


@cli.command()
def explain(
    context: Context,
    path: str = cli.argument(metavar="TYPE[.FIELD...]"),
    recursive: bool = cli.option("-R", "--recursive", help="Also show nested fields, without descriptions."),
    max_depth: int = cli.option(
        "--max-depth", default=0, metavar="N", help="Levels to show with --recursive; 0 for all."
    ),
    version: str = cli.option(
        "--api-version", default="", metavar="GROUP/VERSION", help="Version of the kind to explain."
    ),
    output: str | None = cli.option("-o", "--output", type=cli.choice("plaintext", "plaintext-openapiv2"), hidden=True),
) -> None:
    """Show the fields of a kind: 'ctl explain pod', 'ctl explain pod.spec.containers'."""
    warn_ignored("in ctl", {f"--output={output}": output == "plaintext-openapiv2"})
    if max_depth < 0:
        raise CtlError("--max-depth must be non-negative")
    if max_depth and not recursive:
        raise CtlError("--max-depth requires --recursive")
    word, *steps = path.split(".")
    with KindDiscovery(context):
        kind = resolve_kind(word)
        if version:
            kind = by_message(message_type(version, kind.kind))
    definitions = schemas_of([kind])
    schema = definitions[name_of(kind)]
    for at, step in enumerate(steps):
        holder = _inner(schema, definitions)
        properties = holder.get("properties", {})
        if step not in properties:
            known = ", ".join(sorted(properties)) or "no fields"
            parent = ".".join([word, *steps[:at]])
            hint = NEWER_FIELD if is_newer_field(_message_of(holder, definitions), step) else f"it has: {known}"
            raise CtlError(f'field "{step}" does not exist in {parent}; {hint}')
        schema = properties[step]
    if kind.group:
        cli.echo(f"GROUP:      {kind.group}")
    cli.echo(f"KIND:       {kind.kind}\nVERSION:    {kind.version}\n")
    if steps:
        cli.echo(f"FIELD: {steps[-1]} <{_type(schema, definitions)}>\n")
    if allowed := _enum(schema):
        cli.echo("\n".join(["ENUM:", *(f"    {value}" for value in allowed), ""]))
    inner = _inner(schema, definitions)
    if lines := _wrap_description(schema) + (_wrap_description(inner) if inner is not schema else []):
        cli.echo("\n".join(["DESCRIPTION:", *lines, ""]))
    if lines := list(_schema_lines(inner, recursive, 1, definitions, max_depth=max_depth)):
        cli.echo("\n".join(["FIELDS:", *lines]))


def _enum(schema: Schema) -> list[str]:
    return [str(value) or '""' for value in schema.get("enum", ())]


def _reference(schema: Schema) -> str:
    """Return the name in a schema's ``$ref``, or an empty string."""
    reference: str = (schema.get("allOf") or [schema])[0].get("$ref", "")
    return reference.rpartition("/")[2]


def _message_of(schema: Schema, definitions: Definitions) -> str:
    """Return the full name of the protobuf message that a schema describes, or an empty string."""
    name = next((name for name in definitions if definitions[name] is schema), "")
    return name.replace("io.k8s.", "k8s.io.", 1)


def _inner(schema: Schema, definitions: Definitions) -> Schema:
    """Unwrap lists, maps and ``$ref`` to find the schema that defines the fields."""
    others = schema.get("additionalProperties")
    nested = schema.get("items") or (others if isinstance(others, dict) else definitions.get(_reference(schema)))
    return _inner(nested, definitions) if nested else schema


def _type(schema: Schema, definitions: Definitions) -> str:
    others = schema.get("additionalProperties")
    if isinstance(others, dict):
        return f"map[string]{_type(others, definitions)}"
    if "items" in schema:
        return f"[]{_type(schema['items'], definitions)}"
    if schema.get("x-kubernetes-int-or-string"):
        return "IntOrString"
    name = _reference(schema)
    type_: str = definitions.get(name, schema).get("type", "object")
    return type_ if type_ != "object" else name.rpartition(".")[2] or "Object"


def _wrap_description(schema: Schema) -> list[str]:
    """Wrap a schema's description into indented lines."""
    lines = schema.get("description", "").splitlines()
    wrapper = textwrap.TextWrapper(WIDTH, break_long_words=False, break_on_hyphens=False)
    return [f"    {part}" for line in lines for part in wrapper.wrap(line) or [""]]


def _schema_lines(
    schema: Schema,
    recursive: bool,
    depth: int,
    definitions: Definitions | None = None,
    ancestors: Sequence[Schema] = (),
    max_depth: int = 0,
) -> Iterator[str]:
    """Yield the output lines for a schema's fields. Recursive schemas are expanded only once."""
    definitions = definitions or {}
    ancestors = (*ancestors, schema)
    for name, field in sorted(schema.get("properties", {}).items()):
        marker = " -required-" if name in schema.get("required", ()) else ""
        yield f"{'  ' * depth}{name}\t<{_type(field, definitions)}>{marker}"
        if allowed := _enum(field):
            yield f"{'  ' * depth}enum: {', '.join(allowed[:ENUM_MAX])}{', ....' if allowed[ENUM_MAX:] else ''}"
        if not recursive:
            yield from _wrap_description(field)
        elif depth != max_depth and (inner := _inner(field, definitions)) not in ancestors:
            yield from _schema_lines(inner, recursive, depth + 1, definitions, ancestors, max_depth)
