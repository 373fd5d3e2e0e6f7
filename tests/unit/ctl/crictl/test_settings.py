"""crictl.yaml, and ``ctl cri config``."""

from pathlib import Path

import pytest
import yaml

from knarr.ctl.client.context import Context
from knarr.ctl.crictl.group import settings_of
from knarr.ctl.crictl.settings import Settings, read, update_yaml, write
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.parser import read as read_words
from knarr.ctl.main import ROOT
from knarr.ctl.main import run as main_run

CONFIG_TEXT = """# which runtime
runtime-endpoint: unix:///run/one.sock # the usual one
timeout: 10
debug: true
"""


def run(*args: str) -> None:
    main_run(["cri", *args])


def effective_settings(context: Context, *args: str) -> Settings:
    """The settings that a command would get."""
    state = [] if context.state_dir is None else ["--state-dir", str(context.state_dir)]
    return settings_of(read_words(ROOT, [*state, "cri", *args, "version"], Context)[1])


@pytest.fixture(autouse=True)
def no_variables(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("CRI_CONFIG_FILE", "CONTAINER_RUNTIME_ENDPOINT", "IMAGE_SERVICE_ENDPOINT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("knarr.ctl.crictl.group.DEFAULT_PATH", tmp_path / "default.yaml")


def test_comments_are_preserved_when_the_file_is_updated(tmp_path: Path) -> None:
    path = tmp_path / "crictl.yaml"
    path.write_text(CONFIG_TEXT)
    settings = read(path)
    assert settings == Settings(runtime_endpoint="unix:///run/one.sock", timeout=10, debug=True)
    write(path, settings.set("timeout", "3").set("image-endpoint", "unix:///run/two.sock").set("debug", "f"))
    text = path.read_text()
    assert text.startswith("# which runtime\nruntime-endpoint: unix:///run/one.sock # the usual one\ntimeout: 3\n")
    assert read(path) == Settings("unix:///run/one.sock", "unix:///run/two.sock", 3)


def test_ambiguous_yaml_values_are_quoted() -> None:
    assert yaml.safe_load(update_yaml("", {"runtime-endpoint": "#1", "image-endpoint": ""})) == {
        "runtime-endpoint": "#1",
        "image-endpoint": "",
    }


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("runtime: x", "no configuration option named runtime"),
        ("timeout: soon", "timeout must be a number, not 'soon'"),
        ("debug: maybe", "debug must be true or false"),
        ("[a]", "expected keys and values"),
        ("a: [", "expected"),
        ("timeout: [1]", "timeout must be a number"),
    ],
)
def test_a_bad_file_is_named_with_its_key(tmp_path: Path, text: str, complaint: str) -> None:
    path = tmp_path / "crictl.yaml"
    path.write_text(text)
    with pytest.raises(CtlError, match=complaint) as caught:
        read(path)
    assert str(path) in str(caught.value)


def test_config_gets_sets_and_lists(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = str(tmp_path / "new" / "crictl.yaml")
    run("-c", path, "config", "--set", "debug=true,timeout=7", "--set", "max-retries=2")
    run("-c", path, "config", "runtime-endpoint", "unix:///x.sock")
    run("-c", path, "config", "--get", "timeout")
    run("-c", path, "config", "--list")
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "7" and lines[1].split() == ["KEY", "VALUE"]
    assert dict(line.split() for line in lines[2:] if len(line.split()) == 2) == {
        "runtime-endpoint": "unix:///x.sock",
        "timeout": "7",
        "debug": "true",
        "pull-image-on-create": "false",
        "disable-pull-on-run": "false",
        "max-retries": "2",
    }
    for args in (("--get", "nothing"), ("--set", "debug"), ("timeout", "x")):
        with pytest.raises(CtlError):
            run("-c", path, "config", *args)


def test_the_runtime_endpoint_comes_from_flag_variable_or_config(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    named = tmp_path / "named.yaml"
    default = tmp_path / "default.yaml"
    cluster = tmp_path / "cluster"
    context = Context(state_dir=cluster)
    assert effective_settings(context).runtime_endpoint == context.runtime_endpoint
    default.write_text("runtime-endpoint: unix:///default.sock")
    assert effective_settings(context).runtime_endpoint == "unix:///default.sock"
    socket = Path(context.runtime_endpoint.removeprefix("unix://"))
    socket.parent.mkdir(parents=True)
    socket.touch()  # the cluster is up
    assert effective_settings(context).runtime_endpoint == context.runtime_endpoint
    named.write_text("runtime-endpoint: unix:///named.sock\ntimeout: 4")
    settings = effective_settings(context, "-c", str(named), "-t", "1500ms")
    assert (settings.runtime_endpoint, settings.timeout) == ("unix:///named.sock", 2)
    monkeypatch.setenv("CONTAINER_RUNTIME_ENDPOINT", "unix:///variable.sock")
    assert effective_settings(context, "-c", str(named)).runtime_endpoint == "unix:///variable.sock"
    flag = effective_settings(context, "-r", "unix:///flag.sock", "-D", "--max-retries", "1")
    assert (flag.runtime_endpoint, flag.debug, flag.max_retries) == ("unix:///flag.sock", True, 1)


def test_another_runtime_in_place_of_a_stopped_one_causes_a_warning(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "default.yaml").write_text("runtime-endpoint: unix:///default.sock")
    effective_settings(Context(state_dir=tmp_path))
    assert "is stopped: using unix:///default.sock" in capsys.readouterr().err


def test_an_explicit_config_file_must_exist(tmp_path: Path) -> None:
    with pytest.raises(CtlError, match="does not exist"):
        effective_settings(Context(), "-c", str(tmp_path / "none.yaml"))


@pytest.mark.parametrize(("words", "mark"), [((), "_ctl_complete"), (("zsh",), "compdef"), (("fish",), "function")])
def test_completion(words: tuple[str, ...], mark: str, capsys: pytest.CaptureFixture[str]) -> None:
    run("completion", *words)
    assert mark in capsys.readouterr().out
