"""Attach, exec, logs, stats and top, with docker-py."""

import asyncio
import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiohttp
import docker
import pytest
from docker.errors import APIError
from docker.utils.socket import frames_iter
from support.waiting import until

Eventually = Callable[..., Any]


def create(client: docker.DockerClient, script: str, **options: Any) -> Any:
    return client.containers.create("busybox", ["sh", "-c", script], network_mode="none", **options)


def run(client: docker.DockerClient, script: str = "exec sleep 600", **options: Any) -> Any:
    container = create(client, script, detach=True, **options)
    container.start()
    return container


def attach(container: Any, **more: Any) -> Any:
    return container.attach_socket(params={"stream": 1, "stdout": 1, "stderr": 1, **more})


def outputs(connection: Any) -> tuple[bytes, bytes]:
    frames = list(frames_iter(connection, tty=False))
    return b"".join(data for stream, data in frames if stream == 1), b"".join(
        data for stream, data in frames if stream == 2
    )


def read_until(connection: Any, text: bytes) -> None:
    seen = b""
    while text not in seen:
        data = connection._sock.recv(4096)
        assert data, seen
        seen += data


def actions(client: docker.DockerClient, container: Any) -> list[str]:
    events = client.events(since=1, until=f"{time.time():.6f}", filters={"container": container.id}, decode=True)
    return [event["Action"] for event in events]


def test_clients_that_attach_before_the_start_get_every_byte_even_after_the_removal(
    client: docker.DockerClient,
) -> None:
    container = create(client, "printf first >&2; head -c 900000 /dev/zero; printf last", auto_remove=True)
    both = attach(container)
    only_errors = attach(container, stdout=0)
    container.start()
    until(lambda: not client.api.containers(all=True))
    assert outputs(both) == (bytes(900000) + b"last", b"first")
    assert outputs(only_errors) == (b"", b"first")


def test_a_running_container_waits_for_a_slow_client(client: docker.DockerClient) -> None:
    container = run(client, "read x; exec head -c 30000000 /dev/zero", stdin_open=True)
    connection = attach(container, stdin=1)
    connection._sock.sendall(b"\n")
    counters = Path("/proc", str(client.api.inspect_container(container.id)["State"]["Pid"]), "io")
    samples: deque[str] = deque(maxlen=15)

    def is_blocked() -> bool:
        samples.append(counters.read_text())
        return samples.count(samples[-1]) == samples.maxlen

    connection._sock.recv(1, socket.MSG_PEEK)
    until(is_blocked, "the container to stop writing")
    assert client.api.inspect_container(container.id)["State"]["Running"]
    assert len(outputs(connection)[0]) == 30_000_000


def test_output_continues_after_stdin_is_closed(client: docker.DockerClient) -> None:
    container = create(client, "wc -c", stdin_open=True)
    connection = attach(container, stdin=1)
    container.start()
    connection._sock.sendall(bytes(3_000_000))
    connection._sock.shutdown(socket.SHUT_WR)
    assert outputs(connection) == (b"3000000\n", b"")


def test_a_failed_start_and_a_removal_close_the_stream(client: docker.DockerClient) -> None:
    container = client.containers.create("busybox", ["nosuch"], network_mode="none")
    connection = attach(container)
    with pytest.raises(APIError):
        container.start()
    assert outputs(connection) == (b"", b"")
    connection = attach(container)
    container.remove()
    assert outputs(connection) == (b"", b"")


def test_a_plain_connection_gets_the_log_first(node: Any, client: docker.DockerClient) -> None:
    container = run(client, "echo old")
    container.wait()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(node.socket))
        connection.sendall(
            f"POST /containers/{container.id}/attach?logs=1&stdout=1 HTTP/1.1\r\nHost: x\r\n\r\n".encode()
        )
        head, _, body = connection.makefile("rb").read().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 ")
    assert body == b"\1\0\0\0\0\0\0\4old\n"


def test_the_console_is_logged_after_all_processes_have_closed_it(client: docker.DockerClient) -> None:
    script = "echo first; exec </dev/null >/dev/null 2>&1; touch /closed; until [ -e /go ]; do sleep 0.05; done"
    container = run(client, f"{script}; echo second >/dev/console", tty=True)
    until(lambda: container.exec_run("test -e /closed").exit_code == 0)
    container.exec_run("touch /go")
    container.wait()
    assert container.logs() == b"first\r\nsecond\r\n"


def test_a_terminal_is_resized_and_detached_by_the_detach_keys(client: docker.DockerClient) -> None:
    container = run(client, "while read x; do stty size; done", tty=True, stdin_open=True)
    connection = attach(container, stdin=1, detachKeys="ctrl-a,x")
    container.resize(height=33, width=111)
    connection._sock.sendall(b"\n")
    read_until(connection, b"33 111\r\n")
    connection._sock.sendall(b"\1x")
    assert connection.read() == b""
    assert actions(client, container) == ["create", "start", "attach", "resize", "detach"]
    assert container.logs() == b"\r\n33 111\r\n"


def test_a_client_that_half_closes_and_then_disconnects_is_released(node: Any, client: docker.DockerClient) -> None:
    container = run(client)
    (pid,) = node.engine_pids()

    def pollers() -> int:
        count = 0
        for fd in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):  # the engine has just closed it
                count += "eventpoll" in str(fd.readlink())
        return count

    before = pollers()
    connection = attach(container)
    connection._sock.shutdown(socket.SHUT_WR)
    until(lambda: pollers() > before)
    connection._sock.shutdown(socket.SHUT_RDWR)
    until(lambda: pollers() == before)


def test_a_websocket_carries_input_and_output(node: Any, client: docker.DockerClient) -> None:
    container = run(client, "read x; echo got $x", stdin_open=True)

    async def talk() -> list[bytes]:
        async with (
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(node.socket))) as session,
            session.ws_connect(f"http://x/containers/{container.id}/attach/ws?stream=1") as connection,
        ):
            await connection.send_str("it\n")
            return [message.data async for message in connection]

    assert asyncio.run(talk()) == [b"got it\n"]


def test_an_exec_has_its_streams_settings_and_exit_code(client: docker.DockerClient) -> None:
    container = run(client)
    script = "echo $(id -u):$(id -g) $PWD $A ${#LONG}; echo bad >&2; exit 3"
    env = {"A": "ä", "LONG": "x" * 100_000}
    result = container.exec_run(["sh", "-c", script], user="5:6", workdir="/dev", environment=env, demux=True)
    assert result == (3, ("5:6 /dev ä 100000\n".encode(), b"bad\n"))
    assert actions(client, container)[2:] == [f"exec_create: sh -c {script}", f"exec_start: sh -c {script}", "exec_die"]
    connection = container.exec_run("wc -c", stdin=True, socket=True).output
    connection._sock.sendall(b"four")
    connection._sock.shutdown(socket.SHUT_WR)
    assert outputs(connection) == (b"4\n", b"")
    plain, privileged = (
        container.exec_run("grep CapEff /proc/self/status", privileged=p).output for p in (False, True)
    )
    assert [int(line.split()[1], 16) >> 21 & 1 for line in (plain, privileged)] == [0, 1]


@pytest.mark.parametrize("way", ["exec", "attach"])
def test_the_input_of_a_disconnected_client_is_delivered(client: docker.DockerClient, way: str) -> None:
    script = "echo unread; until test -e /left; do sleep 0.05; done; head -c 900000 /dev/zero && wc -c >/size"
    if way == "exec":
        container = run(client)
        connection = container.exec_run(["sh", "-c", script], stdin=True, socket=True).output
    else:
        container = create(client, f"{script}; exec sleep 600", stdin_open=True)
        connection = attach(container, stdin=1)
        container.start()
    size = 0
    connection._sock.settimeout(0.5)
    with suppress(TimeoutError):
        while True:  # until all intermediate buffers are full
            size += connection._sock.send(bytes(65536))
    connection._sock.shutdown(socket.SHUT_RDWR)
    container.exec_run("touch /left")
    assert until(lambda: container.exec_run("cat /size", stderr=False).output) == b"%d\n" % size


def test_output_waits_until_the_client_has_read_the_headers(node: Any, client: docker.DockerClient) -> None:
    """docker-py reads the headers through a buffer, and the rest from the raw socket."""
    id = client.api.exec_create(run(client).id, "echo quick")["Id"]
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(node.socket))
        connection.sendall(
            f"POST /exec/{id}/start HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n".encode()
        )
        until(lambda: client.api.exec_inspect(id)["ExitCode"] == 0)
        assert connection.recv(4096).endswith(b"\r\n\r\n")
        assert connection.recv(4096).endswith(b"quick\n")


def test_an_exec_begins_with_its_terminals_size_and_is_resized(client: docker.DockerClient) -> None:
    api = client.api
    container = run(client)
    config = {"Cmd": ["sh", "-c", "while stty size; do read x; done"], "ConsoleSize": [20, 70], "Tty": True}
    config |= {"AttachStdin": True, "AttachStdout": True}
    id = api.post(f"{api.base_url}/containers/{container.id}/exec", json=config).json()["Id"]
    connection = api.exec_start(id, tty=True, socket=True)
    read_until(connection, b"20 70")
    api.exec_resize(id, height=21, width=71)
    connection._sock.sendall(b"\n")
    read_until(connection, b"21 71")
    connection._sock.sendall(b"\x10\x11")
    connection.read()
    assert api.exec_inspect(id)["Running"]
    assert api.inspect_container(container.id)["ExecIDs"] == [id]


def test_an_exec_that_cannot_run_reports_the_reason(client: docker.DockerClient) -> None:
    container = run(client)
    for command, options, code, text in [
        ("nosuch", {}, 127, b'exec: "nosuch": executable file not found in $PATH'),
        ("/bin", {}, 126, b'exec: "/bin": permission denied'),
        ("true", {"workdir": "/no"}, 127, b"working directory"),
    ]:
        result = container.exec_run(command, **options)
        assert result.exit_code == code and text in result.output
    with pytest.raises(APIError, match=r"400.*unable to find user who"):
        container.exec_run("true", user="who")
    with pytest.raises(APIError, match="executable file not found"):
        container.exec_run("nosuch", detach=True)
    container.pause()
    with pytest.raises(APIError, match="is paused, unpause the container before exec"):
        container.exec_run("true")


def test_a_detached_exec_outlives_engine_and_runtime(node: Any, client: docker.DockerClient) -> None:
    container = run(client)
    id = client.api.exec_create(container.id, "sleep 500")["Id"]
    client.api.exec_start(id, detach=True)
    pid = client.api.exec_inspect(id)["Pid"]
    with pytest.raises(APIError, match="is already running"):
        client.api.exec_start(id, detach=True)
    node.stop()
    node.start()
    assert [(row[1], row[-1]) for row in container.top()["Processes"] if "500" in row[-1]] == [(str(pid), "sleep 500")]


def test_a_log_has_the_exact_bytes(client: docker.DockerClient) -> None:
    container = run(client, r"printf 'a\r\n\377\n'; head -c 40000 /dev/zero; printf '\nend'")
    container.wait()
    assert container.logs() == b"a\r\n\xff\n" + bytes(40000) + b"\nend"
    assert (container.logs(tail=1), container.logs(tail=0), container.logs(stdout=False)) == (b"end", b"", b"")


def test_a_log_is_followed_to_the_end_and_selected_by_time(client: docker.DockerClient) -> None:
    container = run(client, "echo one; read x; echo two >&2", stdin_open=True)
    lines = container.logs(follow=True, stream=True)
    assert next(lines) == b"one\n"
    between = time.time()
    attach(container, stdin=1)._sock.sendall(b"\n")
    assert list(lines) == [b"two\n"]
    assert (container.logs(until=between), container.logs(since=between)) == (b"one\n", b"two\n")
    assert container.logs(timestamps=True, tail=1).endswith(b"Z two\n")


def test_log_drivers_rotate_or_keep_nothing(client: docker.DockerClient) -> None:
    container = run(client, "seq 1000", log_config={"Type": "local", "Config": {"max-size": "2k", "max-file": "3"}})
    container.wait()
    numbers = [int(word) for word in container.logs().split()]
    assert 90 < len(numbers) < 150 and numbers == list(range(1001 - len(numbers), 1001))
    silent = create(client, "echo said", log_config={"Type": "none"})
    connection = attach(silent)
    silent.start()
    assert outputs(connection)[0] == b"said\n"
    with pytest.raises(APIError, match="does not support reading"):
        silent.logs()


@pytest.mark.fails_with_ptrace("a container's traffic is not counted")
def test_stats_have_two_samples_and_end_with_the_container(client: docker.DockerClient) -> None:
    container = client.containers.run("busybox", ["sleep", "600"], detach=True, mem_limit="64m", pids_limit=9)
    once = container.stats(stream=False, one_shot=True)
    assert 0 < once["memory_stats"]["usage"] < once["memory_stats"]["limit"] == 64 << 20
    assert (once["pids_stats"], list(once["networks"])) == ({"current": 1, "limit": 9}, ["eth0"])
    assert once["cpu_stats"]["cpu_usage"]["total_usage"] > once["precpu_stats"]["cpu_usage"]["total_usage"] == 0
    samples = container.stats(decode=True)
    first, second = next(samples), next(samples)
    assert (second["precpu_stats"], second["preread"]) == (first["cpu_stats"], first["read"])
    container.remove(force=True)
    list(samples)
