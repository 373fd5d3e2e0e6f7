"""No command that deletes or overwrites runs with a flag that names a target and has no effect."""

import json
import re
import shlex
from types import SimpleNamespace

import pytest

from knarr.ctl import main
from knarr.ctl.client import target_flags
from knarr.ctl.lib.parsing import cli, parser
from knarr.ctl.lib.parsing.parser import UsageError
from knarr.ctl.local.state.layout import Layout

NOT_TARGETS = {"request_timeout", "field_manager", "chunk_size"}
DESTRUCTIVE = r"\b(rm[ip]?|del(ete)?|prune|down|up|stopp?|kill|restore|put|set|tag|load|save|cp|exec|undo|edit)\b"


def walk(group=main.ROOT, path=()):
    if group.default_command:
        yield path, group.default_command
    for name in group.commands:
        command = group.find(name)
        yield from walk(command, (*path, name)) if isinstance(command, cli.Group) else [((*path, name), command)]


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Run a command line up to its command, which only returns the context and its values."""

    def read(*arguments):
        _, context, values = parser.read(*arguments)
        return SimpleNamespace(run=lambda *_, **__: (context, values)), context, values

    monkeypatch.setattr(main, "read", read)
    monkeypatch.setattr(cli.Parameter, "is_required", False)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("knarr.ctl.local.state.named_clusters.state_dir_of", tmp_path.joinpath)
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path / "a"))
    monkeypatch.chdir(tmp_path)
    for name in "ab":
        layout = Layout(tmp_path / name)
        layout.pki.mkdir(parents=True)
        layout.admin_tls().ca.write_text(name)
        layout.settings.touch()
        cluster = {"server": "https://127.0.0.1:1", "certificate-authority": str(layout.admin_tls().ca)}
        config = {
            "current-context": name,
            "contexts": [{"name": name, "context": {"cluster": name}}],
            "clusters": [{"name": name, "cluster": cluster}],
        }
        layout.config.write_text(json.dumps(config))
    return lambda line: main.run(shlex.split(line))


def test_all_flags_and_commands_are_classified():
    assert {flag.name for flag in main.FLAGS if not isinstance(flag, cli.Ignored)} == {
        *target_flags.FLAGS,
        *NOT_TARGETS,
    }
    assert main.HOST_COMMANDS.issubset(target_flags.READ_BY)
    names = {" ".join(path[:depth]) for path, _ in walk() for depth in (1, 2, 3)}
    harmless = {f"{group} {name}".strip() for group, text in target_flags.HARMLESS.items() for name in text.split()}
    assert names >= {*harmless, *target_flags.READ_BY}
    assert not [name for name in names if re.search(DESTRUCTIVE, name) and target_flags.is_harmless(name.split())]


def test_no_flag_that_names_a_target_is_accepted_only_for_compatibility():
    for path, command in walk():
        for flag in command.parameters:
            if isinstance(flag, cli.Ignored | cli.Implied):
                assert not re.search("name|host|context|config|cluster|project|server|endpoint|dir", flag.name), path


@pytest.mark.slow
def test_each_flag_in_each_position_is_read_or_reported(run, capsys):
    flags = [flag for flag in main.FLAGS if flag.name in target_flags.FLAGS]
    for path, _ in walk():
        for flag in flags:
            for position in range(len(path) + 1):
                line = " ".join([*path[:position], f"{flag.names[0]}=other", *path[position:]])
                try:
                    context, values = run(line)
                except UsageError:
                    continue
                has_warned = "has no effect" in capsys.readouterr().err
                if "other" in str([values, context.of_cri]):  # the command's own flag
                    continue
                assert "other" in str(getattr(context, flag.name)), line
                is_read = target_flags.FLAGS[flag.name] in target_flags.flags_read_by(path)
                assert is_read or (has_warned and target_flags.is_harmless(path)), line


def test_the_flag_of_a_command_or_group_is_not_dropped_in_another_position(run):
    for line in (
        "compose down -p x",
        "-p x compose down",
        "-H x container rm a",
        "container -H x rm a",
        "down --name x",
    ):
        with pytest.raises(UsageError, match="No such option"):
            run(line)


@pytest.mark.parametrize(
    "line",
    [
        "-n other kind delete cluster",
        "--cluster b kind delete cluster",
        "--kubeconfig a/config kind delete cluster",
        "--context production compose down",
        "container volume --context production prune",
        "cri rmp --all -n other",
        "cri -r unix:///a rm --all -r unix:///b",
        "down --purge --kubeconfig b/config",
        "down --purge -r unix:///b",
        "leave --context production",
        "backup restore file --endpoints http://b",
        "store del key -s b",
        "store del key --endpoints ''",
        "delete pods --all -r unix:///b",
        "delete pods --all -A -n other",
        "delete --raw /path -n other",
        "--cluster a delete pods --all --kubeconfig b/config",
        "--cluster a delete pods --all --server b",
        "--state-dir '' down --purge",
        "undo -n other",
        "-n other config set-context --current",
        "--context b config set-context --current -n other",
    ],
)
def test_refused(run, line):
    with pytest.raises(UsageError, match=r"does not support|is ambiguous|has its own"):
        run(line)


@pytest.mark.parametrize(
    "line",
    [
        "--context a image rm x",
        "--kubeconfig a/config compose down",
        "--cluster b --kubeconfig b/config down",
        "--state-dir new --kubeconfig new/config up",
        "--kubeconfig b/config -n other delete pod x",
        "--state-dir b -r unix:///c container rm x",
        "--cluster b up -r unix:///c",
        "get pods -A -n other",
    ],
)
def test_accepted(run, line, capsys):
    run(line)
    assert not capsys.readouterr().err


def test_the_variable_of_another_cluster_does_not_override_the_state_directory(run, monkeypatch, tmp_path):
    monkeypatch.setenv("CONTAINER_RUNTIME_ENDPOINT", Layout(tmp_path / "a").runtime_endpoint)
    run("--state-dir a image prune")
    with pytest.raises(UsageError, match="CONTAINER_RUNTIME_ENDPOINT"):
        run("--state-dir b image prune")
