"""Cluster selection for commands, and how ``ctl up`` and ``ctl down`` change the user's kubeconfig."""

import base64
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from support.reservations import free_port

from knarr.control.client.config import read_config
from knarr.control.client.kubeconfig import entries, extension
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.client.config import NoCluster, render_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.kubeconfig import change, parse, put, render
from knarr.ctl.lib import sudo
from knarr.ctl.lib.defaults import USER_VARIABLE
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.local.host.http_api import decide
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.main import run

KUBECTL = shutil.which("kubectl", path=f"{Path(sys.executable).parent}:{os.environ.get('PATH', '')}")

EXISTING = """\
apiVersion: v1
kind: Config
current-context: prod
users:
- name: prod
  user:
    token: 0755
    username: "yes"
- name: knarr
  user: {token: theirs}
clusters:
- cluster:
    server: https://prod.test:6443
    insecure-skip-tls-verify: true
  name: prod
contexts:
- {name: prod, context: {cluster: prod, user: prod, namespace: "007"}}
preferences: {}
"""


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A temporary home directory, and a state directory that replaces the default one."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for name in ("KUBECONFIG", "KNARR_STATE_DIR", "SUDO_UID"):
        monkeypatch.delenv(name, raising=False)
    for name in ("ca.crt", "admin.crt", "admin.key"):
        (tmp_path / "state/pki").mkdir(parents=True, exist_ok=True)
        (tmp_path / "state/pki" / name).write_text(f"the {name}")
    monkeypatch.setattr("knarr.ctl.local.state.layout.DEFAULT_STATE_DIR", tmp_path / "state")
    monkeypatch.setattr("knarr.ctl.client.global_flags.DEFAULT_STATE_DIR", tmp_path / "state")
    return tmp_path / "home"


def add_cluster(state: Path, **options: Any) -> str:
    """Add the cluster to the kubeconfig as ``ctl up`` does, and return the closing message."""
    settings = Settings("node", "127.0.0.1", rest=options.pop("rest", True))
    return "\n".join(
        cluster_kubeconfig.add_cluster(
            LocalCluster(Layout(state), settings), options.get("kubeconfig"), options.get("keep_context")
        )
    )


def without_knarr_entries(text: str) -> Any:
    config = parse(text)
    for section in ("clusters", "users", "contexts"):
        config[section] = [entry for entry in config[section] if "extensions" not in str(entry)]
    return render(config)


def test_up_merges_into_an_existing_kubeconfig_and_purge_removes_only_its_entries(home: Path) -> None:
    file = home / ".kube/config"
    file.parent.mkdir(parents=True)
    file.write_text(EXISTING)
    file.chmod(0o640)
    assert "previously prod" in add_cluster(home.parent / "state")
    text = file.read_text()
    assert file.stat().st_mode & 0o777 == 0o640
    assert parse(text)["current-context"] == "knarr-2", "the name knarr is another's"
    assert [*parse(text)] == [*parse(EXISTING)]
    for line in ("token: 0755", 'username: "yes"', "token: theirs", "insecure-skip-tls-verify: true", '"007"'):
        assert line in text
    assert without_knarr_entries(text.replace("current-context: knarr-2", "current-context: prod")) == render(
        parse(EXISTING)
    )
    assert add_cluster(home.parent / "state").endswith(f"(context knarr-2 in {file})")
    assert file.read_text() == text, "twice is once"
    assert list(cluster_kubeconfig.release_context(Layout(home.parent / "state"), is_purged=False)) == []
    assert file.read_text() == text.replace("current-context: knarr-2", "current-context: ''")
    assert list(cluster_kubeconfig.release_context(Layout(home.parent / "state"), is_purged=True)) == []
    assert file.read_text() == render({**parse(EXISTING), "current-context": ""})


def test_user_changes_to_the_context_are_preserved(home: Path) -> None:
    add_cluster(home.parent / "state")
    file = home / ".kube/config"
    assert file.stat().st_mode & 0o777 == 0o600
    file.write_text(
        file.read_text().replace("name: knarr\n  context", "name: mine\n  context").replace("default", "team")
    )
    add_cluster(home.parent / "state")
    contexts = entries(parse(file.read_text()), "contexts")
    assert [(name, context["namespace"]) for name, context in contexts.items()] == [("mine", "team")]


@pytest.mark.skipif(KUBECTL is None, reason="kubectl is not installed")
def test_the_kubeconfig_round_trips_through_kubectl(home: Path) -> None:
    add_cluster(home.parent / "state")

    def kubectl_config(*args: str) -> str:
        return subprocess.run([str(KUBECTL), "config", *args], capture_output=True, text=True, check=True).stdout

    assert kubectl_config("current-context") == "knarr\n"
    kubectl_config("set-context", "--current", "--namespace=team")
    kubectl_config("set-cluster", "other", "--server=https://other.test")
    assert '"https://127.0.0.1:6443"' in kubectl_config("view", "--minify", "-o", "json")
    add_cluster(home.parent / "state")
    assert (
        kubectl_config("view", "-o", "jsonpath={.contexts[*].context.namespace} {.clusters[*].name}")
        == "team knarr other"
    )
    list(cluster_kubeconfig.release_context(Layout(home.parent / "state"), is_purged=True))
    assert kubectl_config("view", "-o", "jsonpath={.clusters[*].name}{.users}{.contexts}") in ("other", "othernullnull")


def test_a_second_cluster_keeps_the_current_context_and_flags_are_remembered(home: Path, tmp_path: Path) -> None:
    shutil.copytree(tmp_path / "state", other := tmp_path / "other")
    add_cluster(tmp_path / "state")
    assert "--context=knarr-other get pods" in add_cluster(other)
    assert "--kubeconfig=" in add_cluster(other, kubeconfig=False)
    file = home / ".kube/config"
    file.unlink()
    assert "--kubeconfig=" in add_cluster(other) and not file.exists()
    assert "HTTP API is off" in add_cluster(tmp_path / "state", rest=False) and not file.exists()
    file.write_text(EXISTING)
    assert "is still prod" in add_cluster(tmp_path / "state", keep_context=True)


def test_clusters_with_the_same_basename_get_unique_names_across_merged_files(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, third = (shutil.copytree(tmp_path / "state", tmp_path / name / "k") for name in ("a", "b", "c/b"))
    add_cluster(first)
    assert (
        add_cluster(second)
        == f"kubectl --context=knarr-b-k get pods (the current context is still knarr-k, the cluster in {first})"
    )
    (tmp_path / "front").touch()
    monkeypatch.setenv("KUBECONFIG", f"{tmp_path}/front:{home}/.kube/config")
    assert "--context=knarr-b-k-2 get pods (the current context is still knarr-k," in add_cluster(third)
    assert "current-context" not in read_config(tmp_path / "front")


def test_down_leaves_no_context_selected_unless_the_user_has_chosen_another(
    home: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = home / ".kube/config"
    state = tmp_path / "state"
    file.parent.mkdir(parents=True)

    def current_after_down(edit: Any) -> str:
        file.write_text(EXISTING)
        add_cluster(state)
        add_cluster(state)
        change(file, edit)
        assert list(cluster_kubeconfig.release_context(Layout(state), is_purged=True)) == []
        return str(read_config(file)["current-context"])

    assert current_after_down(lambda config: None) == ""
    assert "'kubectl config use-context prod' selects the previous one" in capsys.readouterr().out
    assert current_after_down(lambda config: config.update({"current-context": "chosen"})) == "chosen"
    assert current_after_down(lambda config: config["contexts"].pop(0)) == ""


@pytest.mark.parametrize("is_purged", [False, True])
def test_down_does_not_uncover_the_current_context_of_a_later_file(home: Path, monkeypatch, capsys, is_purged) -> None:
    first, later = home.parent / "first", home.parent / "later"
    first.touch()
    later.write_text(EXISTING)
    monkeypatch.setenv("KUBECONFIG", f"{first}:{later}")
    add_cluster(home.parent / "state")
    assert list(cluster_kubeconfig.release_context(Layout(home.parent / "state"), is_purged)) == []
    assert (read_config(first)["current-context"], later.read_text()) == ("knarr-2", EXISTING)
    assert "'kubectl config use-context prod'" in capsys.readouterr().out


def test_a_new_user_gets_a_context_with_an_unused_name(home: Path, tmp_path: Path) -> None:
    file = home / ".kube/config"
    layout = Layout(tmp_path / "state")
    file.parent.mkdir(parents=True)
    file.write_text(EXISTING)
    write_settings(layout, Settings("node", "127.0.0.1", rest=True))
    add_cluster(layout.state_dir)
    for user in ("ann", "prod", "ann"):
        assert list(cluster_kubeconfig.add_user(layout, user, layout.admin_tls())) == []
    add_cluster(layout.state_dir)
    users = {name: context["user"] for name, context in entries(read_config(file), "contexts").items()}
    assert users == {name: name for name in ("prod", "knarr-2", "ann", "knarr-2-prod")}
    change(file, lambda config: config.update({"current-context": "ann"}))
    list(cluster_kubeconfig.release_context(layout, is_purged=True))
    assert file.read_text() == render({**parse(EXISTING), "current-context": ""})


@pytest.mark.parametrize("line", ["status", "down", "image ls", "container ps", "container volume ls"])
def test_a_command_without_the_state_directory_names_the_contexts_cluster_and_starts_nothing(
    home: Path, tmp_path: Path, line: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("knarr.ctl.client.context.RUNTIME_SOCKET", str(tmp_path / "none.sock"))
    monkeypatch.setattr("knarr.ctl.local.state.layout.DEFAULT_RUN_DIR", tmp_path / "run")
    add_cluster(other := (tmp_path / "state").rename(tmp_path / "other"))
    with suppress(Failure):
        run(line.split())
    assert f"the context knarr-other belongs to the cluster in {other}" in capsys.readouterr().err
    assert not (tmp_path / "state").exists()


def test_a_file_that_cannot_be_changed_is_left_alone_and_reported(home: Path) -> None:
    file = home / ".kube/config"
    file.parent.mkdir(parents=True)
    for text in ("- a\n- list\n", "{broken: [", "clusters: text\n"):
        file.write_text(text)
        assert "was left alone" in add_cluster(home.parent / "state")
        assert file.read_text() == text
    assert [path.name for path in file.parent.iterdir()] == ["config"]


def test_two_concurrent_writers_lose_nothing(tmp_path: Path) -> None:
    def add(number: int) -> None:
        change(tmp_path / "config", lambda config: config.setdefault("users", []).append({"name": f"u{number}"}))

    threads = [threading.Thread(target=add, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(parse((tmp_path / "config").read_text())["users"]) == 8


def test_a_user_who_gets_namespaces_can_still_change_the_file(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    state = home.with_name("state")
    monkeypatch.setattr("os.geteuid", lambda: 54321)
    add_cluster(state)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setenv(USER_VARIABLE, "54321")
    assert not list(cluster_kubeconfig.release_context(Layout(state), is_purged=True))
    assert not entries(read_config(home / ".kube/config"), "clusters")


@pytest.mark.root
def test_under_sudo_the_file_is_written_with_the_callers_permissions(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    home = Path(tempfile.mkdtemp(dir="/tmp"))  # pytest's own directory is closed to other users
    request.addfinalizer(lambda: shutil.rmtree(home))
    os.chown(home, 65534, 65534)

    class Nobody:
        pw_name = "nobody"
        pw_gid = 65534
        pw_dir = str(home)

    monkeypatch.setattr("pwd.getpwuid", lambda uid: Nobody)
    monkeypatch.setenv("SUDO_UID", "65534")
    monkeypatch.setenv("SUDO_COMMAND", "/usr/bin/ctl up")
    add_cluster(tmp_path / "state")
    file = home / ".kube/config"
    assert (file.stat().st_uid, file.stat().st_mode & 0o777, os.geteuid()) == (65534, 0o600, 0)
    file.unlink()
    secret = tmp_path / "roots"
    secret.write_text("")
    secret.chmod(0o600)
    file.symlink_to(secret)
    assert "was left alone" in add_cluster(tmp_path / "state") and secret.read_text() == ""


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/usr/bin/ctl up", 1000),
        ("/bin/bash", None),
        ("/usr/bin/su -", None),
        ("/bin/bash -c ctl up", 1000),
        ("", 1000),
    ],
)
def test_a_root_shell_has_no_sudo_caller(command: str, expected: int | None) -> None:
    assert sudo.caller({"SUDO_UID": "1000", "SUDO_COMMAND": command}) == expected
    assert sudo.caller({}) is None


# --- cluster selection ---------------------------------------------------------------------------------------------


def config_of(server: str, grpc: str = "", current: str = "") -> dict[str, Any]:
    name = server.partition(".")[0]
    data = base64.b64encode(b"pem").decode()
    cluster = {"server": f"https://{server}", "certificate-authority-data": data}
    if grpc:
        cluster["extensions"] = extension(grpc, Path("/x"))  # type: ignore[assignment]
    user = {"client-certificate-data": data, "client-key-data": data}
    return {
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": name, "user": user}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        "current-context": current or name,
    }


@pytest.fixture
def files(home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """``state`` is the local cluster, ``far`` a remote knarr cluster, and ``prod`` a third-party cluster."""
    monkeypatch.setattr("knarr.ctl.client.context.DEFAULT_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setattr("knarr.ctl.client.fast_config.DEFAULT_STATE_DIR", str(tmp_path / "state"))
    state = tmp_path / "state"
    rendered = render_config("local:7443", *(state / "pki" / name for name in ("ca.crt", "admin.crt", "admin.key")))
    (state / "config").write_text(json.dumps(rendered))
    (tmp_path / "far").write_text(json.dumps(config_of("far.test:6443", "far.test:7443")))
    (tmp_path / "prod").write_text(json.dumps(config_of("prod.test:6443")))
    (home / ".kube").mkdir(parents=True)
    return tmp_path


def server(**flags: Any) -> str:
    return Context(**flags).target().server


def test_kubeconfig_overrides_the_local_cluster_if_it_names_a_knarr_cluster(
    files: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert server() == "local:7443"
    monkeypatch.setenv("KUBECONFIG", str(files / "far"))
    assert server() == "far.test:7443"
    assert server(state_dir=files / "state") == "local:7443"
    assert server(config=files / "state/config") == "local:7443"
    assert server(context_name="knarr") == "local:7443"
    tls = Context().target().tls
    assert tls is not None and tls.key.read_bytes() == b"pem"


def test_an_unrelated_kubeconfig_does_not_override_the_local_cluster(
    files: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(files / "prod"))
    assert server() == "local:7443"
    (files / "home/.kube/config").write_text((files / "far").read_text())
    assert server() == "local:7443"
    assert server(context_name="far") == "far.test:7443"


def test_the_local_clusters_file_for_kubectl_changes_nothing(files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A user who sets KUBECONFIG for kubectl keeps the context and namespace chosen with 'ctl config'."""
    (files / "state/kubeconfig").write_text((files / "far").read_text())
    monkeypatch.setenv("KUBECONFIG", str(files / "state/kubeconfig"))
    run(["config", "set-context", "--current", "--namespace=team"])
    assert (server(), Context().current_namespace()) == ("local:7443", "team")


def test_several_files_are_merged_and_the_first_takes_precedence(files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBECONFIG", f"{files}/missing::{files}/prod:{files}/far")
    assert server() == "local:7443"
    assert server(context_name="far") == "far.test:7443"
    assert server(context_name="prod") == "https://prod.test:6443", "if the user names it"
    assert server(context_name="prod", server="https://10.0.0.1") == "https://10.0.0.1"
    monkeypatch.setenv("KUBECONFIG", f"{files}/far:{files}/prod")
    run(["config", "use-context", "prod"])
    assert json.loads((files / "far").read_text())["current-context"] == "prod"
    assert json.loads((files / "prod").read_text()) == config_of("prod.test:6443")


@pytest.mark.parametrize("locked", ["link", "real"])
def test_the_lock_of_a_link_and_that_of_its_target_are_respected(
    locked: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("knarr.ctl.client.kubeconfig.LOCK_TIMEOUT_S", 0)
    (tmp_path / "real").write_text("{contexts: [{name: a, context: {}}]}")
    (tmp_path / "link").symlink_to("real")
    (tmp_path / f"{locked}.lock").touch()
    kubectl = [Path(sys.executable).with_name("kubectl"), "--kubeconfig", tmp_path / locked]
    assert subprocess.run([*kubectl, "config", "use-context", "a"], capture_output=True, check=False).returncode
    with pytest.raises(CtlError, match=f"remove .*{locked}.lock"):
        change(tmp_path / "link", dict.clear)
    (tmp_path / f"{locked}.lock").unlink()
    change(tmp_path / "link", lambda config: config.update({"current-context": "a"}))
    assert read_config(tmp_path / "real")["current-context"] == "a"
    assert not list(tmp_path.glob("*.lock"))


def test_a_user_who_may_not_read_the_clusters_config_uses_the_context_from_up(
    files: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(path: Path, *warn: Any) -> Any:
        if path == files / "state/config":
            raise PermissionError(13, "Permission denied", str(path))
        return read_config(path, *warn)

    monkeypatch.setattr("knarr.ctl.client.config_source.read_config", read)
    with pytest.raises(NoCluster, match=r"permission denied reading the config .*: run sudo"):
        server()
    (files / "home/.kube/config").write_text((files / "prod").read_text())
    add_cluster(files / "state", keep_context=True)
    assert server() == "127.0.0.1:7443", "although the current context is another's"
    assert server(state_dir=files / "state") == "127.0.0.1:7443"
    run(["config", "set-context", "team", "--cluster=knarr", "--user=knarr", "--namespace=team"])
    run(["config", "use-context", "team"])
    assert Context().current_namespace() == "team", "the current context has priority over the administrator's"


def test_without_a_local_cluster_the_users_kubeconfig_is_used(files: Path) -> None:
    (files / "state/config").unlink()
    with pytest.raises(NoCluster, match="no cluster is up"):
        server()
    (files / "home/.kube/config").write_text((files / "far").read_text())
    assert server() == "far.test:7443"
    (files / "home/.kube/config").write_text((files / "prod").read_text())
    with pytest.raises(CtlError, match="to use it, specify --context prod"):
        server()
    assert server(context_name="prod") == "https://prod.test:6443"
    assert server(server="127.0.0.1:1") == "127.0.0.1:1"
    (files / "home/.kube/config").write_text("{")
    with pytest.raises(CtlError, match="cannot be used"):
        server()


# --- whether the HTTP API is served for kubectl ----------------------------------------------------------------------


def test_a_new_cluster_serves_the_http_api_and_an_older_one_stays_as_it_is(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    settings = Settings("node", "127.0.0.1", port_offset=free_port() - 6443)
    served, reason = decide(LocalCluster(layout, settings), None)
    assert (served.rest, served.tokens, reason) == (True, True, "")
    assert decide(LocalCluster(layout, settings), False) == (settings, "")
    with socket.create_server(("127.0.0.1", settings.port("rest"))):
        off, reason = decide(LocalCluster(layout, settings), None)
        assert not off.rest and "the port is taken by" in reason
    layout.config.touch()  # it has been up
    assert decide(LocalCluster(layout, settings), None) == (settings, "")
    assert decide(LocalCluster(layout, off), None) == (served, ""), "the port is free now"
    assert decide(LocalCluster(layout, off), False) == (settings, "")


def test_names_are_preserved_in_any_locale(tmp_path: Path) -> None:
    path = tmp_path / "config"
    path.write_text("contexts:\n- name: Büro\n  context: {cluster: x}\n", encoding="utf-8")
    edit = "config.update({'current-context': 'x'})"
    program = "import sys, pathlib, knarr.ctl.client.kubeconfig as k\n"
    program += f"k.change(pathlib.Path(sys.argv[1]), lambda config: {edit})"
    locale = {**os.environ, "LC_ALL": "C", "PYTHONCOERCECLOCALE": "0"}
    subprocess.run([sys.executable, "-X", "utf8=0", "-c", program, path], env=locale, check=True)
    assert "- name: Büro\n" in path.read_text(encoding="utf-8")


def test_a_config_in_yaml_flow_style_is_read(tmp_path: Path) -> None:
    """Runs in a separate process, because the fast path of ``ctl get`` imports no JSON module."""
    config = tmp_path / "config"
    config.write_text(
        "clusters: [{name: c, cluster: {server: 'http://127.0.0.1:1'}}]\n"
        "contexts: [{name: c, context: {cluster: c}}]\ncurrent-context: c\n"
    )
    result = subprocess.run(
        [sys.executable, "-m", "knarr.ctl", f"--config={config}", "get", "pods"],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert "127.0.0.1:1" in result.stderr and "Traceback" not in result.stderr


def test_a_removal_leaves_incomplete_entries_and_missing_sections_alone():
    config = {"users": [{"name": "empty"}]}
    cluster_kubeconfig.remove(config, "/state")
    put(config, "clusters", "a", {"server": "b"})
    put(config, "clusters", "a", None)
    assert config == {"users": [{"name": "empty"}], "clusters": []}


def test_a_restart_after_ctl_env_restores_the_context_of_other_terminals(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout = Layout(home.parent / "state")
    add_cluster(layout.state_dir)
    before = (home / ".kube/config").read_text()
    layout.kubeconfig.write_text(own := json.dumps(config_of("local:6443")))
    monkeypatch.setenv("KUBECONFIG", str(layout.kubeconfig))
    assert list(cluster_kubeconfig.release_context(layout, is_purged=False)) == []
    add_cluster(layout.state_dir)
    assert (home / ".kube/config").read_text() == before
    assert layout.kubeconfig.read_text() == own
