"""Messages fit a terminal, their commands and URLs stay whole, and piped output is left alone."""

import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.emulated_terminal import COLUMNS, in_terminal

from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.wrapping import wrap

PROSE = "the node's disk is full, and the pods' volumes cannot grow"


@pytest.mark.parametrize(
    ("template", "whole"),
    [
        ("To fix it, run: {}", "ctl down && ctl up --node-files"),
        ("Run: {}", "unknown-program move a to b"),
        ("To delete it: {}. Then try again.", "ctl delete secret/db -n shop"),
        ("and {} shows why", "'ctl why pod/a'"),
        ("or run: {}", """echo '{"a": "b, c. The d"}' | ctl create -f -"""),
        ("use {} for that", 'eval "$(ctl env)"'),
        ("The same: {}", "KEY=... ctl dev -f . -f b"),
        ("add: {}", "--set a.b=false"),
        ("run: {}", "cd a; docker build . -t b"),
        ("see {} for more", "https://example.test/a-b/c-d?e=f"),
    ],
)
def test_commands_and_urls_stay_whole_at_every_width(template, whole):
    for columns in range(20, 130):
        lines = wrap(f"error: {PROSE}. {template.format(whole)}", columns).split("\n")
        assert any(whole in line for line in lines)
        assert all(len(line) <= columns or line.strip(" .") == whole for line in lines)


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("error: helm is not installed on this host", ["error: helm is not", "  installed on this", "  host"]),
        ("  1) deploy api, web, db", ["  1) deploy api,", "     web, db"]),
        ("Should this file be created? ", ["Should this file be", "created? "]),
        ('got "one two three four five six"', ['got "one two three', 'four five six"']),
        ("日本語 日本語 日本語 日本語", ["日本語 日本語 日本語", "日本語"]),
    ],
)
def test_lines_break_between_words(text, lines):
    assert wrap(text, 20).split("\n") == lines


@given(st.lists(st.sampled_from(["ctl", "run:", "the", "'", '"', " ", " ", "\n", "-", "."]), max_size=60))
def test_only_white_space_changes(parts):
    text = "".join(parts)
    assert wrap(text, 10).split() == text.split()


PROGRAM = """
import sys
from knarr.ctl.dev.display.screen import Screen
from knarr.ctl.lib.errors import CtlError, report
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.progress import warn
text = sys.argv[1]
cli.inform(text)
cli.echo(text, err=True)
report(CtlError(text))
with Screen().attached(print):
    warn(text)
cli.echo("12345 " * 50)
print("done")
input()
"""


def test_every_kind_of_message_is_wrapped_in_a_terminal_but_data_is_not():
    with in_terminal([sys.executable, "-c", PROGRAM, "unbreakable " * 50]) as terminal:
        terminal.expect("done")
        assert terminal.text().count("unbreakable") == 4 * 50
        assert ("12345 " * 50)[:COLUMNS] in terminal.text()


def test_piped_messages_are_not_wrapped(capfd, monkeypatch):
    monkeypatch.setenv("COLUMNS", "20")
    cli.inform(PROSE * 3)
    cli.echo(PROSE * 3, err=True)
    assert tuple(capfd.readouterr()) == (PROSE * 3 + "\n",) * 2
