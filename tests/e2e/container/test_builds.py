"""``ctl image build`` as its user sees it: on a terminal, interrupted, and beside another build."""

import base64
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until


def write(directory: Path, text: str, **files: str) -> str:
    directory.mkdir(exist_ok=True)
    (directory / "Dockerfile").write_text(text)
    for name, content in files.items():
        (directory / name).write_text(content)
    return str(directory)


def test_a_shell_in_a_failed_step(node: Any, tmp_path: Path, terminal: Any) -> None:
    text = """FROM busybox
ENV WHO=me
WORKDIR /work
COPY a /ctx/a
RUN --mount=type=secret,id=s --mount=target=/context echo left > half-done && cat /nosuch
"""
    context = write(tmp_path / "c", text, a="A")
    (tmp_path / "s").write_text("hidden")
    args = ("image", "build", "--on-error=shell", "-t", "broken", "--secret", f"id=s,src={tmp_path / 's'}", context)
    with terminal(*node.flags, *args) as user:
        user.read_until(b"You are in a shell in the failed step")
        user.type(b"echo $WHO in $PWD has $(busybox cat half-done /ctx/a /context/a /run/secrets/s); exit 3\r")
        user.read_until(b"me in /work has left AAhidden")
        assert user.end() == 1
    unwrapped = b" ".join(user.output.split())
    assert b"exited with code" in unwrapped and b"Dockerfile:5:" in unwrapped
    assert node.run("image", "inspect", "broken").returncode == 1


def test_a_shell_needs_a_terminal(node: Any, tmp_path: Path) -> None:
    result = node.run("image", "build", "--on-error=shell", write(tmp_path / "c", "FROM busybox"), input="")
    assert result.returncode == 1 and "--on-error=shell needs a terminal" in result.stderr


@pytest.mark.parametrize("moment", ["Step 2/2", "begun\n"], ids=["while it starts", "while it runs"])
def test_ctrl_c_leaves_the_store_as_it_was(node: Any, tmp_path: Path, moment: str) -> None:
    node.ctl("image", "build", "-q", "-t", "kept", write(tmp_path / "a", "FROM busybox\nLABEL of=before\n"))
    before = node.ctl("image", "ls", "-q", "--no-trunc"), node.ctl("image", "inspect", "kept")
    context = write(tmp_path / "b", "FROM busybox\nRUN echo begun; busybox sleep 1000\n")
    command = [sys.executable, "-m", "knarr.ctl", *node.flags, "image", "build", "-t", "kept", context]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True)
    assert process.stdout is not None
    while not (line := process.stdout.readline()).startswith(moment):
        assert line, "it ended before it was interrupted"
    process.send_signal(signal.SIGINT)
    assert process.wait(20) == 130
    process.stdout.close()
    until(lambda: node.traces() == [])  # neither pod nor mount; the client does not wait for that
    assert (node.ctl("image", "ls", "-q", "--no-trunc"), node.ctl("image", "inspect", "kept")) == before
    until(lambda: not any((node.base / "root/images/ingest").iterdir()))


def test_a_rebuild_sees_a_removal_and_an_edit_that_keeps_the_size_and_time(node, tmp_path):
    text = "FROM busybox\nCOPY . /in\nRUN echo has $(busybox cat /in/?) only\n"
    context = write(tmp_path / "c", text, a="A", b="B", c="C")
    os.utime(tmp_path / "c/a", (1, 1))
    assert "has ABC only" in node.ctl("image", "build", context)
    write(tmp_path / "c", text, a="X")
    os.utime(tmp_path / "c/a", (1, 1))
    (tmp_path / "c/b").unlink()
    assert "has XC only" in node.ctl("image", "build", context)


def test_one_stage_runs_again_with_another_size_of_shared_memory(node, tmp_path):
    text = "FROM busybox AS a\nRUN echo a >/a\nFROM a AS b\nRUN busybox grep /dev/shm /proc/mounts\n"
    context = write(tmp_path / "c", text)
    node.ctl("image", "build", context)
    output = node.ctl("image", "build", "--no-cache-filter=other,b", "--shm-size=3m", context)
    assert output.count("Using cache") == 1 and "size=3072k" in output


def test_two_builds_of_one_tag_at_once(node: Any, tmp_path: Path) -> None:
    processes = []
    ids = []
    for number in range(2):
        text = f'FROM busybox\nCOPY a /a\nRUN busybox sleep 0.2; echo {number} >/n\nCMD ["busybox", "cat", "/n"]\n'
        context = write(tmp_path / str(number), text, a="same")
        command = [sys.executable, "-m", "knarr.ctl", *node.flags, "image", "build", "-q", "-t", "twice", context]
        processes.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    for process in processes:
        output, _ = process.communicate(timeout=60)
        assert process.returncode == 0
        ids.append(output.strip())
    tagged = json.loads(node.ctl("image", "inspect", "twice"))[0]["Id"]
    assert tagged in ids and len(set(ids)) == 2
    for number, image_id in enumerate(ids):  # the image that lost the tag is intact too
        assert node.container("run", "--rm", image_id) == f"{number}\n"


def test_a_base_image_behind_a_login(
    node: Any, other_node: Any, guarded_registry: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    base = f"{guarded_registry}/base"
    node.ctl("image", "tag", "busybox", base)
    node.ctl("image", "push", "--creds", "bob:secret", base)
    node.ctl("image", "rm", base)
    context = write(tmp_path / "c", f"FROM {base}\nLABEL a=b\n")
    refused = other_node.run("image", "build", "-t", "mine", context)
    assert refused.returncode == 1 and "Dockerfile:1:" in refused.stderr
    login = {"auth": base64.b64encode(b"bob:secret").decode()}
    (tmp_path / "config.json").write_text(json.dumps({"auths": {guarded_registry: login}}))
    assert "Successfully tagged mine:latest" in other_node.ctl("image", "build", "-t", "mine", context)


AGENT_CLIENT = """import os, socket
place = os.environ["SSH_AUTH_SOCK"]
print(place, oct(os.stat(place).st_mode & 0o777), os.stat(place).st_uid, os.getuid())
with socket.socket(socket.AF_UNIX) as agent:
    agent.connect(place)
    agent.sendall(b"who?")
    print(agent.recv(100).decode())
"""


def test_an_ssh_agent_in_a_step(node: Any, tmp_path: Path) -> None:
    text = "FROM python:host\nCOPY ask.py /\nUSER 1234\nRUN --mount=type=ssh,uid=1234,required python3 /ask.py\n"
    context = write(tmp_path / "c", text, **{"ask.py": AGENT_CLIENT})
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(str(tmp_path / "agent"))
        agent.listen()
        threading.Thread(target=respond_once, args=(agent,), daemon=True).start()
        output = node.ctl("image", "build", "-t", "asked", "--ssh", f"default={tmp_path / 'agent'}", context)
    assert "/run/buildkit/ssh_agent.0 0o600 1234 1234\n" in output and "it is me\n" in output
    assert "buildkit" not in node.container("run", "--rm", "asked", "busybox", "find", "/run")
    refused = node.run("image", "build", "--no-cache", context)
    assert (
        refused.returncode == 1 and 'the ssh agent "default" is required: pass it with --ssh default' in refused.stderr
    )
    optional = write(tmp_path / "o", "FROM busybox\nRUN --mount=type=ssh echo none is ${SSH_AUTH_SOCK:-there}\n")
    assert "none is there" in node.ctl("image", "build", optional)


def respond_once(agent: socket.socket) -> None:
    connection, _ = agent.accept()
    with connection:
        if connection.recv(100) == b"who?":
            connection.sendall(b"it is me")


def test_the_networks_of_steps(node: Any, tmp_path: Path) -> None:
    show = "busybox ip -o -4 addr | busybox grep -o 'lo\\|eth0' | busybox sort -u | busybox tr '\\n' ' '"
    text = f"FROM busybox\nRUN --network=none echo none: $({show})\nRUN --network=default echo default: $({show})\n"
    output = node.ctl("image", "build", "--progress", "plain", write(tmp_path / "c", text))
    assert "none: lo\n" in output and "default: eth0 lo\n" in output
    host = write(tmp_path / "h", "FROM busybox\nRUN --network=host busybox ls -l /proc/self/ns/net\n")
    refused = node.run("image", "build", host)
    assert refused.returncode == 1 and "only for builds with --network host" in refused.stderr
    assert str(Path("/proc/self/ns/net").readlink()) in node.ctl("image", "build", "--network", "host", host)


def test_the_id_of_a_build_in_a_file(node: Any, tmp_path: Path) -> None:
    context = write(tmp_path / "c", "FROM busybox\n")
    output = node.ctl("image", "build", "-q", "--load", "--iidfile", str(tmp_path / "id"), context)
    assert (tmp_path / "id").read_text() == output.strip()
    refused = node.run("image", "build", "--iidfile", str(tmp_path / "no/such/id"), context)
    assert refused.returncode == 1 and "--iidfile" in refused.stderr


def test_a_build_writes_its_digests_and_names_its_file(node: Any, tmp_path: Path) -> None:
    context = write(tmp_path / "c", "FROM busybox\nLABEL a=b", other="FROM busybox\nCOPPY a b")
    metadata_file = tmp_path / "metadata.json"
    node.ctl("image", "build", "--metadata-file", str(metadata_file), "-t", "web", context)
    metadata = json.loads(metadata_file.read_text())
    assert metadata["image.name"] == "docker.io/library/web:latest"
    assert metadata["containerimage.config.digest"] == node.ctl("image", "inspect", "-f", "{{.Id}}", "web").strip()
    refused = node.run("image", "build", "-f", f"{context}/other", context)
    assert f"error: {context}/other:2: unknown instruction COPPY" in refused.stderr
