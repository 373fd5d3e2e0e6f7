"""Real debuggers under ``ctl intercept``, with the commands of the debugging guide and of its tutorial."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import pytest
from e2e import test_intercept
from e2e.test_dev import TIMEOUT_S, Directory, Host
from e2e.test_intercept import apply, client_pod, ctl, deployment, service, started
from support.manual_pages import steps
from support.rootless_host import PROJECT
from support.waiting import until

pytestmark = [*test_intercept.pytestmark, pytest.mark.long]
host = test_intercept.host
project = test_intercept.project

GUIDE = (PROJECT / "docs/develop/debug.md").read_text()
CONFIGURATIONS = {item["name"]: item for item in json.loads(re.findall(r"```jsonc\n(.*?)```", GUIDE, re.S)[0])}
EDITOR = """
import itertools, json, socket, sys
configuration, source, line, expression = json.loads(sys.argv[1]), *sys.argv[2:]
place = configuration.get("connect", configuration)
stream = socket.create_connection((place["host"], place["port"]), 100).makefile("rwb")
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
            assert message.get("success", True), message
            return message.get("body")

send("initialize", adapterID="x", pathFormat="path", linesStartAt1=True, columnsStartAt1=True), receive("initialize")
send("attach", **configuration), receive("initialized")
send("setBreakpoints", source={"path": source}, breakpoints=[{"line": int(line)}]), receive("setBreakpoints")
send("configurationDone"), receive("configurationDone")
print("attached", flush=True)
thread = receive("stopped")["threadId"]
print("stopped", flush=True), input()
send("setBreakpoints", source={"path": source}, breakpoints=[]), receive("setBreakpoints")
send("stackTrace", threadId=thread)
send("evaluate", expression=expression, context="repl", frameId=receive("stackTrace")["stackFrames"][0]["id"])
print(receive("evaluate")["result"], flush=True)
send("continue", threadId=thread), receive("continue"), sys.stdin.read()
"""
"""Attaches with the Debug Adapter Protocol. At the breakpoint it waits for a line, and then evaluates an expression."""
PYTHON = """import socket
server = socket.create_server(("127.0.0.1", 8000))
while client := server.accept()[0]:
    answer = 6 * 7
    client.sendall(b"%d" % answer), client.close()
"""
GO = """package main
import s "syscall"
func main() { server := listen()
  for { client, _, err := s.Accept(server); if err != nil { continue }; answer := 6 * 7
    s.Write(client, []byte{byte(48 + answer/10), byte(48 + answer%10)}); s.Close(client) } }
func listen() int {
  server, _ := s.Socket(s.AF_INET, s.SOCK_STREAM, 0)
  s.Bind(server, &s.SockaddrInet4{Port: 8000, Addr: [4]byte{127, 0, 0, 1}}); s.Listen(server, 9); return server }
"""
"""Without the package net, which takes several times as long to compile."""
NODE = """require("net").createServer((client) => {
  const answer = 6 * 7;
  client.end(`${answer}`);
}).listen(8000, "localhost");
"""
REQUEST = "import socket; print(socket.create_connection(('api', 8000)).recv(9).decode())"


@contextmanager
def spawned(host: Host, *argv: str) -> Iterator[subprocess.Popen[str]]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*host.as_user, *argv], text=True, bufsize=1, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def debugged(project: Directory, program: str, port: int) -> Iterator[None]:
    """Run the guide's command."""
    apply(project, deployment(), service(), client_pod())
    ctl(project, "wait pod/client --for=condition=Ready --timeout=2m")
    (command,) = re.findall(rf"^ctl (intercept deployment/api -- {program} .*)", GUIDE, re.M)
    with started(project, *command.split()) as output:
        output.expect(f"127.0.0.1:{port} is open on this host")
        output.expect("traffic goes to .*:8000")
        yield


def request_from_pod(project: Directory) -> AbstractContextManager[subprocess.Popen[str]]:
    return spawned(project.host, "ctl", "-n", project.path.name, "exec", "client", "--", "python3", "-c", REQUEST)


@pytest.mark.parametrize(
    ("name", "program", "file", "text"),
    [
        ("Python", "python3", "app.py", PYTHON),
        pytest.param("Go", "dlv", "main.go", GO, marks=pytest.mark.needs("dlv", "go")),
    ],
    ids=["debugpy", "delve"],
)
def test_an_editor_holds_a_request(project: Directory, name: str, program: str, file: str, text: str) -> None:
    project.save(file, text)
    project.save("go.mod", "module app\n")
    configuration = CONFIGURATIONS[name]
    editing = sys.executable, "-c", EDITOR, json.dumps(configuration), str(project.path / file), "5", "answer"
    port = configuration.get("connect", configuration)["port"]
    with debugged(project, program, port), spawned(project.host, *editing) as editor:
        assert editor.stdout.readline() == "attached\n"
        with request_from_pod(project) as client:
            assert editor.stdout.readline() == "stopped\n"
            assert "1/1     Intercepted" in ctl(project, "get pods")
            assert client.poll() is None
            editor.stdin.write("\n")
            assert editor.stdout.readline() == client.stdout.readline() == "42\n"


@pytest.mark.needs("node")
def test_nodes_inspector_holds_a_request(project: Directory) -> None:
    project.save("app.js", NODE)
    address, port = CONFIGURATIONS["Node"]["address"], CONFIGURATIONS["Node"]["port"]
    session = project.path / "session"
    with (
        debugged(project, "node", port),
        spawned(project.host, "sh", "-c", f"exec node inspect {address}:{port} > {session}") as editor,
    ):

        def enter(line: str, expected: str) -> None:
            """The debugger drops input that arrives while it is busy, so the line is repeated."""

            def has_responded() -> bool:
                is_done = session.exists() and expected in session.read_text()
                editor.stdin.write("" if is_done else line)
                return is_done

            until(has_responded, expected, TIMEOUT_S)

        enter("", "debug> ")
        editor.stdin.write("setBreakpoint('app.js', 3)\n")
        enter("breakpoints\n", "#0")
        with request_from_pod(project) as client:
            enter("", "break in")
            enter("exec answer + 1000\n", "1042")
            assert client.poll() is None
            editor.stdin.write("cont\n")
            assert client.stdout.readline() == "42\n"


@pytest.mark.needs("chromium", "certutil")
def test_the_tutorial_leads_to_a_breakpoint(host: Host) -> None:
    text = (PROJECT / "docs/develop/breakpoint.md").read_text()
    (configuration,) = json.loads(re.findall(r"```json\n(.*?)```", text, re.S)[0])["configurations"]
    first, *others = steps(text)
    Directory(host, host.home).sh(first.command)
    directory = Directory(host, host.home / "shop")
    host.run("ctl", "down", check=False)
    with ExitStack() as first_terminal:
        for command, shown in others:
            if "--down" in command:
                first_terminal.close()
            if "--local" in command:
                output = first_terminal.enter_context(directory.running(f"env -u PYTHONWARNINGS {command}"))
                for line in shown.splitlines():
                    output.expect(re.escape(line))
                continue
            printed = " ".join(directory.sh(command).split())
            assert shown.strip() in printed
            if "--https" in command:
                assert "<li>a breakpoint</li>" in browse_with_breakpoint(directory, printed, configuration, text)


def browse_with_breakpoint(directory: Directory, url: str, configuration: dict, text: str) -> str:
    source = directory.path / "app/shop.py"
    (line_text,), (expression,) = re.findall(r"on the line `(.*?)`", text), re.findall(r"enter `(.*?)`", text)
    line = [line.strip() for line in source.read_text().splitlines()].index(line_text) + 1
    editing = sys.executable, "-c", EDITOR, json.dumps(configuration), os.fspath(source), str(line), expression
    flags = "--headless", "--no-sandbox", "--disable-background-networking", "--dump-dom"
    flags += ("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE *.localhost",)
    with spawned(directory.host, *editing) as editor:
        assert editor.stdout.readline() == "attached\n"
        with spawned(directory.host, "chromium", *flags, url) as browser:
            assert editor.stdout.readline() == "stopped\n"
            editor.stdin.write("\n")
            return browser.stdout.read()
