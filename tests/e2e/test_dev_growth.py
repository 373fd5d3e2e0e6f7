"""A week of work: 1,000 saves under ``ctl dev``, beside containers, pods, and clients that are killed.

What each process holds, and each directory of the state, must level off. ``KNARR_TEST_SAVES`` sets another number of
saves; a short run shows leaks, but fails because the caches are still filling. With ``pytest -s``, each
sample is printed as a line of JSON.
"""

import json
import os
import re
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
from e2e.test_dev import TIMEOUT_S, Directory, Host, Output
from support.footprints import Footprints, footprints
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(3 * 3600)]

SAVES = int(os.environ.get("KNARR_TEST_SAVES", "1000"))
SAVES_PER_ROUND = 25
SAVE_INTERVAL_S = 1.5
"""The history of objects is limited by its age, so it levels off only after ten minutes at a steady rate."""
TOLERANCE = {"processes": 2, "threads": 4, "descriptors": 6, "mounts": 4, "memory_kib": 4 << 10, "disk_kib": 16 << 10}
"""The growth from the third to the last quarter of the run. One descriptor that leaks in each round exceeds it.
The store's file grows in steps of up to 8 MiB; without compaction, it grows by 29 MiB in a quarter."""

DOCKERFILE = 'FROM small\nCOPY page /\nCMD ["sh", "-c", "trap exit TERM; head -n 1 /page; sleep 9999 & wait"]\n'
COMPOSE = {"services": {"web": {"build": "."}}}
SERVER = """
import socketserver
class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            self.wfile.write(line)
server = socketserver.ThreadingTCPServer(("", 8000), Echo)
print("connected", flush=True)
server.serve_forever()
"""
ECHO = ("python3", "-c", SERVER)
SHELL = ("sh", "-c", "echo connected; read line")
STREAMS = [
    *((program, "exec", "-i", "echo", "--", *SHELL) for program in ("ctl", "kubectl")),
    *((program, "logs", "-f", "echo") for program in ("ctl", "kubectl")),
    ("ctl", "container", "exec", "-i", "echo", *SHELL),
    ("ctl", "container", "logs", "-f", "echo"),
]


@pytest.fixture
def app() -> Iterator[Directory]:
    with Host(is_root=True) as host:
        try:
            # The default limits are not reached within this test.
            host.ctl("up", "--history=5m", "--build-cache-max-size=32Mi", "--log-max-size=256Ki", "--log-max-files=2")
            host.ctl("image", "from-host", "sleep", "head", "--tag=small")
            host.ctl("image", "from-host", "python3", "--tag=python:host")
            host.ctl("run", "echo", "--image=python:host", "--restart=Never", "--command", "--", *ECHO)
            host.ctl("container", "run", "-d", "--name=echo", "-p8200:8000", "python:host", *ECHO)
            host.ctl("wait", "--for=condition=Ready", "pod/echo", f"--timeout={TIMEOUT_S}s")
            directory = Directory(host, host.home / "week")
            for name, text in {"Dockerfile": DOCKERFILE, "compose.yaml": json.dumps(COMPOSE), "page": "0\n"}.items():
                directory.save(name, text)
            yield directory
        finally:
            host.run("ctl", "down", "--purge", check=False)


@contextmanager
def killed_client(host: Host, *command: str) -> Iterator[str]:
    """Start a command, provide its first line, and kill it after the block."""
    with subprocess.Popen([*host.as_user, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process.stdout.readline().decode()
        finally:
            process.kill()


def abandon_streams(host: Host) -> None:
    for command in STREAMS:
        with killed_client(host, *command) as line:
            assert line == "connected\n", command
    with ExitStack() as connections, ExitStack() as forwarders:  # the forwarders die with open connections
        lines = [
            forwarders.enter_context(killed_client(host, program, "port-forward", "pod/echo", ":8000"))
            for program in ("ctl", "kubectl")
        ]
        for port in ("8200", *(re.search(r":(\d+) ->", line)[1] for line in lines)):
            script = f"exec 3<>/dev/tcp/127.0.0.1/{port}; echo connected >&3; exec cat <&3"
            assert connections.enter_context(killed_client(host, "bash", "-c", script)) == "connected\n"


def run_workloads(host: Host) -> None:
    assert host.ctl("container", "run", "--rm", "small", "sh", "-c", "echo done") == "done\n"
    flags = ("--image=small", "--image-pull-policy=Never", "--restart=Never", "--rm", "--attach", "--command")
    assert "done" in host.ctl("run", "once", *flags, "--", "sh", "-c", "echo done")


def save(app: Directory, output: Output, number: int) -> None:
    app.save("page", f"edition {number}\n{os.urandom(32 << 10).hex()}")
    line = f"| edition {number}\n"
    until(lambda: line in output.path.read_text(), line, TIMEOUT_S, max_delay_s=0.05)


def sample(host: Host) -> Footprints:
    result = footprints(host.home)
    state = host.directory / "s"
    for line in host.run("du", "-xkd1", str(state), check=False).stdout.splitlines()[:-1]:  # files vanish meanwhile
        size, path = line.split("\t")
        result[f"{os.path.relpath(path, state)}/"] = Counter(disk_kib=int(size))
    return result


def growth(samples: list[Footprints]) -> list[str]:
    """What has not leveled off. A leak raises both the lowest and the highest value; a periodic cleanup does not."""
    quarter = max(len(samples) // 4, 1)
    found = []
    for name in sorted(samples[-1]):
        for measure, tolerance in TOLERANCE.items():
            series = [footprint[name][measure] for footprint in samples]
            early = series[-2 * quarter : -quarter]
            late = series[-quarter:]
            if min(min(late) - min(early), max(late) - max(early)) > tolerance:
                found.append(f"{measure} of {name}: {series}")
    return found


def test_resources_level_off_during_a_week_of_saves(app: Directory) -> None:
    samples = []
    with app.running(f"prlimit --nofile=1024 ctl dev {app.flags_for('pods')}") as output:
        output.expect("Watching for changes")
        started_at = time.monotonic()
        for number in range(SAVES):
            time.sleep(max(started_at + number * SAVE_INTERVAL_S - time.monotonic(), 0))
            save(app, output, number)
            if number % SAVES_PER_ROUND == 0:
                abandon_streams(app.host)
                run_workloads(app.host)
                samples.append(sample(app.host))
                print(json.dumps({"saves": number + 1, **samples[-1]}), flush=True)
    assert {"ctl dev", "control apiserver", "control kubelet", "cri_runtime", "raftstore", "pod"} <= {*samples[-1]}
    assert not growth(samples)
