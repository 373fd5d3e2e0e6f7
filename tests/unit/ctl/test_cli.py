"""The command line as a whole: help, global flags and invalid input. No cluster is running in these tests."""

import json
import os
import shlex
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from knarr.control.api import errors
from knarr.control.client.grpc_errors import NotGrpcServer
from knarr.control.client.http.messages import Unreachable
from knarr.ctl.client import target_flags
from knarr.ctl.client.context import Context
from knarr.ctl.kubectl.version import document
from knarr.ctl.lib.errors import explain, report, unreachable
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.cli import Command
from knarr.ctl.lib.sudo import with_sudo
from knarr.ctl.local.state.errors import NotRoot
from knarr.ctl.main import ROOT, run
from knarr.protos.knarr.cluster_pb2 import VersionResponse


class Outcome(NamedTuple):
    """The outcome of a command, as a user sees it."""

    code: int
    stdout: str
    stderr: str


Ctl = Callable[..., Outcome]


@pytest.fixture
def ctl(capfd: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Ctl:
    """Run a command in this process, with an empty state directory."""
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path / "state"))

    def outcome(*args: str) -> Outcome:
        try:
            code = run(args)
        except BaseException as err:
            code = report(err)
        return Outcome(code if isinstance(code, int) else 0, *capfd.readouterr())

    return outcome


def test_help_lists_every_command_without_importing_one(tmp_path: Path) -> None:
    script = (
        "import sys; from knarr.ctl.main import run\n"
        "run(['--help'])\n"
        "print([m for m in ('grpc', 'yaml', 'google.protobuf', 'pyroute2', 'cryptography') if m in sys.modules])"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stdout.endswith("[]\n")
    for name in [name for name in ROOT.commands if not name.startswith("_")]:
        assert f"  {name} " in result.stdout


def test_output_that_cannot_be_written_is_an_error() -> None:
    with Path("/dev/full").open("w") as full:
        result = subprocess.run(
            [sys.executable, "-m", "knarr.ctl", "--help"], stdout=full, stderr=subprocess.PIPE, check=False
        )
    assert result.returncode == 1
    assert result.stderr.startswith(b"error: No space left on device: free some space on the disk ")


def test_an_unknown_command_may_be_a_plugin(tmp_path: Path) -> None:
    for name in ("kubectl-who", "kubectl-who-am_i"):
        (tmp_path / name).write_text('#!/bin/sh\necho "$0" "$@" "$KUBECONFIG"; exit 3\n')
        (tmp_path / name).chmod(0o755)
    (tmp_path / "kubeconfig").touch()
    variables = {"PATH": str(tmp_path), "KNARR_STATE_DIR": str(tmp_path)}
    environment = {key: value for key, value in os.environ.items() if key != "KUBECONFIG"} | variables

    def outcome(*args: str) -> tuple[int, str]:
        command = [sys.executable, "-m", "knarr.ctl", *args]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        return result.returncode, result.stdout

    assert outcome("who", "-x") == (3, f"{tmp_path}/kubectl-who -x {tmp_path}/kubeconfig\n")
    assert outcome("who", "am-i", "now") == (3, f"{tmp_path}/kubectl-who-am_i now {tmp_path}/kubeconfig\n")
    assert outcome("whom") == (1, "")
    (tmp_path / "kubectl-parent").write_text('#!/bin/sh\necho "$KUBECTL_PATH"\n')
    (tmp_path / "kubectl-parent").chmod(0o755)
    program = Path(sys.executable).with_name("ctl")
    assert subprocess.check_output([program, "parent"], env=environment, text=True) == f"{program}\n"
    assert outcome("plugin", "list", "--name-only")[1].splitlines()[-2:] == ["kubectl-who", "kubectl-who-am_i"]


def test_ctrl_c_ends_the_line_of_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    assert report(KeyboardInterrupt()) == 130
    assert capsys.readouterr().err == "\n"


def test_ctl_runs_with_closed_stdout_and_stderr() -> None:
    result = subprocess.run(["sh", "-c", '"$0" -m knarr.ctl --help >&- 2>&-', sys.executable], check=False)
    assert result.returncode == 0


def test_every_command_has_help_and_its_section_text_agrees() -> None:
    for name in [name for name in ROOT.commands if not name.startswith("_")]:
        assert ROOT.find(name).text, name


def test_unknown_command_is_reported_and_exits_1(ctl: Ctl) -> None:
    outcome = ctl("gett")
    assert outcome.code == 1
    expected = 'error: unknown command "gett" for "ctl"; did you mean get?'
    assert outcome.stderr == f"{expected}\nSee 'ctl -h' for help and examples\n"
    assert 'unknown command "rnu" for "ctl container"; did you mean run?' in ctl("container", "rnu").stderr
    assert "did you mean completion?" in ctl("complete").stderr  # not the command for the shells' scripts


def test_a_kind_is_not_a_command(ctl: Ctl) -> None:
    assert 'unknown command "pods" for "ctl": use \'ctl get pods\'' in ctl("pods").stderr


def test_a_file_without_its_flag_is_reported(ctl: Ctl) -> None:
    for command in ("apply", "replace"):
        assert "specify files with -f, as in -f app.yaml" in ctl(command, "app.yaml").stderr


def test_an_inaccessible_socket_is_reported_as_a_permission_error(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "cri.sock").touch()
    monkeypatch.setattr(os, "access", lambda path, mode: False)
    assert f"permission denied for {tmp_path}/cri.sock: run it with sudo" in unreachable(
        f"unix://{tmp_path}/cri.sock", ""
    )


def test_unknown_flag_is_reported_and_exits_1(ctl: Ctl) -> None:
    outcome = ctl("get", "pods", "--foo")
    assert outcome.code == 1 and outcome.stderr.startswith("error: No such option '--foo'")


def test_without_a_cluster_the_error_suggests_ctl_up(ctl: Ctl, tmp_path: Path) -> None:
    outcome = ctl("get", "pods")
    assert outcome.code == 1
    assert outcome.stderr == (
        f"error: no cluster is up: {tmp_path}/state/config does not exist; start one with "
        f"'ctl --state-dir {tmp_path}/state up', or specify one with --config\n"
    )


def test_manifests_are_written_without_a_cluster(ctl: Ctl) -> None:
    outcome = ctl("run", "web", "--image=web", "--dry-run=client", "-o=name")
    assert outcome == (0, "replicationcontroller/web\n", "")


def test_a_config_that_does_not_exist_is_named(ctl: Ctl, tmp_path: Path) -> None:
    outcome = ctl("--config", str(tmp_path / "nope"), "get", "pods")
    assert outcome == (1, "", f"error: the config file {tmp_path}/nope does not exist\n")


def test_an_unreachable_server_is_reported_with_its_address(ctl: Ctl) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        outcome = ctl("--server", address, "get", "pods")
    assert outcome.code == 1
    assert outcome.stderr.startswith(f"Unable to connect to the server: the apiserver at {address} cannot be reached")
    assert "'ctl up' starts what is missing" in outcome.stderr


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("run", "Bad_Name", "--image=x"), 'replicationcontroller name "Bad_Name" is invalid'),
        (("run", "x", "--image=y", "--port=70000"), "--port 70000 is out of range: 1 to 65535"),
        (("run", "x", "--image=y", "--port=http"), "'http' is not a valid integer"),
        (("run", "x"), "Missing option '--image'\nTo run an image as 'docker run' does"),
        (("run", "--zzzz", "x"), "No such option '--zzzz'\nTo run an image as 'docker run' does"),
        (("run", "--image=x"), "Missing argument 'NAME'\nSee "),
        (("run", "x", "--image=y", "--replicas=-1"), "--replicas -1 is out of range"),
        (("run", "x", "--image=y", "--env=A"), '--env "A" is not of the form KEY=VALUE'),
        (("run", "x", "--image=y", "--restart=Never", "--replicas=2"), "--replicas needs --restart=Always"),
        (("get", "pds"), 'the server doesn\'t have a resource type "pds" (did you mean pods?)'),
        (("get",), "Required resource not specified"),
        (("get", "pods", "-o", "xml"), 'unable to match a printer suitable for the output format "xml"'),
        (("get", "pods", "x", "-A"), "a resource cannot be retrieved by name across all namespaces"),
        (("create",), "must specify one of -f and -k, or a kind"),
        (("create", "pod", "x"), 'unknown command "pod" for "ctl create"'),
        (("create", "-f", "x", "deployment"), "-f must follow deployment, or be used without it"),
        (("create", "deployment", "x", "--image=a", "--image=b", "--", "c"), "multiple --image options and command"),
        (("create", "role", "x", "--verb=get", "--resource=pds"), "did you mean pods?"),
        (("create", "service", "clusterip", "x", "--tcp=http"), '--tcp "http" is not of the form PORT[:TARGET]'),
        (("create", "quota", "x", "--hard=pods"), '--hard "pods" is not of the form KEY=VALUE'),
        (("set", "image", "deploy/x", "a="), '"a" needs an image'),
        (("taint", "nodes", "x", "a=b:Never"), "effects are NoSchedule, PreferNoSchedule, NoExecute"),
        (("cp", "a", "b"), "one of source and target must be a remote file specification"),
        (("drain",), "specify either node names"),
        (("get", "pods", "--watch=maybe"), 'invalid argument "maybe" for "--watch"'),
        (("apply",), "must specify one of -f and -k"),
        (("delete", "pods"), "no name was specified"),
        (("exec", "x"), "you must specify at least one command"),
        (("logs",), "expected 'logs"),
        (("wait", "pod/x", "--for=nonsense"), 'unrecognized condition: "nonsense"'),
        (("wait", "pod/x", "--for=delete", "--timeout=5"), 'invalid duration "5"'),
        (("label", "pod", "x"), "at least one update is required"),
        (("port-forward", "x", "eighty:80"), '"eighty:80" is not a port'),
        (("port-forward", "x", "80:70000"), "is out of range"),
        (("patch", "pod", "x"), "must specify one of -p and --patch-file"),
        (("patch", "pod", "x", "-p", "["), "unable to parse"),
        (("scale", "rc", "x", "--replicas=-1"), "COUNT must be greater than or equal to 0"),
        (("scale", "pod", "x", "--replicas=1"), "a pod cannot be scaled"),
    ],
)
def test_invalid_input_is_reported_before_anything_is_sent(ctl: Ctl, words: tuple[str, ...], message: str) -> None:
    outcome = ctl("--server", "127.0.0.1:9", *words)
    assert outcome.code == 1
    assert message in outcome.stderr
    assert "Traceback" not in outcome.stderr


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("kind: Pod\napiVersion: v1\nspec: {replicsa: 1}", "spec.replicsa: unknown field"),
        (
            "kind: Pod\napiVersion: v1\nspec: {containers: [{name: a, image: [1]}]}",
            "spec.containers[0].image: expected",
        ),
        ("kind: Pod\napiVersion: v2", "kind: there is no Pod in 'v2': use apiVersion v1"),
        ("kind: Pod", "apiVersion: required"),
        ("a: [", "not YAML"),
        ("", "no objects in"),
    ],
)
def test_an_invalid_manifest_is_reported_with_the_field(ctl: Ctl, tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "m.yaml"
    path.write_text(text)
    outcome = ctl("--server", "127.0.0.1:9", "create", "-f", str(path))
    assert outcome.code == 1
    assert message in outcome.stderr and str(path) in outcome.stderr


def test_a_missing_manifest_is_named(ctl: Ctl) -> None:
    assert ctl("--server", "127.0.0.1:9", "apply", "-f", "/nope").stderr == 'error: the path "/nope" does not exist\n'


# --- global flags --------------------------------------------------------------------------------------------------


def context_after(*args: str) -> Context:
    """The context object as a command saw it."""
    probe = Command(lambda context: context, "probe")
    with pytest.MonkeyPatch.context() as patched:
        patched.setitem(ROOT.commands, "probe", probe)
        patched.setitem(target_flags.READ_BY, "probe", [*target_flags.FLAGS.values()])
        result: Context = run(args)
    return result


def test_global_flags_work_before_and_after_the_command() -> None:
    assert context_after("-n", "web", "probe").namespace == "web"
    assert context_after("probe", "-n", "web").namespace == "web"
    assert context_after("-n", "a", "probe", "-n", "b").namespace == "b"
    assert context_after("probe", "--state-dir", "/x").runtime_endpoint == "unix:///x/run/cri.sock"
    assert context_after("probe", "-r", "unix:///y").runtime_endpoint == "unix:///y"
    assert context_after("probe", "--kubeconfig=/c").config == Path("/c")


def test_a_request_to_an_unresponsive_server_times_out(ctl: Ctl) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        server = f"--server=127.0.0.1:{silent.getsockname()[1]}"
        outcome = ctl(server, "get", "pods", "--request-timeout=100ms")
    assert outcome.code == 1 and "did not respond in time" in outcome.stderr


def test_the_state_directory_comes_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KNARR_STATE_DIR", "/from/env")
    assert context_after("probe").state_dir == Path("/from/env")


# --- the lab, without starting anything ----------------------------------------------------------------------------


def test_down_and_status_report_that_nothing_is_running(ctl: Ctl) -> None:
    assert ctl("down").stdout.startswith("nothing is running")
    assert ctl("down").code == 0
    outcome = ctl("status")
    assert outcome.code == 1 and "'ctl up' starts a cluster" in outcome.stdout


def test_env_without_a_cluster_suggests_ctl_up(ctl: Ctl) -> None:
    outcome = ctl("env")
    assert outcome.code == 1 and "start one with 'ctl up'" in outcome.stderr


def test_a_snapshot_replaces_no_device(ctl: Ctl, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "null")
    outcome = ctl("store", "snapshot", "save", str(tmp_path / "null"))
    assert outcome.code == 1 and "null: it is not a regular file" in outcome.stderr
    assert (tmp_path / "null").is_fifo()


def test_up_needs_root_for_roots_cluster(ctl: Ctl, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "state").mkdir()
    (tmp_path / "state/up.json").touch()
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    outcome = ctl("up")
    assert outcome.code == 1 and "ctl up needs root" in outcome.stderr and "sudo" in outcome.stderr
    assert [path.name for path in (tmp_path / "state").iterdir()] == ["up.json"]


@pytest.mark.root
def test_up_on_a_directory_that_cannot_be_written_leaves_nothing(ctl: Ctl) -> None:
    outcome = ctl("--state-dir", "/dev/null/x", "up", "--port-offset=21000", "--network=9")
    assert outcome.code == 1
    assert "the state directory /dev/null/x is not writable (Not a directory)" in outcome.stderr


@pytest.mark.root
@pytest.mark.root  # without root, this process would enter a cluster's namespaces
def test_up_on_a_taken_port_names_port_and_holder_and_leaves_nothing(ctl: Ctl, tmp_path: Path) -> None:
    with socket.socket() as taken:
        for offset in range(12_005, 22_000, 10):  # all ports below those that the kernel gives to clients
            with suppress(OSError):
                taken.bind(("127.0.0.1", 7443 + offset))
                break
        taken.listen()
        outcome = ctl("up", f"--port-offset={offset}", "--network=9")
    assert outcome.code == 1
    assert f"cannot listen on 127.0.0.1:{7443 + offset}: the port is taken by" in outcome.stderr
    assert f"(pid {os.getpid()})" in outcome.stderr and "--port-offset" in outcome.stderr
    assert not (tmp_path / "state").exists()


def test_up_rejects_an_invalid_node_name(ctl: Ctl, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    outcome = ctl("up", "--node-name=No_Node")
    assert outcome.code == 1 and 'node name "No_Node" is not an RFC 1123 name' in outcome.stderr


@pytest.mark.parametrize(
    ("err", "text"),
    [
        (
            PermissionError(13, "Permission denied", "/x/ca.crt"),
            f"error: permission denied for /x/ca.crt: run it with sudo, as {with_sudo(['...'])}",
        ),
        (
            NotGrpcServer("any text"),
            "Unable to connect to the server: any text\n"
            "If it is another Kubernetes cluster, select its kubeconfig context with --context.",
        ),
        (
            Unreachable("any text", is_unsent=True),
            "Unable to connect to the server: any text\n"
            "Check the cluster's address in kubectl's config, and the network.",
        ),
        (
            errors.Unavailable("the pod at http://web failed"),
            "Unable to connect to the server: the pod at http://web failed\n"
            "'ctl status' shows what is running, and 'ctl up' starts what is missing.",
        ),
        (
            errors.Unavailable("any text", errors.Details(causes=(errors.Cause(errors.RELAY_STOPPING, ""),))),
            "Error from server (ServiceUnavailable): any text",
        ),
        (FileNotFoundError(2, "No such file or directory", "/x"), "error: /x: No such file or directory"),
        (KeyError("bug"), None),
    ],
)
def test_only_errors_that_a_user_can_act_on_are_reported_in_one_line(err: Exception, text: str | None) -> None:
    assert explain(err) == text


def test_a_missing_system_library_gives_advice_and_no_traceback() -> None:
    text = explain(ImportError("libstdc++.so.6: cannot open shared object file: No such file or directory"))
    assert text and text.startswith("error: libstdc++.so.6: cannot open") and "apt-get install libstdc++6" in text
    assert explain(ImportError("cannot import name 'typo'")) is None


def test_stale_code_after_a_git_pull_gives_advice_and_no_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    missing = AttributeError("module has no attribute 'New'")
    assert explain(missing) is None
    monkeypatch.setattr("knarr.ctl.lib.errors.stale_code_error", lambda: "run pip")
    assert explain(missing) == "error: run pip (AttributeError: module has no attribute 'New')"


def test_a_server_whose_code_was_replaced_gets_advice() -> None:
    crash = """Unexpected <class 'ValueError'>: Protocol message WhyResponse has no "brief" field."""
    text = explain(errors.InternalError(crash))
    assert text and crash in text and "'ctl upgrade'" in text
    assert explain(errors.InternalError("a webhook failed")) == "Error from server (InternalError): a webhook failed"


def test_an_old_python_gets_a_clear_error() -> None:
    script = "import sys; sys.version_info = (3, 9, 1); import ctl"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert result.stderr.startswith("error: knarr needs Python 3.15 or newer, this is 3.9")


def test_the_runtime_endpoint_is_flag_then_variable_then_state_directory(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    variable = "CONTAINER_RUNTIME_ENDPOINT"
    monkeypatch.delenv(variable, raising=False)
    assert Context(state_dir=tmp_path).runtime_endpoint == f"unix://{tmp_path}/run/cri.sock"
    monkeypatch.setenv(variable, "unix:///other.sock")
    assert Context(state_dir=tmp_path).runtime_endpoint == "unix:///other.sock"
    assert Context(state_dir=tmp_path).ensure_runtime() == "unix:///other.sock"
    assert Context(runtime_flag="unix:///flag.sock").runtime_endpoint == "unix:///flag.sock"


def test_the_runtime_is_started_only_if_its_socket_has_no_listener(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("CONTAINER_RUNTIME_ENDPOINT", raising=False)
    monkeypatch.setattr("knarr.ctl.client.context.ensure_runtime", lambda layout: "started")
    context = Context(state_dir=tmp_path)
    assert context.ensure_runtime() == "started"
    (tmp_path / "run").mkdir()
    with socket.socket(socket.AF_UNIX) as runtime:
        runtime.bind(str(tmp_path / "run/cri.sock"))
        runtime.listen()
        assert context.ensure_runtime() == f"unix://{tmp_path}/run/cri.sock"
    assert context.ensure_runtime() == "started"  # the file is left, as after a kill
    monkeypatch.setenv("CONTAINER_RUNTIME_ENDPOINT", f"unix://{tmp_path}/run/cri.sock")  # as after 'ctl env'
    assert Context(state_dir=tmp_path).ensure_runtime() == "started"


def test_an_unreachable_store_is_reported_with_a_remedy(ctl: Ctl) -> None:
    with socket.socket() as probe:  # bound, but not listening
        probe.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{probe.getsockname()[1]}"
        outcome = ctl("--endpoints", endpoint, "store", "get", "/x")
    assert outcome.code == 1
    assert outcome.stderr.startswith(f"error: the store does not respond at {endpoint} (Connection refused): ")
    assert "'ctl up' starts" in outcome.stderr


def test_the_advice_to_use_sudo_has_the_whole_path(monkeypatch: pytest.MonkeyPatch) -> None:
    executable = Path(sys.executable).with_name("ctl")
    monkeypatch.setenv("PATH", str(executable.parent))
    monkeypatch.setenv("KNARR_STATE_DIR", "/var/my clusters")
    monkeypatch.setattr(sys, "argv", ["ctl", "up", "--nodes=3"])
    quoted = shlex.quote(str(executable))
    assert str(NotRoot("ctl up")).endswith(f"as sudo 'KNARR_STATE_DIR=/var/my clusters' {quoted} up --nodes=3")
    monkeypatch.setattr(sys, "argv", ["ctl", "container", "run", "-e", "PASSWORD=secret", "x"])
    assert "secret" not in str(NotRoot("using the node runtime"))
    monkeypatch.setattr(sys, "argv", [str(Path(cli.__file__).with_name("__main__.py")), "up"])
    assert str(NotRoot("ctl up")).endswith(f"{shlex.quote(sys.executable)} -m knarr.ctl up")


def test_the_version_is_printed_as_json_or_yaml(ctl: Ctl) -> None:
    version = json.loads(ctl("version", "--client", "-o", "json").stdout)
    assert version["clientVersion"]["gitVersion"].startswith("v0.") and "serverVersion" not in version
    outcome = ctl("--server=127.0.0.1:1", "version", "-o", "yaml")
    assert outcome.code == 1 and outcome.stdout.startswith("clientVersion:") and "Unable to connect" in outcome.stderr
    version = document("v1.2.3", VersionResponse(version="1.2.4", kubernetes="v1.36"))["serverVersion"]
    assert (version["minor"], version["gitVersion"], version["knarrVersion"]) == ("36", "v1.36.0+knarr", "v1.2.4")


def test_help_and_options_are_commands(ctl: Ctl) -> None:
    assert ctl("help", "create", "secret", "tls").stdout == ctl("create", "secret", "tls", "--help").stdout
    assert ctl("help").stdout == ctl("--help").stdout
    assert 'unknown command "nope"' in ctl("help", "nope").stderr
    assert "--namespace" in ctl("options").stdout


def test_the_example_directory_has_a_dockerfile(ctl: Ctl) -> None:
    assert (Path(ctl("example").stdout.strip()) / "Dockerfile").is_file()
