"""A command never uses another cluster, namespace or user than the specified one without an error or a warning.

Which lists in $KUBECONFIG are usable is as in kubectl 1.32.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.pipes import pipe_with

from knarr.control.client.config import read_config, read_target
from knarr.control.client.flags import client_tls
from knarr.control.client.kubeconfig import extension
from knarr.ctl.client.config import render_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.fast_config import access_of
from knarr.ctl.client.kubeconfig import change
from knarr.ctl.kubectl.common.raw import print_raw
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.main import run

GRPC = "127.0.0.1:1"
URL = "https://127.0.0.1:2"


def config(server: str = URL, namespace: str = "default", is_marked: bool = True, ca: str = "ca.crt") -> str:
    state = Path("state").absolute()
    pems = (state / "pki" / name for name in (ca, "admin.crt", "admin.key"))
    document = render_config(server, *pems, marks=extension(GRPC, state) if is_marked else ())
    document["contexts"][0]["context"]["namespace"] = namespace
    return json.dumps(document)


@pytest.fixture(autouse=True)
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The default state directory. The working directory has configs that differ from its own."""
    state = tmp_path / "state"
    (state / "pki").mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("KUBECONFIG", "KNARR_STATE_DIR", "KNARR_KUBECONFIG"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("knarr.ctl.local.state.layout.DEFAULT_STATE_DIR", state)
    monkeypatch.setattr("knarr.ctl.client.global_flags.DEFAULT_STATE_DIR", state)
    monkeypatch.setattr("knarr.ctl.client.context.DEFAULT_STATE_DIR", str(state))
    monkeypatch.setattr("knarr.ctl.client.fast_config.DEFAULT_STATE_DIR", str(state))
    files = {
        **{f"state/pki/{name}": name for name in ("ca.crt", "other.crt", "admin.crt", "admin.key")},
        "state/config": config(GRPC, is_marked=False),
        "state/kubeconfig": config(),
        "copy": config(),
        "team": config(namespace="team"),
        "by-hand": config(namespace="team", is_marked=False),
        "foreign": config(namespace="foreign", is_marked=False, ca="other.crt"),
        "overlay": "{current-context: o, contexts: [{name: o, context: {cluster: knarr, namespace: team}}]}",
        "empty": "",
        "broken": "{",
        "dangling": "current-context: gone",
        "misshapen": "clusters: [a]",
        "pod": "{apiVersion: v1, kind: Pod}",
    }
    for name, text in files.items():
        Path(name).write_text(text)
    return state


def namespace(**flags: Any) -> str:
    """The namespace of a command that tries the fast path first, and then needs its target twice."""
    context = Context(**flags)
    access = access_of(context)
    assert context.target() == context.target()
    assert access is None or access.namespace == context.target().namespace
    return context.target().namespace


@pytest.mark.parametrize("files", ["missing:team", "empty:team", "team::team", "by-hand", "overlay:STATE/kubeconfig"])
def test_a_usable_list_is_used(state, monkeypatch, capsys, files):
    monkeypatch.setenv("KUBECONFIG", files.replace("STATE", str(state)))
    assert (namespace(), capsys.readouterr().err) == ("team", "")


@pytest.mark.parametrize(
    "files",
    [
        *("missing", "empty", ":", "overlay", "dangling:team", "/dev/zero"),
        *(f"team:{name}" for name in ("broken", "state", "team/x", "misshapen", "pod")),
    ],
)
def test_an_unusable_list_is_an_error(monkeypatch, files):
    monkeypatch.setenv("KUBECONFIG", files)
    with pytest.raises(CtlError, match=r"KUBECONFIG|cannot be used"):
        namespace()


@pytest.mark.parametrize("name", ["missing", "empty", "broken", "state", "misshapen", "dangling"])
def test_an_unusable_file_of_the_flag_is_an_error(name):
    with pytest.raises(CtlError, match=name):
        namespace(config=name)


def test_an_empty_flag_is_not_set(monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "team")
    assert namespace(config="") == "team"


def test_a_server_does_not_hide_an_unusable_config(state, monkeypatch):
    (state / "config").unlink()
    with pytest.raises(CtlError):
        namespace(server=GRPC, context_name="gone")
    monkeypatch.setenv("KUBECONFIG", "broken")
    with pytest.raises(CtlError):
        namespace(server=GRPC)


def test_a_named_context_is_looked_up_in_the_variable_first(monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "foreign")
    assert namespace(context_name="knarr") == "foreign"


@pytest.mark.parametrize("has_state_dir", [False, True])
def test_a_pipe_is_used_or_refused(state, monkeypatch, has_state_dir):
    monkeypatch.setenv("KNARR_STATE_DIR", str(state))
    flags = {"state_dir": state} if has_state_dir else {}
    with pipe_with(config(namespace="team")) as path:
        assert namespace(config=path, **flags) == "team"
    with pipe_with(config(namespace="team")) as path:
        monkeypatch.setenv("KUBECONFIG", str(path))
        assert namespace(**flags) == "team"
    for name in ("empty", "broken", "foreign"):
        with pipe_with(Path(name).read_text()) as path, pytest.raises(CtlError):
            monkeypatch.setenv("KUBECONFIG", str(path))
            namespace(**flags)


def test_a_component_reads_a_pipe_once():
    with pipe_with(config()) as path:
        args = argparse.Namespace(kubeconfig=path)
        assert client_tls(args) == client_tls(args)


def test_a_command_keeps_its_target_when_the_config_changes(state):
    context = Context()
    before = context.target()
    (state / "config").write_text(config(namespace="team"))
    assert context.target() == before


@pytest.mark.parametrize(
    ("file", "has_state_dir", "warnings"),
    [("foreign", False, 1), ("team", True, 1), ("missing", True, 1), ("copy", True, 0)],
)
def test_an_overridden_variable_causes_one_warning(state, monkeypatch, capsys, file, has_state_dir, warnings):
    monkeypatch.setenv("KUBECONFIG", file)
    monkeypatch.setenv("KNARR_STATE_DIR", str(state))
    flags = {"state_dir": state} if has_state_dir else {}
    assert namespace(**flags) == "default" and access_of(Context(**flags)) is None
    assert capsys.readouterr().err.count("instead of $KUBECONFIG") == warnings


@pytest.mark.parametrize(("file", "warnings"), [("team", 1), ("copy", 0), ("foreign", 0), ("missing", 0)])
def test_a_programs_own_cluster_warns_only_about_a_config_of_that_cluster(state, monkeypatch, capsys, file, warnings):
    monkeypatch.setenv("KUBECONFIG", file)
    monkeypatch.setenv("KNARR_STATE_DIR", str(state))
    monkeypatch.setenv("KNARR_KUBECONFIG", "no")
    assert namespace(state_dir=state) == "default"
    assert capsys.readouterr().err.count("instead of $KUBECONFIG") == warnings


def test_the_clusters_file_for_kubectl_causes_a_warning_only_after_a_change(state, monkeypatch, capsys):
    monkeypatch.setenv("KUBECONFIG", str(state / "kubeconfig"))
    run(["config", "set-context", "--current", "--namespace=mine"])
    assert (namespace(), capsys.readouterr().err) == ("mine", "") and access_of(Context())
    (state / "kubeconfig").write_text(config(namespace="team"))
    assert namespace() == "mine" and "instead of $KUBECONFIG" in capsys.readouterr().err and not access_of(Context())


def test_config_commands_create_the_file_of_the_variable(monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "new")
    for line in (f"set-cluster c --server={URL}", "set-context c --cluster=c -n team", "use-context c"):
        run(["config", *line.split()])
    assert read_target(Path("new")).namespace == namespace() == "team"


@pytest.mark.parametrize("flags", [["--kubeconfig=dir/new"], ["--config=dir/new"], []])
@pytest.mark.parametrize(
    ("line", "field", "value"),
    [
        (f"set-cluster a --server={URL}", "clusters", [{"name": "a", "cluster": {"server": URL}}]),
        ("set-credentials a --token=t", "users", [{"name": "a", "user": {"token": "t"}}]),
        ("set-context a --cluster=c --user=u", "contexts", [{"name": "a", "context": {"cluster": "c", "user": "u"}}]),
        ("set current-context a", "current-context", "a"),
    ],
)
def test_config_commands_create_a_missing_file_as_kubectl_does(flags, line, field, value, monkeypatch):
    if not flags:
        monkeypatch.setenv("KUBECONFIG", "dir/new")
    run([*flags, "config", *line.split()])
    written = {name: value for name, value in read_config(Path("dir/new")).items() if value}
    assert written == {"apiVersion": "v1", "kind": "Config", field: value}
    assert Path("dir/new").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("get-clusters", "NAME\n"),
        ("get-users", "NAME\n"),
        ("get-contexts", "CURRENT   NAME   CLUSTER   AUTHINFO   NAMESPACE\n"),
        ("view -o jsonpath={.kind}", "Config"),
    ],
)
def test_config_commands_read_a_missing_file_as_an_empty_one(line, output, capfd):
    run(["--kubeconfig=new", "config", *line.split()])
    assert capfd.readouterr().out == output and not Path("new").exists()


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("current-context", "current-context is not set"),
        ("use-context a", 'no context exists with the name: "a"'),
        ("set-context --current --namespace=a", "no current context is set"),
        ("delete-user a", "cannot delete user a, not in new"),
    ],
)
def test_a_config_command_that_fails_creates_no_file(line, error):
    with pytest.raises(CtlError, match=error):
        run(["--kubeconfig=new", "config", *line.split()])
    assert not Path("new").exists()


def test_a_pipe_is_not_replaced_by_a_file():
    os.mkfifo("fifo")
    with pytest.raises(CtlError, match="not a regular file"):
        change(Path("fifo"), dict.clear)


@pytest.mark.parametrize("flag", ["--kubeconfig", "--server"])
def test_a_command_for_this_host_warns_about_a_cluster_flag(capsys, flag):
    run(["env", "--docker", f"{flag}=foreign"])
    assert f"{flag} has no effect" in capsys.readouterr().err


def test_a_raw_request_does_not_ignore_the_server_flag():
    with pytest.raises(CtlError, match="is for gRPC"):
        print_raw(Context(server="127.0.0.1:3"), "/x")


def test_a_plugin_without_the_clusters_config_causes_a_warning(tmp_path):
    (tmp_path / "kubectl-who").symlink_to("/bin/true")
    environment = {**os.environ, "PATH": str(tmp_path), "KNARR_STATE_DIR": str(tmp_path)}
    result = subprocess.run([sys.executable, "-m", "knarr.ctl", "who"], env=environment, capture_output=True, text=True)
    assert "the plugin uses kubectl's current context" in result.stderr


@pytest.mark.parametrize("shell", ["sh", "bash", pytest.param("fish", marks=pytest.mark.needs("fish"))])
@pytest.mark.parametrize("value", ["1", ""])
def test_env_for_a_profile_replaces_dockers_variables_and_keeps_kubectls(state, capsys, monkeypatch, shell, value):
    stale = ("DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH", "DOCKER_CONTEXT", "BUILDX_BUILDER", "DOCKER_HOST")
    for name in stale:
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("KUBECONFIG", "mine")
    run(["env", "--docker", f"--state-dir={state}/it's new"])
    result = subprocess.run([shell, "-c", f"{capsys.readouterr().out}env"], capture_output=True, text=True)
    variables = dict(line.partition("=")[::2] for line in result.stdout.splitlines())
    remaining = {name: variables[name] for name in (*stale, "KUBECONFIG") if name in variables}
    assert remaining == {"DOCKER_HOST": f"unix://{state}/it's new/run/docker.sock", "KUBECONFIG": "mine"}
    assert result.stderr == ""


def test_env_prints_only_assignments_and_no_empty_variable_of_docker(state, capsys):
    run(["env", "--docker", f"--state-dir={state}"])
    assert all(re.fullmatch(r"export \w+=\S+", line) for line in capsys.readouterr().out.splitlines())


def test_a_proxy_selects_the_http_api_with_the_same_certificate(state: Path) -> None:
    proxy = "http://127.0.0.1:3"
    for name in ("copy", "by-hand"):
        target = Context(config=name, proxy_url=proxy).target()
        assert (target.tls, target.login.server, target.login.proxy) == (None, URL, proxy)
        assert (target.login.ca, target.login.cert) == (state / "pki/ca.crt", state / "pki/admin.crt")
    assert access_of(Context(proxy_url=proxy)) is None
    with pytest.raises(CtlError, match="--proxy-url needs the cluster's HTTP API"):
        Context(server=GRPC, proxy_url=proxy).target()
