"""Control characters in untrusted text are escaped before they reach the terminal."""

from collections.abc import Callable

import pytest

from knarr.control.api.codec import from_json
from knarr.ctl.kubectl.read.events import _table
from knarr.ctl.lib import errors
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import docker_format, formatting, tabwriter
from knarr.ctl.lib.printing.table import render
from knarr.ctl.lib.sanitize import cell, printable

RED = "\x1b[31m"
TITLE = "\x1b]0;mine\x07"
CLEAR = "\x1b[2J\x9b2J"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (f"{RED}red", "^[[31mred"),
        (TITLE, "^[]0;mine^G"),
        (CLEAR, "^[[2J\\u009b2J"),
        ("a\rb\x08\x7f", "a\\rb^H\\u007f"),
        ("two\n\tlines, 🚀 and é", "two\n\tlines, 🚀 and é"),
    ],
)
def test_control_characters_are_escaped(text: str, shown: str) -> None:
    assert printable(text) == shown


def test_a_cell_is_one_line_and_as_wide_as_it_looks() -> None:
    assert cell("first\nNAME   forged") == "first..."
    assert cell("a\tb") == "a b"
    assert render(("NAME", "X"), [(f"{RED}a", "1"), ("日本語🚀", "2")]) == (
        "NAME      X\n^[[31ma   1\n日本語🚀      2\n"  # kubectl counts characters, not columns
    )


@pytest.mark.parametrize("table", [formatting.table, docker_format.table])
def test_container_and_image_tables_escape_control_characters(table: Callable[..., str]) -> None:
    """The command and the name of an image are chosen by its author."""
    text = table([("COMMAND", "NAME"), (f"{RED}run", f"a\nb{CLEAR}")])
    assert "^[[31mrun   " in text and "\x1b" not in text
    assert text.count("\n") == 2


def test_events_descriptions_warnings_and_errors_escape_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    event = from_json(
        {"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "message": f"{RED}a\r\nb", "reason": TITLE}
    )
    assert "\x1b" not in _table([event], False, True) and "^[[31ma\\r\\nb\n" in _table([event], False, True)
    assert tabwriter.layout([f"Message:\t{CLEAR}"]) == "Message:  ^[[2J\\u009b2J\n"
    cli.echo(f"Warning: {RED}", err=True)
    cli.echo(f"{RED}data", raw=True)
    errors.report(errors.CtlError(TITLE))
    out, err = capsys.readouterr()
    assert out == f"{RED}data\n" and err == "Warning: ^[[31m\nerror: ^[]0;mine^G\n"
