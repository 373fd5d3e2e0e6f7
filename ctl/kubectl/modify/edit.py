"""``ctl edit``: opens an object in the user's editor, and sends the changes as a patch."""

import os
import shlex
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Unpack

from knarr.control.api.codec import DecodeError, from_json, typed_in, yaml_documents
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.encode import without_managed_fields
from knarr.control.client import Client, errors
from knarr.control.commands.messages import format_name
from knarr.control.commands.output import to_yaml
from knarr.ctl.client.command import cluster_command, filenames
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.targets import Selection, find_targets
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli

HEADER = """# Please edit the object below. Lines beginning with a '#' will be ignored,
# and an empty file will abort the edit. If an error occurs while saving this file will be
# reopened with the relevant failures.
#
"""


@cluster_command()
@filenames
async def edit(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME..."),
    subresource: str | None = cli.option(
        "--subresource", type=cli.choice("status", "ephemeralcontainers"), help="Edit this subresource."
    ),
    **which: Unpack[Selection],
) -> None:
    """Edit objects in $KUBE_EDITOR, $EDITOR or vi, one at a time."""
    for target in await find_targets(context, client, words, **which):
        await _edit(client, target.kind, target.name, target.namespace, subresource or "")


async def _edit(client: Client, kind: Kind, name: str, namespace: str, subresource: str) -> None:
    before = without_managed_fields(await client.get(kind.message, name, namespace=namespace))
    after = edit_document(before, kind.message)
    if after is None or after == before:
        cli.echo("Edit cancelled, no changes made." if after else "Edit cancelled, saved file was empty.")
        return
    with save_on_failure(to_yaml(after)):
        await client.patch(kind.message, name, merge_patch(before, after), namespace, subresource=subresource)
    cli.echo(f"{format_name(kind, name)} edited")


def edit_document(before: dict[str, Any], message: type[Any]) -> dict[str, Any] | None:
    """Let the user edit ``before``. If the result is invalid, open the editor again, with the errors at the top."""
    text = to_yaml(before)
    error_header = ""
    while True:
        saved = _open_editor(HEADER + error_header + text)
        text = "".join(line for line in saved.splitlines(keepends=True) if not line.startswith("#"))
        if not text.strip():
            return None
        if error_header and HEADER + error_header + text == saved and text == to_yaml(before):
            return before
        try:
            documents = yaml_documents(text)
            from_json(documents[0], message, typed=partial(typed_in(text), 0))
            assert isinstance(documents[0], dict)
            return documents[0]
        except DecodeError as err:
            new_header = "".join(f"# * {path}: {error}\n" for path, error in err.errors) + "#\n"
            if new_header == error_header:  # saved without a change: the user gives up
                with save_on_failure(text):
                    raise CtlError(f"the edited object is not valid: {err}") from err
            error_header = new_header


@contextmanager
def save_on_failure(text: str) -> Iterator[None]:
    """If the block fails to store the object, save the user's text in a file and print its path."""
    try:
        yield
    except errors.ApiError, CtlError:
        with tempfile.NamedTemporaryFile(
            "w", encoding="utf-8", errors="surrogateescape", prefix="ctl-edit-", suffix=".yaml", delete=False
        ) as file:
            file.write(text)
        cli.echo(f'A copy of your changes has been stored to "{file.name}"', err=True)
        raise


def _open_editor(text: str) -> str:
    editor = os.environ.get("KUBE_EDITOR") or os.environ.get("EDITOR") or "vi"
    with tempfile.TemporaryDirectory(prefix="ctl-edit-") as directory:
        path = Path(directory, "object.yaml")
        path.write_text(text, encoding="utf-8", errors="surrogateescape")
        try:
            code = subprocess.call([*shlex.split(editor), str(path)])
        except OSError as err:
            raise CtlError(f'unable to launch the editor "{editor}": {err.strerror} (set EDITOR)') from err
        if code:
            raise CtlError(f'the editor "{editor}" exited with code {code}; nothing was changed')
        return read_text(path)


def merge_patch(before: object, after: object) -> object:
    """The merge patch (RFC 7386) from one JSON value to another."""
    if not (isinstance(before, dict) and isinstance(after, dict)):
        return after
    patch: dict[str, Any] = {key: None for key in before if key not in after}
    for key, value in after.items():
        if key not in before:
            patch[key] = value
        elif before[key] != value:
            patch[key] = merge_patch(before[key], value)
    return patch
