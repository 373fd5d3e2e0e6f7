"""What a new user types first: version, help, other tools' commands, examples, and progress on a terminal."""

import os
import pty
import re
import select
import subprocess
import sys
from pathlib import Path

import pytest
from support.waiting import until

from knarr.ctl.lib.console.spinner import ERASE, Upload, spinner
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cluster_hints
from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.main import HOST_COMMANDS, ROOT, help_of, run
from knarr.installation.release import release

EXAMPLES = Path(__file__).parents[3] / "examples"


@pytest.fixture(autouse=True)
def _no_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path / "state"))


def test_version_needs_no_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    run(["--version"])
    assert capsys.readouterr() == (f"ctl version {release()} (knarr)\n", "")


def test_the_first_screen_of_the_help_is_enough_for_the_first_day(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    lines = help_of([]).splitlines()
    first = {line.split()[0] for line in lines[:24] if line}
    assert first >= {"up", "down", "dev", "compose", "container", "image", "apply", "get", "logs", "url", "why", "ui"}
    assert [line for line in lines if line.startswith("   ")] == []  # no description is wrapped


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        ("start --driver=docker", "'ctl up'"),
        ("start web", "'ctl container start'"),
        ("stop", "'ctl down'"),
        ("dev -d", "keeps running after Ctrl-C"),
        ("dev --build", "always builds"),
        ("dashboard", "'ctl ui'"),
        ("service web --url", "'ctl url service/NAME'"),
        ("docker-env", "ctl env"),
        ("create cluster --name dev", "'ctl up'"),
        ("load docker-image shop", "'ctl image load'"),
        ("cluster create", "'ctl up'"),
        ("machine init", "'ctl up'"),
        ("kube play app.yaml", "'ctl apply -f FILE'"),
        ("ps", "'ctl container ps'"),
        ("up -d", "ctl compose up"),
        ("up --kubernetes-version 1.34", "use --kubernetes VERSION"),
        ("up --memory 4g", "--node-spec"),
    ],
)
def test_a_command_of_another_tool_gets_a_hint(words: str, hint: str) -> None:
    with pytest.raises(CtlError, match=re.escape(hint)):
        run(words.split())


def test_hints_name_only_existing_commands() -> None:
    for hint in [*cluster_hints.COMMANDS.values(), *cluster_hints.FAILED_COMMANDS.values()]:
        for name, below in re.findall(r"'ctl ([\w-]+) ?([a-z][\w-]*)?", hint):
            command = ROOT.find(name)
            assert command and not (isinstance(command, Group) and below and not command.find(below)), hint


def test_deleting_a_cluster_as_kind_does_gets_a_hint() -> None:
    result = subprocess.run([sys.executable, "-m", "knarr.ctl", "delete", "cluster"], capture_output=True, text=True)
    assert result.returncode == 1 and "'ctl down --purge'" in result.stderr.splitlines()[-1]
    assert not cluster_hints.advice_after_failure(["delete", "cluster", "of-cluster-api"])


@pytest.mark.parametrize("flag", ["--as=ann", "--as-group=staff", "--namespace=team", "--context=prod"])
def test_cluster_flags_are_not_ignored_silently(flag: str, capsys: pytest.CaptureFixture[str]) -> None:
    name = flag.partition("=")[0]
    assert HOST_COMMANDS.issubset(ROOT.commands)
    for words in ([flag, "example"], ["example", flag]):
        run(words)
        assert capsys.readouterr().err.startswith(f"Warning: {name} has no effect on 'ctl example'")
    with pytest.raises(CtlError, match=f"'ctl down' does not support {name}:"):
        run([flag, "down", "--purge"])
    run([flag, "version", "--client"])
    assert not capsys.readouterr().err


def test_examples_are_found_by_name(capsys: pytest.CaptureFixture[str]) -> None:
    for words, path in (([], "kubia"), (["operator"], "operator"), (["learn/claim.yaml"], "learn/claim.yaml")):
        run(["example", *words])
        assert Path(capsys.readouterr().out.strip()).samefile(EXAMPLES / path)
    run(["example", "--list"])
    assert {"kubia", "learn", "operator"} <= {*capsys.readouterr().out.split()}
    for name, error in (("nope", "the examples are kubia, "), ("/etc", "does not exist"), ("learn/x", "it has claim")):
        with pytest.raises(CtlError, match=error):
            run(["example", name])


def test_a_long_step_shows_a_spinner_below_its_output(monkeypatch: pytest.MonkeyPatch) -> None:
    screen, device = pty.openpty()
    shown = bytearray()

    def read() -> str:
        while select.select([screen], [], [], 0)[0]:
            shown.extend(os.read(screen, 4096))
        return shown.decode(errors="replace")

    with os.fdopen(screen, "rb"), os.fdopen(device, "w", encoding="utf-8") as terminal, monkeypatch.context() as patch:
        patch.setenv("TERM", "xterm")
        for name in ("stdout", "stderr"):
            patch.setattr(sys, name, terminal)
        upload = Upload("Working")
        with spinner(upload):
            until(lambda: "Working (" in read())
            print("first")
            assert [*upload.count([b"ab", b"c"])] == [b"ab", b"c"]
            until(lambda: "Working: 3B (" in read().partition("first")[2])
        print("last")
        until(lambda: "last\r\n" in read())
    assert [line.rpartition(ERASE)[2] for line in shown.decode().split("\r\n")] == ["first", "last", ""]


def test_a_spinner_needs_a_terminal(capfd: pytest.CaptureFixture[str]) -> None:
    stdout = sys.stdout
    with spinner("Working"):
        assert sys.stdout is stdout
