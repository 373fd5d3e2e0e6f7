"""Runs every crictl command against cri_runtime, with both crictl and ``ctl cri``.

``crictl.txt`` is the normalized output of crictl 1.36 and is the contract for both clients. ``ctl cri`` is always
checked against it. crictl is checked if it is on PATH or named by KNARR_CRICTL (Debian 12 has no package for it). With
KNARR_RECORD=1, the crictl run regenerates the file.
"""

import contextlib
import io
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.waiting import TIMEOUT_FACTOR, until

from knarr.ctl.lib.errors import report
from knarr.ctl.main import run

pytestmark = pytest.mark.root
CRICTL = os.environ.get("KNARR_CRICTL") or shutil.which("crictl")
TRANSCRIPT = Path(__file__).with_name("crictl.txt")
CLIENTS = {"ctl": [sys.executable, "-m", "knarr.ctl", "cri"], **({"crictl": [CRICTL]} if CRICTL else {})}
DAEMON_SPECIFIC_FIELDS = ("info", "config", "runtimeHandlers", "features", "psi")
"""Parts of documents that are the daemon's, or the machine's, business."""
SERVER = (
    "import socket; s=socket.create_server(('127.0.0.1',7777)); print('up',flush=True); c=s.accept()[0]; "
    "c.sendall(b'heard %d' % len(b''.join(iter(lambda: c.recv(9), b''))))"
)
"""It responds once the client has half-closed the connection."""

IPV6 = Path("/proc/sys/net/ipv6/conf/lo")
STARTED = "CONTAINER_STARTED_EVENT"
STREAMS = ("exec", "attach", "logs")
"""Commands that write to the process's own descriptors: they get a process each."""


class Transcript:
    """One client's commands and their output, normalized across runs."""

    def __init__(self, command: list[str], config: Path, names: dict[str, str]) -> None:
        self.command = [*command, "--config", str(config)]
        self.names = names
        self.lines: list[str] = []
        self.running: list[subprocess.Popen[str]] = []

    def __call__(self, *words: str, input: str = "", keep: bool = True, names: str = "") -> str:
        """Run a command to completion and return stdout. ``names`` is the placeholder for its only line from now on."""
        if self.command[0] == sys.executable and words[0] not in STREAMS:
            result = self._in_process(words)
        else:
            result = subprocess.run(
                [*self.command, *words], input=input, capture_output=True, text=True, timeout=100 * TIMEOUT_FACTOR
            )
        if names:
            assert result.returncode == 0, result.stderr
            self.names[result.stdout.strip()] = names
        if keep:
            self.record(words, result.stdout, result.returncode)
        return result.stdout.strip()

    def _in_process(self, words: tuple[str, ...]) -> subprocess.CompletedProcess[str]:
        """Run ``ctl`` through its entry point, avoiding a third of a second of process startup."""
        out, err = io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            try:
                code = run([*self.command[3:], *words])
            except BaseException as failure:
                code = report(failure)
        return subprocess.CompletedProcess(words, code if isinstance(code, int) else 0, out.getvalue(), err.getvalue())

    def start(self, *words: str) -> subprocess.Popen[str]:
        """Start a command without waiting for it."""
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        process: subprocess.Popen[str] = subprocess.Popen([*self.command, *words], **pipes)
        self.running.append(process)
        return process

    def record(self, words: tuple[str, ...], output: str, code: int) -> None:
        """Add a command to the transcript. Any failure counts as 1: ``ctl cri exec`` passes on the command's code."""
        self.lines += [self._same(f"$ {' '.join(words)}"), *self._document(output), f"exit {min(code, 1)}", ""]

    def _document(self, output: str) -> list[str]:
        try:
            data = json.loads(output)
        except ValueError:
            return [re.sub(r" {2,}", "  ", line.rstrip()) for line in self._same(output).rstrip().splitlines()]
        return json.dumps(self._shape(data), indent=1, sort_keys=True, ensure_ascii=False).splitlines()

    def _shape(self, value: Any, key: str = "") -> Any:
        """Remove the fields of a document that depend on the daemon, the host or the time."""
        if isinstance(value, dict):
            return {k: self._shape(v, k) for k, v in value.items() if k not in DAEMON_SPECIFIC_FIELDS}
        if isinstance(value, list):
            return [self._shape(item, key) for item in value[:1]]
        if isinstance(value, bool) or value is None:
            return value
        return "N" if isinstance(value, int | float) or re.fullmatch(r"-?\d+", value) else self._same(value)

    def _same(self, text: str) -> str:
        for real_id, name in self.names.items():
            text = text.replace(real_id, name)
        for real_id, name in self.names.items():
            if re.fullmatch(r"[0-9a-f]{64}", real_id):
                text = text.replace(real_id[:13], name)
        for pattern, word in MOMENTS:
            text = re.sub(pattern, word, text)
        return text


MOMENTS = (
    (r"\x1b\[2J\x1b\[H", ""),
    (r"\d{4}-\d\d-\d\d [\d:.]+ [+-]\d{4} \w+", "MOMENT"),
    (r"\b10\.250\.\d+\.\d+\b", "IP"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)", "TIME"),
    (r"(Less than a second|\d+ seconds?|About a minute|\d+ minutes?) ago", "AGE"),
    (r"\b\d+(\.\d+)?[kM]?B\b", "SIZE"),
    (r"\b\d+\.\d\d\b(?!\.\d)", "N.NN"),  # but not a version
    (r"((TimeStamp|Inodes)\[\d\]): \d+", r"\1: N"),
    (r"127\.0\.0\.1:\d+ -> ", "127.0.0.1:PORT -> "),
    (r"sha256:[0-9a-f]{64}", "DIGEST"),
    (r"\b[0-9a-f]{13}\b", "ID"),
    (r"SIZE +\d+ +SIZE", "SIZE  N  SIZE"),
)


@pytest.fixture(params=list(CLIENTS))
def transcript(request: pytest.FixtureRequest, knarr: Any, tmp_path: Path, registry: str) -> Iterator[Transcript]:
    """A client with crictl's configs: settings and a pod as YAML and JSON, and containers in both."""
    (tmp_path / "crictl.yaml").write_text(f"runtime-endpoint: {knarr.listen}\nimage-endpoint: {knarr.listen}\n")
    (tmp_path / "logs").mkdir()
    for name in ("web", "other", "seen"):
        (tmp_path / f"{name}.json").write_text(json.dumps(_pod(knarr, tmp_path, name)))
    main = ("sh", "-c", "echo hello; echo oops >&2; exec sleep 1000")
    (tmp_path / "main.yaml").write_text(_container("main", main))
    echo = {"metadata": {"name": "echo"}, "image": {"image": "contract:1"}, "stdin": True, "stdin_once": True}
    echo["command"] = ["sh", "-c", "read line; echo got $line"]
    (tmp_path / "echo.json").write_text(json.dumps(echo))
    names = {str(tmp_path): "DIR", registry: "REGISTRY", knarr.tag: "PARENT", str(knarr.base): "BASE"}
    transcript = Transcript(CLIENTS[request.param], tmp_path / "crictl.yaml", names)
    yield transcript
    for process in transcript.running:
        process.kill()
        process.communicate()
    knarr.remove_all()
    knarr.assert_clean()


def _pod(knarr: Any, directory: Path, name: str) -> dict[str, Any]:
    metadata = {"name": name, "namespace": "default", "uid": f"uid-{name}", "attempt": 1}
    linux = {"cgroup_parent": f"/{knarr.tag}"}
    return {"metadata": metadata, "log_directory": f"{directory}/logs", "linux": linux, "labels": {"app": name}}


def _container(name: str, command: tuple[str, ...]) -> str:
    labels = "{io.kubernetes.pod.name: web, io.kubernetes.pod.namespace: default}"
    return (
        f"metadata: {{name: {name}}}\nimage: {{image: 'contract:1'}}\ncommand: {json.dumps(command)}\n"
        f"envs: [{{key: WHO, value: 'wörld'}}]\nlog_path: {name}.log\nlabels: {labels}\n"
    )


def test_every_command(
    transcript: Transcript, knarr: Any, push: Callable[..., str], registry: str, tmp_path: Path
) -> None:
    container = create_pod_and_container(transcript, knarr, tmp_path)
    run_inspection_commands(transcript, container)
    streams(transcript, container, tmp_path)
    run_image_commands(transcript, push, registry)
    run_removal_commands(transcript, container, tmp_path)
    text = "\n".join(transcript.lines)
    if os.environ.get("KNARR_RECORD") and transcript.command[0] == CRICTL:
        TRANSCRIPT.write_text(text)
    assert text.split("\n\n") == TRANSCRIPT.read_text().split("\n\n")


def create_pod_and_container(transcript: Transcript, knarr: Any, files: Path) -> str:
    """runp, create, start. Return the ID of a container that has written output."""
    pod = transcript("runp", f"{files}/web.json", names="POD")
    container = transcript("create", pod, f"{files}/main.yaml", f"{files}/web.json", names="CONTAINER")
    transcript("start", container)
    until(lambda: "oops" in (files / "logs/main.log").read_text(), "its words")
    return container


def run_inspection_commands(transcript: Transcript, container: str) -> None:
    """version, info, pods, ps, inspect, inspectp, stats, statsp, metricsp, logs, exec, update, runtime-config."""
    pod = next(real_id for real_id, name in transcript.names.items() if name == "POD")
    transcript("version")
    transcript("info", "-q")
    transcript("info", "-o", "go-template", "--template", "{{.features.supplemental_groups_policy}}")
    transcript("runtime-config")
    for args in (("pods",), ("pods", "-q"), ("pods", "-v"), ("pods", "-o", "json"), ("pods", "--name", "nobody")):
        transcript(*args)
    for args in (("ps",), ("ps", "-q"), ("ps", "-v"), ("ps", "-o", "json"), ("ps", "-s", "exited")):
        transcript(*args)
    for args in (
        ("inspect", container),
        ("inspectp", pod),
        ("inspect", "-q", "-o", "table", container),
        ("inspectp", "-q", "-o", "table", pod),
        ("inspect", "-o", "go-template", "--template", "{{.status.id}}", container),
    ):
        transcript(*args)
    transcript("inspect", "no-such-id")
    transcript("logs", container)
    transcript("logs", "--tail", "1", container)
    transcript("logs", "-s", "stdout", container)
    transcript("exec", container, "sh", "-c", "echo out $WHO; exit 5")
    transcript("exec", "-s", container, "sh", "-c", "echo sync")
    transcript("exec", "-i", container, "head", "-n1", input="line\nmore\n")
    transcript("exec", "--transport", "spdy", "--name", "main", "--state", "Running", "echo", "found")
    transcript("exec", container, "no-such-program")
    transcript("stats")
    transcript("stats", "-o", "json", container)
    transcript("statsp")
    transcript("statsp", "-o", "json", pod)
    transcript("metricsp")
    transcript("metricdescs")
    transcript("update", "--memory", "200000000", container)
    transcript("update", "--memory", "200000000", "no-such-id")


def streams(transcript: Transcript, container: str, files: Path) -> None:
    """attach, port-forward, events."""
    pod = next(real_id for real_id, name in transcript.names.items() if name == "POD")
    echo = transcript("create", pod, f"{files}/echo.json", f"{files}/web.json", names="ECHO")
    transcript("start", echo)
    transcript("attach", "-i", echo, input="hello\n")
    transcript("rm", "-f", echo)
    serving = transcript.start("exec", container, "python3", "-c", SERVER)
    assert serving.stdout is not None and serving.stdout.readline() == "up\n"
    forwarding = transcript.start("port-forward", pod, ":7777")
    assert forwarding.stdout is not None
    line = forwarding.stdout.readline()
    port = int(re.fullmatch(r".*?:(\d+) -> 7777\n", line)[1])  # type: ignore[index]
    if IPV6.exists():
        assert forwarding.stdout.readline() == f"Forwarding from [::1]:{port} -> 7777\n"
    with socket.create_connection(("::1" if IPV6.exists() else "127.0.0.1", port)) as connection:
        connection.sendall(b"hello")
        connection.shutdown(socket.SHUT_WR)
        assert connection.recv(10) == b"heard 5"
    forwarding.send_signal(signal.SIGINT)
    forwarding.communicate(timeout=60 * TIMEOUT_FACTOR)
    transcript.record(("port-forward", pod, ":7777"), line, 0)
    transcript("port-forward", "no-such-pod", ":7777")
    serving.communicate(timeout=60 * TIMEOUT_FACTOR)
    transcript.record(("events",), _first_event(transcript, files), 0)


def _first_event(transcript: Transcript, files: Path) -> str:
    """Return the events output for a pod's start. Events are not replayed, so create pods until the stream is open."""
    process = transcript.start("events")
    assert process.stdout is not None
    os.set_blocking(process.stdout.fileno(), False)
    text = ""
    while not (document := next((d for d in _documents(text) if d["containerEventType"] == STARTED), None)):
        started = transcript("runp", f"{files}/seen.json", keep=False)
        transcript("rmp", "-f", started, keep=False)
        with contextlib.suppress(BlockingIOError):
            text += os.read(process.stdout.fileno(), 1 << 20).decode()
    process.send_signal(signal.SIGINT)
    process.communicate(timeout=60 * TIMEOUT_FACTOR)
    transcript.names[document["containerId"]] = "SEEN"
    return json.dumps(document)


def _documents(text: str) -> Iterator[Any]:
    """Return the complete documents in a stream."""
    decoder = json.JSONDecoder()
    while text := text.lstrip():
        try:
            document, end = decoder.raw_decode(text)
        except ValueError:
            return
        yield document
        text = text[end:]


def run_image_commands(transcript: Transcript, push: Callable[..., str], registry: str) -> None:
    """pull, images, inspecti, imagefsinfo, rmi."""
    push("crictl/one", "one", {"User": "1000"})
    name = f"{registry}/crictl/one:v1"
    transcript("pull", "--pull-timeout", "1m30s", name)
    for args in (("images", name), ("images", "-q", name), ("images", "-o", "json", name), ("inspecti", name)):
        transcript(*args)
    transcript("images", "--digests", "--no-trunc", "--pinned", name)
    transcript("inspecti", "-q", "-o", "table", name)
    transcript("imagefsinfo")
    transcript("imagefsinfo", "-o", "table")
    transcript("rmi", name)
    transcript("images", name)
    transcript("rmi", name)
    transcript("inspecti", name)


def run_removal_commands(transcript: Transcript, container: str, files: Path) -> None:
    """run, stop, rm, stopp, rmp."""
    pod = next(real_id for real_id, name in transcript.names.items() if name == "POD")
    other = transcript("run", "--no-pull", f"{files}/main.yaml", f"{files}/other.json", names="OTHER")
    transcript("rm", other)
    transcript("stop", other)
    transcript("ps", "-a", "--id", other)
    transcript("rm", other)
    transcript("rmp", pod)
    transcript("stopp", pod)
    transcript("pods", "--id", pod)
    transcript("rmp", pod)
    transcript("rmp", "-a", "-f", keep=False)
    transcript("pods")
    transcript("rmp", "no-such-pod")
