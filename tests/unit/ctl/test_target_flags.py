"""No command that deletes or overwrites runs with a flag that names a target and has no effect."""

import json
import re
import shlex
from types import SimpleNamespace

import pytest

from knarr.ctl import main
from knarr.ctl.client import target_flags
from knarr.ctl.crictl.group import settings_of
from knarr.ctl.lib.parsing import cli, parser
from knarr.ctl.lib.parsing.parser import UsageError
from knarr.ctl.local.state.layout import Layout

NOT_TARGETS = {"request_timeout", "field_manager", "chunk_size"}
DESTRUCTIVE = r"\b(rm[ip]?|del(ete)?|prune|down|compose up|stopp?|kill|restore|put|set|tag|cp|exec|undo|edit)\b"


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

    monkeypatch.setattr("knarr.ctl.lib.parsing.program.read", read)
    monkeypatch.setattr(cli.Parameter, "is_required", False)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("knarr.ctl.main.state_dir_of", tmp_path.joinpath)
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
    tables = (target_flags.READING, target_flags.HARMLESS, target_flags.REMOVING)
    listed = {f"{group} {name}".strip() for table in tables for group, text in table.items() for name in text.split()}
    assert names >= {*listed, *target_flags.READ_BY}
    for name in names:
        if re.search(DESTRUCTIVE, name) and not name.startswith("config"):
            assert target_flags.is_dangerous_to_ignore("--context", name.split(), {}), name
        if re.search(r"\b(prune|down)\b", name):
            assert target_flags.is_dangerous_to_ignore("--namespace", name.split(), {}), name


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
                is_dangerous = target_flags.is_dangerous_to_ignore(target_flags.FLAGS[flag.name], path, values)
                assert is_read or (has_warned and not is_dangerous), line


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
        "--kubeconfig b/config container run -v data:/data box",
        "--context production container exec db reset",
        "-n other container volume prune",
        "-n other compose down",
        "--as viewer down --purge",
        "--state-dir '' up",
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


@pytest.mark.parametrize(
    "line",
    [
        "--context b config set-context --current --namespace other",
        "-n other config set-context --current",
        "-n other container exec web true",
        "-n other container rm web",
        "-n other image pull box",
        "-n other backup create file",
        "-n other compose up",
        "-n other up",
        "--context production image build .",
        "-r unix:///b apply -f file",
        "--cluster a create namespace x --server b",
    ],
)
def test_a_flag_that_is_safe_to_ignore_causes_a_warning(run, line, capsys):
    run(line)
    assert re.fullmatch("Warning: .*has no effect.*\n", capsys.readouterr().err)


@pytest.fixture
def env_of_a(monkeypatch, tmp_path):
    """Every variable that can select a runtime leads to the cluster a."""
    endpoint = Layout(tmp_path / "a").runtime_endpoint
    (tmp_path / "crictl.yaml").write_text(f"runtime-endpoint: {endpoint}\nimage-endpoint: {endpoint}\ntimeout: 7\n")
    monkeypatch.setenv("CRI_CONFIG_FILE", str(tmp_path / "crictl.yaml"))
    monkeypatch.setenv("CONTAINER_RUNTIME_ENDPOINT", endpoint)
    monkeypatch.setenv("IMAGE_SERVICE_ENDPOINT", endpoint)


@pytest.mark.parametrize("flag", ["--state-dir {}/b", "--cluster b", "-r unix://{}/b/run/cri.sock"])
@pytest.mark.parametrize("command", ["container run box", "container ps", "image prune", "dev", "cri rmi box"])
def test_a_flag_wins_over_the_variables_of_another_cluster(run, env_of_a, tmp_path, flag, command):
    context, _ = run(f"{flag.format(tmp_path)} {command}")
    expected = Layout(tmp_path / "b").runtime_endpoint
    assert context.runtime_endpoint == expected
    if command.startswith("cri"):
        settings = settings_of(context)
        assert (settings.runtime_endpoint, settings.image_endpoint, settings.timeout) == (expected, "", 7)


def test_a_new_state_directory_wins_too(run, env_of_a, tmp_path):
    context, _ = run(f"--state-dir {tmp_path}/new container run box")
    assert context.runtime_endpoint == Layout(tmp_path / "new").runtime_endpoint


def test_the_context_of_the_local_cluster_wins_too(run, env_of_a, monkeypatch, tmp_path):
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path / "b"))
    context, _ = run("--context b image prune")
    assert context.runtime_endpoint == Layout(tmp_path / "b").runtime_endpoint


def test_a_variable_may_select_a_node_of_the_flags_cluster(run, monkeypatch, tmp_path):
    endpoint = f"unix://{tmp_path}/a/nodes/node-2/run/cri.sock"
    monkeypatch.setenv("CONTAINER_RUNTIME_ENDPOINT", endpoint)
    context, _ = run("--state-dir a image prune")
    assert context.runtime_endpoint == endpoint


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("--kubeconfig a/config kind delete cluster", "has its own --kubeconfig"),
        ("--cluster b kind delete cluster", "with its own flags"),
        ("--as viewer down", "with --cluster or --state-dir"),
        (
            "--cluster a container rm web --runtime-endpoint unix:///b",
            "--cluster has no effect with --runtime-endpoint",
        ),
        ("down --kubeconfig {}/a/config --context b", "does not support"),
        ("--state-dir {}/a delete pod web --kubeconfig {}/a/config --context b", "select different clusters"),
    ],
)
def test_a_refusal_says_what_to_change(run, tmp_path, line, message):
    with pytest.raises(UsageError, match=message):
        run(line.replace("{}", str(tmp_path)))


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("--kubeconfig b/config kind get clusters", "--kubeconfig has no effect on 'ctl kind get clusters'"),
        (
            "--kubeconfig b/config kind create cluster",
            "--kubeconfig has no effect on 'ctl kind create cluster' here: write the flag in full, after the command",
        ),
        ("--cluster a --kubeconfig b/config trust", "--kubeconfig has no effect on 'ctl trust'"),
        ("down -n ''", ""),
        ("undo", ""),
        ("undo pod/web -n other", ""),
        ("delete --raw /api/v1/namespaces/other -n other", ""),
        ("--cluster a delete pod web --context other", ""),
        ("--cluster a config use-context b --kubeconfig b/config", ""),
        ("--cluster a delete pod web --kubeconfig b/../a/config", ""),
        ("--state-dir unused delete pod web --kubeconfig b/config", ""),
    ],
)
def test_flags_that_cannot_select_the_wrong_data_cause_at_most_a_warning(run, capsys, line, warning):
    run(line)
    assert capsys.readouterr().err.removeprefix("Warning: ").strip() == warning


@pytest.mark.parametrize("ca", ["own", "none", "no TLS"])
def test_a_config_without_a_ca_does_not_select_the_local_cluster(run, tmp_path, ca):
    layout = Layout(tmp_path / "a")
    tls = {"own": layout.admin_tls(), "none": SimpleNamespace(ca=None), "no TLS": None}[ca]
    context = SimpleNamespace(
        layout=layout, config=tmp_path / "copy", target=lambda: SimpleNamespace(tls=tls, login=None)
    )
    assert target_flags._selects_local_cluster(context) is (ca == "own")
