"""Each verb on real containers."""

import io
import json
import re
import signal
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

B = ("busybox", "busybox")
SLEEP = (*B, "sleep", "1000")


@pytest.mark.parametrize(
    ("words", "code", "says"),
    [
        ((*B, "sh", "-c", "exit 7"), 7, ""),
        ((*B, "sh", "-c", "busybox sh -c 'kill -9 $$'; exit $?"), 137, ""),
        (("busybox", "nosuch"), 127, "nosuch"),
        (("busybox", "/etc"), 126, "Permission denied"),
        (("--bad", "busybox"), 125, "No such option"),
        (("--pull=never", "nowhere"), 125, "No such image: nowhere"),
        (("--restart=always", "busybox"), 125, "cannot specify both --restart and --rm"),
        (("--network=mine", "busybox"), 125, "network mine not found"),
        (("--network=container:nosuch", "busybox"), 125, "No such container: nosuch"),
        (("--ulimit=nofile=2:1", "busybox"), 125, "soft limit must be less than or equal to hard limit"),
        (("--ulimit=fast=1", "busybox"), 125, "invalid ulimit type: fast: must be one of core, "),
        (("--log-opt=max-size=0", "busybox"), 125, "max-size must be a positive number"),
        (("--user=root:nosuch", *B, "true"), 125, 'no group "nosuch"'),
        (("--platform=linux/s390x", "--pull=never", "busybox"), 125, "does not match the specified platform"),
        (("--pull=always", "localhost:1/nowhere"), 125, "registry localhost:1 does not respond"),
        (("--init", *B, "sh", "-c", "exit 7"), 7, ""),
        (("--init", *B, "sh", "-c", "kill -9 $$"), 137, ""),
        (("--init", "busybox", "nosuch"), 127, "nosuch"),
        (("--memory=1k", "busybox"), 125, "Minimum memory limit allowed is 6MB"),
        (("--device=/dev/nosuch", *B, "true"), 125, '"/dev/nosuch" is not a device: No such file or directory\n'),
        (("--cidfile=/no/such/id", *B, "true"), 125, "there is no directory /no/such"),
        (("-it", *B, "sh"), 125, "the input device is not a TTY"),
    ],
)
def test_exit_codes(node: Any, words: tuple[str, ...], code: int, says: str) -> None:
    result = node.run("container", "run", "--rm", *words)
    assert result.returncode == code and says in result.stderr


@pytest.mark.parametrize(
    ("words", "code", "says"),
    [
        (("container", "commit", "one", "Upper"), 1, 'invalid image name "Upper": the repository must be lowercase'),
        (("container", "cp", "/etc/passwd", "one:/no/file"), 1, "response from daemon: no such file or directory: /no"),
        (("image", "rm", "busybox"), 1, "; 'ctl cri ps -a' lists the containers"),
        (("image", "ls", "-f", "color=red"), 1, "invalid filter 'color=red'"),
        (("image", "rm", "nosuch"), 1, 'no image "nosuch" on this node'),
        (("image", "rm", "-f", "nosuch"), 0, 'no image "nosuch" on this node'),
    ],
)
def test_invalid_names_are_reported(node: Any, words: tuple[str, ...], code: int, says: str) -> None:
    node.container("create", "--name", "one", *SLEEP)
    result = node.run(*words)
    assert result.returncode == code and says in result.stderr


def test_stdout_and_stderr_are_complete_and_separate(node: Any) -> None:
    script = r"i=0; while [ $i -lt 20000 ]; do echo line$i; i=$((i+1)); done; printf 'no newline'; echo oops >&2"
    result = node.run("container", "run", "--rm", *B, "sh", "-c", script)
    assert result.stdout == "".join(f"line{i}\n" for i in range(20000)) + "no newline"
    assert result.stderr == "oops\n"


def test_stdin_is_forwarded_until_eof(node: Any) -> None:
    text = "".join(f"line {number}\n" for number in range(5000))
    assert node.container("run", "--rm", "-i", *B, "cat", input=text) == text


def test_a_terminal_and_the_detach_keys(node: Any, terminal: Any) -> None:
    with terminal(*node.flags, "container", "run", "--name", "term", "-it", *B, "sh") as user:
        user.read_until(b"# ")  # the prompt, which is printed before any client could have attached
        user.type(b"busybox tty; echo pid=$$\r")
        user.read_until(b"/dev/pts/0")
        user.read_until(b"pid=1\r\n")
        user.type(b"\x10\x11")
        assert user.end() == 0
    assert node.container("ps", "--format", "{{.Names}} {{.State}}") == "term running\n"


def test_signals_are_forwarded(node: Any) -> None:
    script = "trap 'echo got it; exit 5' TERM; echo ready; while :; do busybox sleep 0.05; done"
    command = [sys.executable, "-m", "knarr.ctl", *node.flags, "container", "run", "--rm", *B, "sh", "-c", script]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None and process.stdout.readline() == "ready\n"
    process.send_signal(signal.SIGTERM)
    assert process.stdout.read() == "got it\n"
    assert process.wait(20) == 5
    process.stdout.close()


def test_docker_flags_take_effect_inside_the_container(node: Any, tmp_path: Path) -> None:
    (tmp_path / "env").write_text("# comment\nFROM_FILE=1\n")
    (tmp_path / "host").mkdir()
    script = (
        "echo $A $FROM_FILE; busybox id -u; busybox pwd; busybox hostname; busybox touch /bound/x || true;"
        "busybox touch /x || echo read-only; busybox grep -c /scratch /proc/mounts;"
        "busybox grep NoNewPrivs /proc/self/status"
    )
    args = (
        *("-e", "A=b", "--env-file", str(tmp_path / "env"), "--user", "12:34", "-w", "/scratch", "--hostname", "me"),
        *("--read-only", "--tmpfs", "/scratch:size=1m", "-v", f"{tmp_path / 'host'}:/bound:ro", "--memory", "64m"),
        *("--mount", f"type=bind,src={tmp_path},dst=/deep/er,readonly", "--security-opt", "no-new-privileges"),
        *("--cap-drop", "ALL", "--label", "k=v", "--cpus", "0.5", "--name", "full"),
    )
    lines = node.container("run", *args, *B, "sh", "-c", script).splitlines()
    assert lines == ["b 1", "12", "/scratch", "me", "read-only", "1", "NoNewPrivs:\t1"]
    [document] = json.loads(node.container("inspect", "full"))
    assert document["HostConfig"]["Memory"] == 64 << 20 and document["HostConfig"]["NanoCpus"] == 500_000_000
    assert document["Config"]["Labels"] == {"k": "v"} and document["Config"]["User"] == "12:34"
    assert {mount["Destination"] for mount in document["Mounts"]} == {"/bound", "/deep/er"}
    assert document["HostConfig"]["Tmpfs"] == {"/scratch": "size=1m"}
    assert node.container("ps", "-aq", "--filter", "label=k=v", "--filter", "exited=0").strip() == document["Id"][:12]


def test_start_keeps_the_writable_layer_and_the_log(node: Any) -> None:
    script = "echo run >>/count; busybox wc -l </count"
    assert node.container("run", "--name", "again", *B, "sh", "-c", script).strip() == "1"
    identity = node.container("inspect", "-f", "{{.Id}}", "again")
    assert node.container("start", "-a", "again").strip() == "2"
    node.container("start", "again")
    assert node.container("wait", "again") == "0\n"
    assert node.container("logs", "again").split() == ["1", "2", "3"]
    assert node.container("logs", "--tail", "1", "again").split() == ["3"]
    assert node.container("inspect", "-f", "{{.Id}}", "again") == identity
    assert node.container("diff", "again") == "A /count\n"


def test_names_and_prefixes(node: Any) -> None:
    first = node.container("create", "--name", "one", *SLEEP).strip()
    result = node.run("container", "create", "--name", "one", *SLEEP)
    assert (
        result.returncode == 1
        and f'The container name "/one" is already in use by container "{first}"' in result.stderr
    )
    assert node.container("inspect", "-f", "{{.Name}}", first[:6]) == "/one\n"
    assert "No such container: two" in node.run("container", "stop", "two").stderr
    assert node.container("stop", "/one") == "/one\n" and node.container("rm", "-f", "", "one/x") == ""
    assert "Created" in node.container("ps", "-a")


def test_a_host_port_is_published_by_one_container_at_a_time(node: Any, free_port: int) -> None:
    node.container("run", "-d", "--name", "first", "-p", f"{free_port}:80", *SLEEP)
    result = node.run("container", "run", "-d", "-p", f"{free_port}:80", *SLEEP)
    assert result.returncode == 125 and f":{free_port} failed: port is already allocated" in result.stderr
    assert 'to container "first"' in result.stderr
    assert node.container("port", "first", "80") == f"0.0.0.0:{free_port}\n"
    node.container("kill", "first")
    node.container("run", "-d", "--name", "second", "-p", f"{free_port}:80", *SLEEP)


def test_exec(node: Any) -> None:
    node.container("run", "-d", "--name", "box", *SLEEP)
    assert node.container("exec", "-i", "box", "busybox", "cat", input="in and out") == "in and out"
    assert node.run("container", "exec", "box", "busybox", "sh", "-c", "exit 9").returncode == 9
    assert node.run("container", "exec", "box", "nosuch").returncode == 127
    node.container("stop", "-t", "0", "box")
    result = node.run("container", "exec", "box", "busybox", "true")
    assert result.returncode == 1 and "is not running" in result.stderr


def test_rm_refuses_a_running_container(node: Any) -> None:
    node.container("run", "-d", "--name", "box", *SLEEP)
    assert "container is running" in node.run("container", "rm", "box").stderr
    assert node.container("rm", "-f", "box") == "box\n"
    assert node.container("ps", "-aq") == ""


def test_top_and_stats(node: Any) -> None:
    node.container("run", "-d", "--name", "box", *SLEEP)
    pid = node.container("inspect", "-f", "{{.State.Pid}}", "box").strip()
    header, row = node.container("top", "box").splitlines()
    assert header.split()[:3] == ["UID", "PID", "PPID"] and row.split()[1] == pid and row.endswith("busybox sleep 1000")
    stats = json.loads(node.container("stats", "--no-stream", "--format", "json"))
    assert stats["Name"] == "box" and stats["PIDs"] == "1" and stats["MemUsage"].endswith("GiB")


@pytest.mark.parametrize("running", [True, False], ids=["running", "stopped"])
def test_cp_both_ways_without_tar(node: Any, tmp_path: Path, running: bool) -> None:
    node.container(
        "run", "-d", "--name", "box", *B, "sh", "-c", "busybox mkdir /d; echo old >/d/f; exec busybox sleep 1000"
    )
    until(lambda: node.run("container", "exec", "box", "busybox", "cat", "/d/f").stdout == "old\n")
    (tmp_path / "new").write_text("new\n")
    node.container("exec", "box", "busybox", "ln", "-s", str(tmp_path), "/escape")
    if not running:
        node.container("kill", "box")
    node.container("cp", "box:/d/f", str(tmp_path))
    assert (tmp_path / "f").read_text() == "old\n"
    node.container("cp", "box:/d", str(tmp_path / "copied"))
    assert (tmp_path / "copied/f").read_text() == "old\n"
    node.container("cp", str(tmp_path / "new"), "box:/d/")
    node.container("cp", "box:/d/new", str(tmp_path / "back"))
    assert (tmp_path / "back").read_text() == "new\n"
    # A symlink in the container that names a host path must not resolve on the host.
    node.run("container", "cp", str(tmp_path / "new"), "box:/escape/planted")
    assert not (tmp_path / "planted").exists()
    for args in (("box:/nosuch", str(tmp_path)), (str(tmp_path / "new"), "box:/no/such/place")):
        assert node.run("container", "cp", *args).returncode == 1
    (tmp_path / "loop").symlink_to("loop")
    node.container("cp", str(tmp_path / "loop"), "box:/d/")
    for path, reason in (("/d/f/below", "not a directory"), ("/d/loop/below", "too many levels of symbolic links")):
        assert reason in node.run("container", "cp", f"box:{path}", str(tmp_path)).stderr
    assert "A /d/new" in node.container("diff", "box").splitlines()


def test_cp_as_an_archive(node: Any, tmp_path: Path) -> None:
    node.container("create", "--name", "box", *SLEEP)
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        member = tarfile.TarInfo("etc/app.conf")
        member.size = 2
        archive.addfile(member, io.BytesIO(b"hi"))
    command = [sys.executable, "-m", "knarr.ctl", *node.flags, "container", "cp"]
    subprocess.run([*command, "-", "box:/"], input=packed.getvalue(), check=True, timeout=30)
    result = subprocess.run([*command, "box:/etc/app.conf", "-"], capture_output=True, check=True, timeout=30)
    with tarfile.open(fileobj=io.BytesIO(result.stdout)) as archive:
        assert archive.getnames() == ["app.conf"]
    node.container("start", "box")
    result = subprocess.run([*command, "box:/.", "-"], capture_output=True, check=True, timeout=30)
    with tarfile.open(fileobj=io.BytesIO(result.stdout)) as archive:  # docker's export
        names = [name.removeprefix("./") for name in archive.getnames()]
    assert {"etc/app.conf", "proc", "sys", "dev"} <= {*names} and not any(name.startswith("proc/") for name in names)


def test_a_detached_container_with_rm_is_removed_when_it_exits(node: Any) -> None:
    node.container("run", "-d", "--rm", "--name", "gone", *B, "true")
    until(lambda: node.container("ps", "-aq") == "")


def test_new_volumes_are_populated_from_the_image(node: Any, tmp_path: Path) -> None:
    (tmp_path / "seed").write_text("from the image")
    text = "FROM busybox\nCOPY --chown=7:8 seed /data/in/\nVOLUME /data /empty\n"
    (tmp_path / "Dockerfile").write_text(text)
    node.ctl("image", "build", "-q", "-t", "seeded", str(tmp_path))
    show = ("busybox", "sh", "-c", "busybox cat /data/in/seed; busybox stat -c %u:%g /data/in/seed; echo x >/data/x")
    assert node.container("run", "--name", "one", "seeded", *show) == "from the image7:8\n"
    [document] = json.loads(node.container("inspect", "one"))
    sources = {mount["Destination"]: Path(mount["Source"]) for mount in document["Mounts"]}
    assert set(sources) == {"/data", "/empty"} and (sources["/data"] / "x").read_text() == "x\n"
    assert node.container("diff", "one") == "A /empty\n"  # the layer has a new mount point, but not the volumes' files
    named = ("run", "--rm", "-v", "shared:/data", "seeded")
    assert node.container(*named, *show) == "from the image7:8\n"
    assert node.container(*named, "busybox", "ls", "/data") == "in\nx\n"  # filled once, and kept
    node.container("rm", "-v", "one")
    assert not any(source.exists() for source in sources.values())


def test_a_container_is_renamed(node: Any) -> None:
    identity = node.container("run", "-d", "--name", "one", *SLEEP)
    assert node.container("rename", "one", "two") == ""
    assert node.container("run", "-d", "--name", "one", *SLEEP) != identity  # the old name is free
    for name, text in (("one", "already in use"), ("two", "as its current name"), ("-", "Invalid container name")):
        assert text in node.run("container", "rename", "--", "two", name).stderr
    node.container("restart", "-t", "0", "two")
    assert node.container("inspect", "-f", "{{.Id}}", "two") == identity
    assert node.container("ps", "--format", "{{.Names}}").split() == ["one", "two"]


def test_a_paused_container_is_reported_and_rejects_commands(node: Any) -> None:
    node.container("run", "-d", "--name", "box", *SLEEP)
    assert node.container("pause", "box") == "box\n"
    assert node.container("ps", "-f", "status=paused", "--format", "{{.Names}}") == "box\n"
    assert " (Paused)" in node.container("ps")
    state = json.loads(node.container("inspect", "-f", "{{json .State}}", "box"))
    assert state["Paused"] and state["Running"] and state["Status"] == "paused"
    for args, text in (
        (("pause", "box"), "is already paused"),
        (("exec", "box", "busybox", "true"), "is paused, unpause the container before exec"),
        (("attach", "box"), "You cannot attach to a paused container"),
        (("start", "box"), "cannot start a paused container"),
        (("rm", "box"), "is paused and must be unpaused first"),
    ):
        result = node.run("container", *args)
        assert result.returncode == 1 and text in result.stderr
    node.container("unpause", "box")
    assert "is not paused" in node.run("container", "unpause", "box").stderr
    assert node.container("exec", "box", "busybox", "echo", "back") == "back\n"


@pytest.mark.parametrize("words", [("stop",), ("stop", "-s", "KILL"), ("kill",), ("rm", "-f"), ("restart",)])
def test_a_paused_container_can_be_stopped(node: Any, words: tuple[str, ...]) -> None:
    script = "trap 'exit 5' TERM; echo ready; while :; do busybox sleep 0.05; done"
    node.container("run", "-d", "--name", "box", *B, "sh", "-c", script)
    while "ready" not in node.container("logs", "box"):
        pass
    node.container("pause", "box")
    assert node.container(*words, "box") == "box\n"
    if words[0] == "stop":
        code = "137" if "KILL" in words else "5"  # the container was unpaused, so it could handle the signal
        assert node.container("inspect", "-f", "{{.State.ExitCode}}", "box").strip() == code


def test_network_modes_none_and_container(node: Any) -> None:
    alone = node.container("run", "--rm", "--network", "none", *B, "sh", "-c", "busybox ip -o -4 addr")
    assert "127.0.0.1/8" in alone and "eth0" not in alone
    node.container(
        "run", "-d", "--name", "web", "--hostname", "w", *B, "nc", "-l", "-p", "80", "-e", "busybox", "echo", "hi"
    )
    joined = ("--rm", "--network", "container:web", *B, "sh", "-c")
    script = "busybox hostname; busybox cat /etc/hosts; until busybox nc 127.0.0.1 80; do :; done"
    address = node.container("inspect", "-f", "{{.NetworkSettings.IPAddress}}", "web").strip()
    output = node.container("run", *joined, script)  # web exits after this connection, and loses its address
    assert output.startswith("w\n") and f"{address}\tw\n" in output and output.endswith("hi\n")
    node.container("stop", "-t", "0", "web")
    result = node.run("container", "run", *joined, "true")
    assert result.returncode == 125 and "cannot join network namespace of a non running container" in result.stderr


def test_ulimits_shm_size_pids_limit_and_extra_hosts(node: Any) -> None:
    args = (
        *("--ulimit", "nofile=100:200", "--ulimit", "core=0", "--shm-size", "10m", "--add-host", "db:1.2.3.4"),
        *("--add-host", "host.docker.internal:host-gateway", "--pids-limit", "20", "--user", "root:users"),
    )
    script = """ulimit -n; ulimit -Hn; busybox df -k /dev/shm | busybox awk 'NR==2 {print $2}'; busybox cat /etc/hosts
i=0; while [ $i -lt 40 ]; do busybox sleep 5 & i=$((i+1)); done"""
    result = node.run("container", "run", "--rm", *args[:-2], *B, "sh", "-c", script)
    assert result.stdout.split()[:3] == ["100", "200", "10240"] and "can't fork" in result.stderr
    lines = dict(line.split("\t")[::-1] for line in result.stdout.splitlines() if "\t" in line)
    gateway = node.pod_cidr.replace("0/24", "1")
    assert lines["db"] == "1.2.3.4" and lines["host.docker.internal"] == gateway


def test_an_init_reaps_zombies_and_forwards_signals(node: Any) -> None:
    script = "trap 'echo got it; exit 5' TERM; (busybox true &); echo ready; while :; do busybox sleep 0.05; done"
    node.container("run", "-d", "--init", "--name", "box", *B, "sh", "-c", script)
    while "ready" not in node.container("logs", "box"):
        pass
    assert node.container("exec", "box", "busybox", "cat", "/proc/1/cmdline").startswith("docker-init\0--\0busybox")
    states = ("exec", "box", "busybox", "ps", "-o", "stat,args")
    until(lambda: not re.search("^Z", node.container(*states), re.M))
    node.container("stop", "box")
    assert node.container("logs", "box") == "ready\ngot it\n"
    assert node.container("inspect", "-f", "{{.State.ExitCode}}", "box") == "5\n"


def test_an_init_leaves_the_terminal_to_the_program(node: Any, terminal: Any) -> None:
    with terminal(*node.flags, "container", "run", "--rm", "--init", "-it", *B, "sh") as user:
        user.read_until(b"# ")
        user.type(b"busybox sh -c 'echo under; echo way; exec busybox sleep 1000'\r")
        user.read_until(b"under\r\nway\r\n")
        user.type(b"\x03")  # SIGINT stops the foreground program, not the shell
        user.read_until(b"^C")
        user.type(b"\recho pid=$$\r")
        user.read_until(b"pid=2\r\n")
        user.type(b"exit 4\r")
        assert user.end() == 4


def test_exec_as_another_user_with_another_environment(node: Any) -> None:
    node.container("run", "-d", "--name", "box", "-e", "A=1", "--user", "7", *SLEEP)
    script = "echo $(busybox id -u) $(busybox id -g) $(busybox id -G) $PWD $HOME $A $B"
    shell = ("box", "busybox", "sh", "-c", script)
    args = ("exec", "-u", "root", "-w", "/etc", "-e", "B=2 3", "-e", "A=x", *shell)
    assert node.container(*args) == "0 0 0 /etc /root x 2 3\n"
    assert node.container("exec", "-u", "3:4", *shell) == "3 4 4 / / 1\n"
    assert node.container("exec", *shell) == "7 0 0 / / 1\n"
    add_user = "echo me:x:9:8::/srv:/bin/sh >>/etc/passwd; echo team:x:5:me >>/etc/group"
    node.container("exec", "-u", "0", "box", "busybox", "sh", "-c", add_user)
    assert node.container("exec", "-u", "me", *shell) == "9 8 8 5 / /srv 1\n"  # the container's own files count
    assert node.container("exec", "-u", "me:4", *shell) == "9 4 4 / /srv 1\n"
    for args, text in (
        (("-u", "nosuch"), "unable to find user nosuch"),
        (("-w", "/no/such"), "working directory"),
        (("-w", "relative"), "needs to be an absolute path"),
    ):
        result = node.run("container", "exec", *args, *shell)
        assert result.returncode == (127 if "/no/such" in args else 1) and text in result.stderr
    capabilities = ("box", "busybox", "grep", "CapEff", "/proc/self/status")
    assert node.container("exec", "-u", "0", "--privileged", *capabilities) > node.container(
        "exec", "-u", "0", *capabilities
    )
    assert node.run("container", "exec", "box", "busybox", "ls", "/no").returncode != 0  # nothing was created


def test_a_users_first_command_knows_the_terminals_size_and_opens_its_streams(node: Any, terminal: Any) -> None:
    script = "busybox stty size > /dev/stdout && echo error > /dev/stderr && echo own > $(busybox tty)"
    node.container("run", "-d", "--name", "box", "--user", "7", *SLEEP)
    for args in (("run", "--rm", "-it", "--user", "1000", *B), ("exec", "-it", "-u", "1000", "box", "busybox")):
        with terminal(*node.flags, "container", *args, "sh", "-c", script) as user:
            assert (user.end(), user.output) == (0, b"33 111\r\nerror\r\nown\r\n")
    assert node.container("exec", "-u", "1000", "box", "busybox", "sh", "-c", "echo x > /dev/stdout") == "x\n"


def test_exec_in_the_background_as_another_user(node: Any) -> None:
    node.container("run", "-d", "--name", "box", "--user", "7", *SLEEP)
    node.container("exec", "-d", "-u", "0", "box", "busybox", "sh", "-c", "busybox id -u >/made")
    until(lambda: node.run("container", "exec", "box", "busybox", "cat", "/made").stdout == "0\n")
