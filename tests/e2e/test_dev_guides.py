"""The guides to debuggers, to bind mounts without root, and to uninstalling."""

import contextlib
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from e2e import test_dev, test_dev_compose
from e2e.test_dev import TIMEOUT_S, Directory
from support.manual_pages import FILE, Shell, check_page
from support.rootless_host import PROJECT
from support.waiting import until

DOCS = PROJECT / "docs"
pytestmark = [*test_dev.pytestmark, pytest.mark.long]
host = test_dev.host
project = test_dev_compose.project

DEBUG_CLIENT = """
import itertools, json, socket, sys
configuration, source = json.loads(sys.argv[1]), sys.argv[2]
stream = socket.create_connection(tuple(configuration["connect"].values()), 100).makefile("rwb")
numbers = itertools.count(1)

def send(command, **arguments):
    body = json.dumps({"seq": next(numbers), "type": "request", "command": command, "arguments": arguments}).encode()
    stream.write(b"Content-Length: %d\\r\\n\\r\\n%s" % (len(body), body))
    stream.flush()

def receive(name):
    while True:
        length, _ = int(stream.readline().split()[1]), stream.readline()
        message = json.loads(stream.read(length))
        if name in (message.get("event"), message.get("command")):
            return message.get("body")

send("initialize", adapterID="debugpy", pathFormat="path", linesStartAt1=True), receive("initialize")
send("attach", **configuration), receive("initialized")
send("setBreakpoints", source={"path": source}, breakpoints=[{"line": 2}]), receive("setBreakpoints")
send("configurationDone")
send("stackTrace", threadId=receive("stopped")["threadId"])
frame = receive("stackTrace")["stackFrames"][0]
send("evaluate", expression="answer", frameId=frame["id"])
print(frame["source"]["path"], receive("evaluate")["result"])
"""
"""Attaches as an editor does, with the Debug Adapter Protocol, and reads a variable at a breakpoint."""


def save_files(directory: Directory, page: str) -> str:
    """Save the files that a guide shows, and return its text."""
    text = (DOCS / page).read_text()
    for content, name in FILE.findall(text):
        directory.save(name, content)
    return text


def test_debuggers_attach_to_programs_that_wait_for_them(project: Directory) -> None:
    debugpy = pytest.importorskip("debugpy")
    if not shutil.which("node"):
        pytest.skip("needs node")
    text = save_files(project, "develop/debug.md").replace("${workspaceFolder}", str(project.path))
    python, node = json.loads(re.findall(r"```json\n(.*?)```", text, re.S)[0])
    project.save("api/Dockerfile", "FROM compose-tools\nCOPY . /app\nENV PYTHONPATH=/app\n")
    project.save("api/main.py", "answer = 6 * 7\nprint(answer)\n")
    shutil.copytree(debugpy.__path__[0], project.path / "api/debugpy", ignore=shutil.ignore_patterns("*.so", "*.c*"))
    project.save("web/Dockerfile", "FROM node-tools\nCOPY . /app\n")
    project.save("web/main.js", "const answer = 6 * 7;\nconsole.log(answer);\n")
    project.sh("ctl image from-host node --tag node-tools && ctl up")
    namespace = f"-n {project.path.name}"
    source = f"{project.path}/api/main.py"
    with project.running(f"ctl dev {namespace}") as output:
        output.expect(r"service api: \w+://localhost:5678")
        output.expect(r"service web: \w+://localhost:9229")
        assert "127.0.0.1:5678" in project.sh(f"ctl url api {namespace}")
        assert project.host.run("python3", "-c", DEBUG_CLIENT, json.dumps(python), source).stdout == f"{source} 42\n"
        (command,) = re.findall(r"`(node inspect .*?)`", text)
        assert command.endswith(f"{node['address']}:{node['port']}")
        session = project.host.directory / "session"
        with (
            session.open("w") as file,
            subprocess.Popen([*project.host.as_user, *command.split()], stdin=subprocess.PIPE, stdout=file) as client,
        ):
            for prompt, reply in (("main.js:1", b"next\n"), ("main.js:2", b"exec answer\n"), ("42", b".exit\n")):
                until(lambda prompt=prompt: prompt in session.read_text(), prompt, TIMEOUT_S)
                os.write(client.stdin.fileno(), reply)
    project.sh(f"ctl dev --down {namespace}")


def shell_in(directory: Directory) -> Shell:
    return Shell(directory.path, directory.host.directory / "s", directory.host.as_user)


def test_user_1000_writes_to_a_bind_mount(project: Directory) -> None:
    if project.host.is_root:
        pytest.skip("does not apply: the guide is for clusters without root")
    save_files(project, "operate/bind-mounts.md")
    project.sh("ctl image tag compose-tools python:host && mkdir data")
    assert "Permission denied" in project.sh("ctl compose run --rm app", check=False)
    project.sh("chmod g+w data && ctl up")
    with project.running(f"env APP_USER=1000:0 ctl dev -n {project.path.name}") as output:
        output.expect("service app has completed")
    assert project.sh("cat data/file && rm -rf data") == "written\n"
    project.sh(f"ctl dev --down -n {project.path.name}")
    check_page(shell_in(project), DOCS / "operate/bind-mounts.md")
    assert not (project.path / "data").exists()
    project.sh("ctl compose down")


def test_uninstalling_leaves_nothing(project: Directory) -> None:
    """It is the last test of this file, because it removes the cluster."""
    computer = project.host

    def kernel_state() -> str:
        script = "ip -o link | cut -d: -f2; nft list tables; ls /run | grep -vx knarr-networks"  # all clusters share it
        argv = ["nsenter", "-t", str(computer.pid), "-n", "-m", "sh", "-c", script]
        return subprocess.run(argv, capture_output=True, text=True, check=False).stdout

    def processes() -> list[str]:
        found = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                found += [text] if str(computer.directory) in (text := path.read_text()) else []
        return found

    service = {"image": "compose-tools", "user": "1000", "command": "sleep 999", "volumes": ["data:/data"]}
    project.save("compose.yaml", json.dumps({"services": {"app": service}, "volumes": {"data": {}}}))
    project.sh("ctl up && ctl compose up -d && ctl envtest")
    with project.running(f"ctl dev -n {project.path.name} {project.flags_for('pods')}") as output:
        output.expect("deployment/app is ready")
    assert processes()
    check_page(shell_in(project), DOCS / "operate/uninstall.md")
    until(lambda: not processes(), "all processes to exit", TIMEOUT_S)
    assert not re.search("knarr|br-|docker", kernel_state())
    assert not (computer.directory / "s").exists()
    left = [path for path in computer.home.rglob("*") if path.relative_to(computer.home).parts[0].startswith(".")]
    assert [path for path in left if "knarr" in path.name or (path.is_file() and b"knarr" in path.read_bytes())] == []
