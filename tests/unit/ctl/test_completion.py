"""The completions that TAB offers, also in real shells."""

import json
import os
import pty
import select
import sys
import time
from pathlib import Path

import pytest

from knarr.ctl.client.config import render_config
from knarr.ctl.complete import render
from knarr.ctl.completion.cursor import LAZY_COMMANDS, Cursor, locate_cursor, split
from knarr.ctl.lib.parsing.cli import Group, load
from knarr.ctl.lib.parsing.completion_scripts import SCRIPTS
from knarr.ctl.main import FLAGS, ROOT, run

BREAKS = " \t\n\"'><=;|&(:"
"""The default word break characters of bash."""


def completions(capsys: pytest.CaptureFixture[str], line: str, shell: str = "bash") -> list[str]:
    run(["__complete", shell, line, BREAKS if shell == "bash" else ""])
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("ctl ge", "get"),
        ("/venv/bin/ctl rollout und", "undo"),
        ("ctl create secret doc", "docker-registry"),
        ("ctl get depl", "deployments"),
        ("ctl get -A -o wide po,depl", "po,deployments"),
        ("ctl get stat", "statefulsets"),
        ("ctl get sts", "sts"),
        ("ctl why depl", "deployments"),
        ("ctl scale --replicas 3 depl", "deployments"),
        ("ctl scale node", ""),
        ("ctl get --outp", "--output --output-watch-events"),
        ("ctl get -o js", "json jsonpath= jsonpath-as-json= jsonpath-file="),
        ("ctl get --output=ya", "yaml"),
        ("ctl run x --restart Al", "Always"),
        ("ctl -n web --context x patch --ty", "--type"),
        ("ctl up --no-r", "--no-rest --no-restart"),
        ("ctl cri port", "port-forward"),
        ("ctl help create secret t", "tls"),
        ("ctl apply -f ", ":files"),
        ("ctl 'ge", "get"),
        ("ctl image build ", ":dirs"),
        ("ctl exec pod -- ls --al", ""),
        ("ctl nonsense x", ":files"),
        ("ctl run x --image=kubia -- sh --he", ""),
    ],
)
def test_completions_depend_on_the_cursor_position(
    capsys: pytest.CaptureFixture[str], line: str, expected: str
) -> None:
    assert sorted(completions(capsys, line)) == sorted(expected.split())


def test_names_of_contexts_come_from_the_config(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    (tmp_path / "config").write_text(json.dumps(render_config("x:1", *[Path("f")] * 3, name="far")))
    assert completions(capsys, f"ctl --config {tmp_path}/config config use-context ") == ["far"]
    assert completions(capsys, f"ctl get --config={tmp_path}/config --context=f") == ["far"]


def test_without_a_server_there_is_nothing_to_offer_and_no_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert completions(capsys, "ctl --server=127.0.0.1:1 --state-dir /no/such get pods ") == []
    assert completions(capsys, "ctl --runtime-endpoint=unix:///no/such image rm ") == []


def test_each_shell_gets_its_output_format() -> None:
    cursor = Cursor(ROOT, "kubia:v")
    candidates = [("kubia:v1", "an image"), ("other", "")]
    assert render(candidates, cursor, "bash", BREAKS) == "v1\n"
    assert render(candidates, cursor, "bash", "") == "kubia:v1\n"
    assert render(candidates, cursor, "zsh", "") == "kubia\\:v1:an image\n"
    assert render(candidates, cursor, "fish", "") == "kubia:v1\tan image\n"


def test_lines_are_split_as_shells_do() -> None:
    assert split("ctl a 'b c' ") == ["ctl", "a", "b c", ""]
    assert split('ctl "a b') == ["ctl", "a b"]
    assert split("ctl a\\") == ["ctl", "a"]


def test_options_of_lazy_commands_do_not_shadow_global_options() -> None:
    taken = {name for option in FLAGS for name in option.names}
    for command in LAZY_COMMANDS:
        reference = ROOT.commands[command]
        loaded = load(reference)
        assert not isinstance(loaded, Group)
        assert not taken & {name for option in loaded.parameters if option.kind == "option" for name in option.names}
    cursor = locate_cursor(ROOT, ["get", "-n", "web", ""])
    assert cursor.place and cursor.given == {"namespace": ["web"]}


@pytest.mark.parametrize("shell", [pytest.param(shell, marks=pytest.mark.needs(shell)) for shell in SCRIPTS])
def test_a_real_shell_completes_commands_values_and_files(shell: str, tmp_path: Path) -> None:
    """Completes several words of one line. The shell then runs the line, which verifies each completion."""
    (tmp_path / "kubeconfig.test").write_text(json.dumps(render_config("x:1", *[Path("f")] * 3, name="it-worked")))
    (tmp_path / "script").write_text(SCRIPTS[shell])
    plain = {"bash": ["--norc", "--noprofile"], "zsh": ["-f"], "fish": ["--no-config"]}[shell]
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "XDG_RUNTIME_DIR": str(tmp_path),  # else fish leaves a directory in /tmp
        "TERM": "dumb" if shell != "fish" else "xterm",
    }
    pid, terminal = pty.fork()
    if pid == 0:
        os.chdir(tmp_path)
        os.execvpe(shell, [shell, *plain, "-i"], environment)
    try:
        _type(terminal, "source ./script; echo rea''dy\n", "ready")
        for typed, added in (("ctl config get-cont", "exts"), ("-o na", "me"), ("--config=kubec", "onfig.test")):
            _type(terminal, f"{typed}\t", added)
        assert "it-worked" in _type(terminal, "\n", "it-worked")
    finally:
        os.close(terminal)  # hangs up
        os.waitpid(pid, 0)


def _type(terminal: int, text: str, expected: str) -> str:
    """Type, and read until the terminal shows ``awaited``."""
    os.write(terminal, text.encode())
    output = ""
    deadline = time.monotonic() + 30
    while expected not in output:
        ready, _, _ = select.select([terminal], [], [], deadline - time.monotonic())
        assert ready, f"not within 30 s: {expected!r} in {output!r}"
        output += os.read(terminal, 65536).decode(errors="replace")
    return output
