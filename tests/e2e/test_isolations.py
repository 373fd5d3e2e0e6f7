"""What must hold with each isolation, and when a node changes from ptrace to namespaces."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing

import docker
import pytest
from support.rootless_host import Computer, RootComputer
from support.waiting import until

from knarr.linux import procfs

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(300),
    pytest.mark.needs("busybox"),
    pytest.mark.filterwarnings("ignore:unclosed <socket.socket:ResourceWarning"),
]

STATE = ".local/share/knarr"
WRITE = """
cd $0; mkdir -p $1/closed; cd $1
for name in plain secret readonly setuid of-root closed/inner; do echo $name >$name; done
ln -s plain link; mkfifo pipe
chown -h 999:998 . plain secret readonly setuid closed closed/inner link pipe
chmod 0 secret; chmod 444 readonly; chmod 4511 setuid; chmod 500 closed
"""
LIST = "cd $0; find . -mindepth 1 | sort | xargs stat -c '%n %u:%g %a'"


@pytest.fixture
def host(request: pytest.FixtureRequest) -> Iterator[Computer]:
    kind = RootComputer if request.param == "root" else Computer
    with kind(has_ids=request.param == "subordinate-ids") as computer:
        yield computer
        computer.ctl("down", "--purge")


def run(host: Computer, *words: str) -> str:
    return host.ctl("container", "run", "--pull=never", "--network=none", *words)


def switch(host: Computer, isolation: str) -> None:
    host.ctl("down")
    host.isolation = isolation


@pytest.mark.parametrize("host", ["root", "single-id", "subordinate-ids"], indirect=True)
def test_files_that_were_written_with_ptrace_keep_their_owners_and_modes(host: Computer) -> None:
    host.isolation = "ptrace"
    host.ctl("image", "from-host", "busybox", "--tag=box")
    mount = "--volume=data:/data"
    run(host, "--rm", mount, "box", "sh", "-ec", WRITE, "/data", "first")
    expected = run(host, "--rm", mount, "box", "sh", "-ec", LIST, "/data")
    assert "./first/secret 999:998 0\n" in expected and "./first/of-root 0:0 644\n" in expected
    script = f"[ -e /own ] || (mkdir /own; {WRITE}); {LIST}"
    assert run(host, "--name=kept", "box", "sh", "-ec", script, "/own", "first") == expected

    switch(host, "namespaces")
    assert run(host, "--rm", "--user=999", mount, "box", "sh", "-ec", LIST, "/data") == expected
    denied = "! (echo >/data/first/readonly || cat /data/first/secret || echo >/data/first/of-root)"
    run(host, "--rm", "--user=999", mount, "box", "sh", "-ec", denied)
    assert host.ctl("container", "start", "--attach", "kept") == expected


@pytest.mark.parametrize("host", ["root", "single-id"], indirect=True)  # ptrace refuses the files of subordinate IDs
def test_a_volume_keeps_its_owners_through_a_time_with_ptrace(host: Computer) -> None:
    host.isolation = "namespaces"
    host.ctl("image", "from-host", "busybox", "--tag=box")
    shell = "--rm", "--volume=data:/data", "box", "sh", "-ec"
    run(host, *shell, f"{WRITE}touch untouched of-group; chgrp 7 of-group", "/data", "first")
    first = run(host, *shell, LIST, "/data")
    switch(host, "ptrace")
    run(host, *shell, "cd /data; touch second; chown 5:6 second first/of-root")
    switch(host, "namespaces")
    expected = first.replace("of-root 0:0", "of-root 5:6") + "./second 5:6 644\n"
    assert run(host, "--user=999", *shell, LIST, "/data") == expected


@pytest.mark.parametrize(
    ("host", "isolation"),
    [("root", "namespaces"), ("single-id", "namespaces"), ("single-id", "ptrace")],
    indirect=["host"],
)
def test_only_the_pause_of_a_commit_ends_when_the_engine_dies(host: Computer, isolation: str) -> None:
    host.isolation = isolation
    host.ctl("image", "from-host", "busybox", "--tag=box")
    for name in "committed", "paused":
        run(host, "--detach", f"--name={name}", "box", "sh", "-c", "trap 'exit 7' USR1; sleep 999 & wait")
    host.ctl("container", "exec", "committed", "truncate", "-s", "200M", "/file")
    host.ctl("container", "commit", "paused")
    host.ctl("container", "pause", "paused")

    def interrupt_a_commit() -> int:
        [engine] = [pid for pid in procfs.pids() if is_engine(pid, host)]
        with subprocess.Popen([*host.as_user, "ctl", "container", "commit", "committed"]) as commit:
            until(lambda: status("committed") == "paused" or commit.poll() is not None, max_delay_s=0.01)
            if commit.poll() is None:
                os.kill(engine, signal.SIGKILL)
        return commit.returncode

    def status(name: str) -> str:
        with closing(docker.APIClient(f"unix://{host.home}/{STATE}/run/docker.sock")) as client:
            return client.inspect_container(name)["State"]["Status"]

    until(interrupt_a_commit)
    assert [status("committed"), status("paused")] == ["running", "paused"]
    host.ctl("container", "kill", "--signal=USR1", "committed")
    assert host.ctl("container", "wait", "committed") == "7\n"


def is_engine(pid: int, host: Computer) -> bool:
    try:
        words = procfs.command_line(pid)
    except OSError:  # the process has exited
        return False
    return "knarr.cri_runtime.engine" in words and any(str(host.home) in word for word in words)
