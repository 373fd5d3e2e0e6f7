"""A command does the same in the warm process as in its own, and the warm process gives no client anything more."""

import os
import pty
import shutil
import signal
import socket
import struct
import subprocess
import sys
from pathlib import Path

import pytest
from support.waiting import until

from knarr.ctl.client import warm
from knarr.ctl.local.host.processes import identify
from knarr.linux import procfs

REST = True
CTL = [sys.executable, "-X", "importtime", "-m", "knarr.ctl"]
MANIFEST = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {greeting: grüß}}"
DRY_RUN = ("--dry-run=server", "-o", "jsonpath={.data}")


@pytest.fixture(scope="module")
def cluster(cluster):
    run(cluster, "create", "deployment", "web", "--image=web", "--replicas=0")
    return cluster


@pytest.fixture(autouse=True)
def warm_process(cluster):
    until(lambda: run(cluster, "api-versions")[0], "the warm process")


def server_pid(cluster):
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(cluster.state_dir / "run" / warm.SOCKET))
        return struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]


def environment(cluster, **more):
    return {**os.environ, "KNARR_STATE_DIR": str(cluster.state_dir), **more}


def run(cluster, *words, prefix=(), env=None, **options):
    """Whether the warm process ran the command, and its exit code, output and errors."""
    if "input" not in options:
        options.setdefault("stdin", subprocess.DEVNULL)
    command = [*prefix, *CTL, *words]
    done = subprocess.run(command, env=environment(cluster, **env or {}), capture_output=True, text=True, **options)
    errors = [line for line in done.stderr.splitlines() if not line.startswith("import time:")]
    return "knarr.control.api" not in done.stderr, done.returncode, done.stdout, errors


LINES = [
    ("annotate deployment/web a=b --dry-run=server", 0),
    ("api-resources", 0),
    ("api-versions", 0),
    ("auth can-i get pods --as=nobody", 1),
    ("autoscale deployment/web --max=2 --dry-run=server", 0),
    ("cordon -l kubernetes.io/os=linux --dry-run=server", 0),
    (f"create -f here.yaml {' '.join(DRY_RUN)}", 0),
    (f"create -f - {' '.join(DRY_RUN)}", 0),
    ("events --for=pod/absent", 0),
    ("exec absent -- true", 1),
    ("explain pod.spec.dnsPolicy", 0),
    ("expose deployment/web --port=80 --dry-run=server", 0),
    ("-n kube-system label deployment/web a=b", 1),
    ('patch deployment/web -p {"spec":{"paused":true}} --dry-run=server', 0),
    ("replace -f here.yaml", 1),
    ("rollout history deployment/web", 0),
    ("scale deployment/web --replicas=0 --cache-dir=x", 0),
    ("set env deployment/web A=b --dry-run=server", 0),
    ("taint nodes --all a=b:NoSchedule --dry-run=server", 0),
    ("top pod absent", 1),
    ("uncordon -l kubernetes.io/os=linux", 0),
    ("wait deployment/web --for=jsonpath={.spec.replicas}=0", 0),
]


def in_shell(script):
    """A prefix that runs the command as "$@" of a script."""
    return ["bash", "-c", script, "bash"]


def test_only_the_socket_is_created_with_a_strict_umask(cluster):
    assert (cluster.state_dir / "run" / warm.SOCKET).stat().st_mode & 0o777 == 0o600
    assert procfs.status(server_pid(cluster))["Umask"] == "0022"


def test_every_command_is_compared():
    assert {next(word for word in line.split() if word in warm.COMMANDS) for line, _ in LINES} == warm.COMMANDS


@pytest.mark.parametrize(("line", "code"), LINES)
def test_a_command_has_the_same_result(cluster, tmp_path, line, code):
    (tmp_path / "here.yaml").write_text(MANIFEST)
    (was_warm, *ours), (was_also_warm, *expected) = (
        run(cluster, *line.split(), env=env, cwd=tmp_path, input=MANIFEST) for env in ({}, {"KNARR_WARM": "no"})
    )
    assert was_warm and not was_also_warm
    assert ours == expected and ours[0] == code


def test_exec_passes_streams_and_the_exit_code(cluster):
    cluster.ctl(
        "run", "p", "--image=python:host", "--restart=Never", "--", "python3", "-c", "import signal; signal.pause()"
    )
    cluster.ctl("wait", "pod/p", "--for=condition=Ready", "--timeout=120s")
    result = run(cluster, "exec", "-i", "p", "--", "python3", "-c", "print(input().upper()); exit(7)", input="abc")
    cluster.ctl("delete", "pod/p", "--now")
    assert result == (True, 7, "ABC\n", ["command terminated with exit code 7"])


def test_a_command_reads_its_own_config_and_environment(cluster, tmp_path):
    config = Path(shutil.copy(cluster.state_dir / "config", tmp_path))
    run(cluster, "config", "set-context", "--current", "--namespace=elsewhere", "--config", config)
    words = ("create", "configmap", "a", "--dry-run=server", "--config", config)
    was_warm, code, _, errors = run(cluster, *words)
    assert was_warm and code == 1 and "elsewhere" in errors[0]
    was_warm, code, *_ = run(
        cluster, "explain", "pod", f"--state-dir={cluster.state_dir}", env={"KNARR_STATE_DIR": "x"}
    )
    assert was_warm and code == 0
    assert not run(cluster, "api-versions", env={"PYTHONWARNINGS": "ignore"})[0]


def test_files_and_terminals_of_the_client_are_read_by_the_client(cluster):
    reader, writer = os.pipe()
    with os.fdopen(reader), os.fdopen(writer, "w") as file:
        file.write(MANIFEST)
        file.close()
        result = run(cluster, "create", "-f", f"/dev/fd/{reader}", *DRY_RUN, pass_fds=[reader])
    assert result == (False, 0, '{"greeting":"grüß"}', [])
    keyboard, terminal = pty.openpty()
    with os.fdopen(keyboard, "wb", 0) as keys, os.fdopen(terminal) as stdin:
        keys.write(MANIFEST.encode() + b"\n\x04\x04")
        assert run(cluster, "create", "-f", "-", *DRY_RUN, stdin=stdin) == result
        assert run(cluster, "api-versions", stdin=stdin)[0]


@pytest.mark.parametrize("number", [0, 1, 2])
def test_a_closed_stream_does_not_change_the_result(cluster, number):
    words = ("scale", "deployment/web", "--replicas=0", "--cache-dir=x")
    prefix = in_shell(f'exec "$@" {number}>&-')
    ours, expected = (run(cluster, *words, prefix=prefix, env=env) for env in ({}, {"KNARR_WARM": "no"}))
    assert ours == expected and ours[1] == 0


def test_a_link_to_a_descriptor_leads_to_the_clients_file(cluster, tmp_path):
    (tmp_path / "link").symlink_to("/dev/fd/5")
    result = run(cluster, "create", "-f", tmp_path / "link", *DRY_RUN, prefix=in_shell('"$@" 5<&0'), input=MANIFEST)
    assert result == (True, 0, '{"greeting":"grüß"}', [])


@pytest.mark.parametrize("script", ['KUBECONFIG=<(cat) "$@"', '"$@" --kubeconfig=/dev/stdin'])
def test_a_config_in_a_pipe_is_left_to_the_client(cluster, script):
    config = cluster.layout.kubeconfig.read_text().replace('"default"', '"elsewhere"')
    _, code, _, errors = run(cluster, "create", "cm", "a", "--dry-run=server", prefix=in_shell(script), input=config)
    assert code == 1 and "elsewhere" in errors[0]


def test_the_warm_process_exits_with_the_session_that_started_it(cluster):
    env = {"LC_SESSION": "1"}  # the current warm process does not suit these commands
    script = 'while read -r; do "$@" 2>&1 >/dev/null </dev/null | grep -c control.api; done'
    with subprocess.Popen(
        [*in_shell(script), *CTL, "api-versions"],
        env=environment(cluster, **env),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
        start_new_session=True,
    ) as shell:
        until(lambda: shell.stdin.write(b"\n") and shell.stdout.readline() == b"0\n", "the session's warm process")
        server = identify(server_pid(cluster))
    until(lambda: not server.alive(), "the warm process to exit")


@pytest.mark.parametrize(
    "prefix",
    [
        *("unshare --mount", "setpriv --bounding-set=-sys_admin", "setpriv --no-new-privs"),
        *("prlimit --fsize=1000000000", "nice -n 1", "ionice -c 2 -n 6"),
    ],
)
def test_a_client_with_other_privileges_or_limits_runs_its_command_itself(cluster, prefix):
    assert run(cluster, "api-versions", prefix=prefix.split())[:2] == (False, 0)


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)])
def test_a_signal_to_the_client_ends_the_command(cluster, number, code):
    name = f"interrupted-{int(number)}"
    run(cluster, "create", "deployment", name, "--image=python:host", "--", "no-such-program")
    with subprocess.Popen(
        [*CTL, "rollout", "status", f"deployment/{name}"],
        env=environment(cluster),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as client:
        assert "Waiting" in client.stdout.readline()
        client.send_signal(number)
        _, errors = client.communicate(timeout=60)  # the pipes end only when the command's process has ended, too
    assert client.returncode == code and "knarr.control.api" not in errors


def test_modules_read_only_the_known_variables_when_they_are_loaded():
    script = """
import importlib, os
names, get = set(), os._Environ.__getitem__
os._Environ.__getitem__ = lambda self, name: (names.add(os.fsdecode(name)), get(self, name))[1]
from knarr.ctl import warm
for module in warm.MODULES:
    importlib.import_module(module)
print(*names)
"""
    names = subprocess.run([sys.executable, "-c", script], capture_output=True, check=True).stdout.split()
    names = [name for name in names if b"PROTOBUF" not in name]  # a check of versions, which has passed by then
    assert names and {*names} == {*warm.start_variables(dict.fromkeys(names, b""))}


def test_a_changed_source_file_ends_the_warm_process(cluster, tmp_path):
    (tmp_path / "sitecustomize.py").touch()
    env = {"PYTHONPATH": str(tmp_path)}
    until(lambda: run(cluster, "api-versions", env=env)[0], "another warm process")
    server = identify(server_pid(cluster))
    os.utime(Path(tmp_path, "sitecustomize.py"), (0, 0))
    assert run(cluster, "api-versions", env=env)[:2] == (False, 0)
    until(lambda: not server.alive(), "the warm process to exit")


def test_the_warm_process_exits_with_the_cluster(cluster):
    server = identify(server_pid(cluster))
    cluster.ctl("down")
    until(lambda: not server.alive(), "the warm process to exit")
