"""Exec, attach and port-forward over their URLs, with a WebSocket client."""

import asyncio
import json
import re
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import aiohttp
import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc

pytestmark = pytest.mark.root

PROTOCOLS = ("v5.channel.k8s.io", "v4.channel.k8s.io")
"""v4 has no word for the end of the input."""


class Client:
    """Channels of one connection: 0 stdin, 1 stdout, 2 stderr, 3 error, 4 resize."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.socket = socket
        self.received = {1: b"", 2: b"", 3: b""}

    async def send(self, channel: int, data: bytes) -> None:
        await self.socket.send_bytes(bytes([channel]) + data)

    async def end_input(self) -> None:
        assert self.socket.protocol == PROTOCOLS[0]
        await self.socket.send_bytes(bytes([255, 0]))

    async def read_until(self, channel: int, text: bytes) -> None:
        """Read until ``text`` arrives on the channel."""
        while text not in self.received[channel]:
            message = await self.socket.receive(timeout=60)
            assert message.type is aiohttp.WSMsgType.BINARY, (message, self.received)
            self._take(message.data)

    async def outcome(self) -> dict[str, Any]:
        """Read until the connection closes, and return the status from the error channel."""
        async for message in self.socket:
            self._take(message.data)
        exec_status: dict[str, Any] = json.loads(self.received[3])
        return exec_status

    def _take(self, data: bytes) -> None:
        if data[0] in self.received:
            self.received[data[0]] += data[1:]


def talk(url: str, script: Any) -> Any:
    """Connect and run ``script(client)``."""

    async def main() -> Any:
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(url.replace("http", "ws", 1), protocols=PROTOCOLS) as socket,
        ):
            return await asyncio.wait_for(script(Client(socket)), 90)

    return asyncio.run(main())


def test_exec_with_streams_and_exit_code(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    request = cri.ExecRequest(
        container_id=container,
        cmd=["sh", "-c", "head -c 10; echo err >&2; exit 4"],
        stdin=True,
        stdout=True,
        stderr=True,
    )

    async def script(client: Client) -> dict[str, Any]:
        await client.send(0, b"to and fro")
        await client.read_until(1, b"to and fro")
        exec_status = await client.outcome()
        assert client.received[2] == b"err\n"
        return exec_status

    exec_status = talk(runtime.cri.Exec(request).url, script)
    assert exec_status["reason"] == "NonZeroExitCode" and exec_status["details"]["causes"][0]["message"] == "4"


@pytest.mark.parametrize("end", ["kill", "stop"])
def test_an_exec_is_terminated_with_the_daemon_that_ran_it(own_runtime: Any, end: str) -> None:
    container = own_runtime.run(own_runtime.run_sandbox())

    def runs() -> bool:
        return "sleep 1234" in own_runtime.command_lines(container)

    async def script(_: Client) -> None:
        await asyncio.to_thread(until, runs, "the command")
        await asyncio.to_thread(getattr(own_runtime, end))

    talk(own_runtime.cri.Exec(cri.ExecRequest(container_id=container, cmd=["sleep", "1234"], stdout=True)).url, script)
    own_runtime.start()
    assert "Traceback" not in own_runtime.log.read_text()
    until(lambda: not runs(), "the end of the command")


def test_stdin_eof_reaches_the_container(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    request = cri.ExecRequest(container_id=container, cmd=["cat"], stdin=True, stdout=True)

    async def script(client: Client) -> dict[str, Any]:
        await client.send(0, b"all")
        await client.end_input()
        exec_status = await client.outcome()
        assert client.received[1] == b"all"
        return exec_status

    assert talk(runtime.cri.Exec(request).url, script)["status"] == "Success"


def test_exec_with_a_terminal(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox)
    request = cri.ExecRequest(container_id=container, cmd=["sh"], stdin=True, stdout=True, tty=True)

    async def script(client: Client) -> dict[str, Any]:
        await client.send(4, json.dumps({"Width": 93, "Height": 31}).encode())
        await client.send(
            0, b'until [ "$(stat -c %i /dev/tty)" ]; do :; done; echo $TERM; tty_is=$(ls -l /proc/self/fd/0)\n'
        )
        await client.send(0, b"python3 -c 'import os; print(os.get_terminal_size(), os.ttyname(0))'\n")
        await client.read_until(1, b"/dev/pts/0\r\n")
        await client.send(0, b"exit 6\n")
        exec_status = await client.outcome()
        assert b"xterm\r\n" in client.received[1] and b"columns=93, lines=31" in client.received[1]
        return exec_status

    exec_status = talk(runtime.cri.Exec(request).url, script)
    assert exec_status["details"]["causes"][0]["message"] == "6"


@pytest.mark.parametrize("tty", [False, True])
def test_a_command_outlives_its_client(runtime: Any, sandbox: Any, tty: bool) -> None:
    container = runtime.run(sandbox)
    command = ["sh", "-c", "echo up; until test -e /left; do sleep 0.05; done; touch /finished"]
    request = cri.ExecRequest(container_id=container, cmd=command, stdin=True, stdout=True, tty=tty)

    async def script(client: Client) -> None:
        await client.read_until(1, b"up")

    talk(runtime.cri.Exec(request).url, script)
    runtime.sh(container, "touch /left")
    until(lambda: runtime.sh(container, "ls /").count("finished"), "the command's end")


def test_attach_streams_new_output_and_supports_stdin_once(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(
        sandbox, "sh", "-c", "while read line; do echo got $line; done", stdin=True, stdin_once=True
    )
    request = cri.AttachRequest(container_id=container, stdin=True, stdout=True, stderr=True)

    async def script(client: Client) -> None:
        await client.send(0, b"one\n")
        await client.read_until(1, b"got one\n")

    talk(runtime.cri.Attach(request).url, script)  # the only client has disconnected, which closes stdin
    assert runtime.exited(container).exit_code == 0
    assert "got one" in runtime.log_of(container)


def test_the_stdin_once_client_gets_the_earlier_output(runtime: Any, sandbox: Any) -> None:
    """``run -i`` attaches after the program has started."""
    container = runtime.run(sandbox, "sh", "-c", "echo early; read line; echo $line", stdin=True, stdin_once=True)
    until(lambda: "early" in runtime.log_of(container), "the first word")

    async def script(client: Client) -> None:
        await client.send(0, b"late\n")
        await client.outcome()
        assert client.received[1] == b"early\nlate\n"

    talk(runtime.cri.Attach(cri.AttachRequest(container_id=container, stdin=True, stdout=True)).url, script)


def test_the_stdin_once_client_gets_the_output_of_a_closed_stream(runtime: Any, sandbox: Any) -> None:
    """A short program's streams close just before its exit is noticed, and ``run -i`` may attach in between."""
    container = runtime.run(sandbox, "sh", "-c", "printf early; exec >&-; read line", stdin=True, stdin_once=True)
    until(lambda: "early" in runtime.log_of(container), "the incomplete line, which is logged at the stream's end")

    async def script(client: Client) -> None:
        await client.send(0, b"\n")
        await client.outcome()
        assert client.received[1] == b"early"

    talk(runtime.cri.Attach(cri.AttachRequest(container_id=container, stdin=True, stdout=True)).url, script)


def test_the_end_of_its_input_detaches_a_client_if_stdin_stays_open(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, "sh", "-c", "while read line; do echo got $line; done", stdin=True)
    for word in ("one", "two"):

        async def script(client: Client, word: str = word) -> None:
            await client.send(0, f"{word}\n".encode())
            await client.end_input()
            assert (await client.outcome())["status"] == "Success"

        talk(runtime.cri.Attach(cri.AttachRequest(container_id=container, stdin=True, stdout=True)).url, script)
    until(lambda: "got one" in runtime.log_of(container) and "got two" in runtime.log_of(container), "both lines")
    assert runtime.status(container).state == cri.CONTAINER_RUNNING


def test_detaching_leaves_the_container_running(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, "sh", "-c", "while :; do echo tick; sleep 0.02; done")

    async def script(client: Client) -> None:
        await client.read_until(1, b"tick\n")

    for _ in range(2):
        talk(runtime.cri.Attach(cri.AttachRequest(container_id=container, stdout=True)).url, script)
    assert runtime.status(container).state == cri.CONTAINER_RUNNING


def test_a_client_that_attaches_before_the_start_gets_every_byte(runtime: Any, sandbox: Any) -> None:
    script = "import sys, os; os.write(2, b'oops'); sys.stdout.buffer.write(b'ab\\r\\n' * 200_000); sys.exit(3)"
    container = runtime.create(sandbox, runtime.container_config("python3", "-c", script))
    url = runtime.cri.Attach(cri.AttachRequest(container_id=container, stdout=True, stderr=True)).url

    async def talking(client: Client) -> tuple[dict[str, Any], dict[int, bytes]]:
        await asyncio.to_thread(runtime.start_container, container)
        return await client.outcome(), client.received

    outcome, received = talk(url, talking)
    assert outcome["details"]["causes"][0]["message"] == "3"
    assert received[1] == b"ab\r\n" * 200_000
    assert received[2] == b"oops"


def test_a_client_that_attaches_to_a_terminal_before_the_start_sees_its_first_output(
    runtime: Any, sandbox: Any
) -> None:
    config = runtime.container_config("sh", "-c", "printf 'name? '; read name", tty=True, stdin=True)
    container = runtime.create(sandbox, config)
    url = runtime.cri.Attach(cri.AttachRequest(container_id=container, stdout=True, tty=True)).url

    async def script(client: Client) -> None:
        await asyncio.to_thread(runtime.start_container, container)
        await client.read_until(1, b"name? ")

    talk(url, script)


def test_a_client_that_disconnects_before_the_start_blocks_nothing(runtime: Any, sandbox: Any) -> None:
    container = runtime.create(sandbox, runtime.container_config("sh", "-c", "seq 500000; echo done"))
    url = runtime.cri.Attach(cri.AttachRequest(container_id=container, stdout=True)).url

    async def script(client: Client) -> None:
        await asyncio.to_thread(runtime.start_container, container)
        await client.read_until(1, b"1\n")

    talk(url, script)
    assert runtime.exited(container).exit_code == 0
    assert runtime.log_of(container).endswith("F done\n")


def test_a_client_that_disconnects_before_the_start_frees_its_slot(runtime: Any, sandbox: Any) -> None:
    container = runtime.create(sandbox, runtime.container_config("echo", "hello"))
    request = cri.AttachRequest(container_id=container, stdout=True)

    async def leave(client: Client) -> None:
        """The slot is freed immediately."""

    async def stay(client: Client) -> None:
        await asyncio.to_thread(runtime.start_container, container)
        await client.read_until(1, b"hello\n")

    url = runtime.cri.Attach(request).url
    runtime.assert_fails(grpc.StatusCode.FAILED_PRECONDITION, lambda: runtime.cri.Attach(request))
    talk(url, leave)

    def room() -> str:
        try:
            return str(runtime.cri.Attach(request).url)
        except grpc.RpcError:
            return ""

    talk(until(room, "the end of the first client"), stay)


def test_a_created_container_takes_no_input(runtime: Any, sandbox: Any) -> None:
    container = runtime.create(sandbox, runtime.container_config("cat", stdin=True))
    request = cri.AttachRequest(container_id=container, stdin=True, stdout=True)
    runtime.assert_fails(grpc.StatusCode.FAILED_PRECONDITION, lambda: runtime.cri.Attach(request))


def test_attach_to_a_terminal(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, "sh", tty=True, stdin=True)
    request = cri.AttachRequest(container_id=container, stdin=True, stdout=True, tty=True)

    async def script(client: Client) -> None:
        await client.send(0, b"echo $((40+2)); ls -l /dev/console\n")
        await client.read_until(1, b"42\r\n")
        await client.read_until(1, b"/dev/console\r\n")

    talk(runtime.cri.Attach(request).url, script)
    assert re.search(r"stdout F (# )?42$", runtime.log_of(container), re.M)  # the prompt may come before the output
    assert runtime.status(container).state == cri.CONTAINER_RUNNING


@pytest.mark.parametrize("network", [cri.POD, cri.NODE])
def test_port_forward_reaches_localhost_of_the_pod(runtime: Any, network: int) -> None:
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.network = network
    sandbox = runtime.run_sandbox(config)
    serve = (
        "import socket; s=socket.create_server(('127.0.0.1',0)); print(s.getsockname()[1],flush=True)\n"
        "while True:\n c,_=s.accept(); c.sendall(b'echo:'+c.recv(100)); c.close()"
    )
    container = runtime.run(sandbox, "python3", "-c", serve)
    until(lambda: runtime.log_of(container).strip(), "the server")
    port = int(runtime.log_of(container).split()[3])
    url = runtime.cri.PortForward(cri.PortForwardRequest(pod_sandbox_id=sandbox[0], port=[port])).url

    async def main() -> bytes:
        received = b""
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(url.replace("http", "ws", 1), protocols=["v4.channel.k8s.io"]) as socket,
        ):
            await socket.send_bytes(b"\0hello")
            while b"echo:hello" not in received:
                message = await socket.receive(timeout=60)
                assert message.type is aiohttp.WSMsgType.BINARY
                received += message.data[1:]
        return received

    assert asyncio.run(main())


NGINX = """
daemon off; pid /dev/shm/nginx.pid; error_log /dev/stderr notice; events {}
http {
    client_body_temp_path /dev/shm; proxy_temp_path /dev/shm; fastcgi_temp_path /dev/shm;
    uwsgi_temp_path /dev/shm; scgi_temp_path /dev/shm;
    server { listen 8080; access_log /dev/stdout; return 200 served; }
}
"""


@pytest.mark.needs("nginx")
def test_nginx_as_an_unprivileged_user_logs_to_its_streams(
    runtime: Any, sandbox: Any, push: Any, registry: str, programs_layer: Any, tmp_path: Path
) -> None:
    push("test/nginx", programs_layer(("nginx", "sh")), {"User": "101:101", "Env": ["PATH=/bin"]})
    image = cri.ImageSpec(image=f"{registry}/test/nginx:v1")
    runtime_pb2_grpc.ImageServiceStub(runtime.channel).PullImage(cri.PullImageRequest(image=image))
    (tmp_path / "nginx.conf").write_text(NGINX)
    (tmp_path / "nginx.conf").chmod(0o644)

    def unprivileged(config: cri.ContainerConfig) -> None:
        config.image.CopyFrom(image)
        config.linux.security_context.run_as_user.value = 101
        config.mounts.add(container_path="/nginx.conf", host_path=str(tmp_path / "nginx.conf"))

    container = runtime.run(sandbox, "nginx", "-e", "/dev/stderr", "-c", "/nginx.conf", change=unprivileged)
    runtime.logged(container, "start worker process")
    address = runtime.cri.PodSandboxStatus(cri.PodSandboxStatusRequest(pod_sandbox_id=sandbox[0])).status.network.ip
    with closing(HTTPConnection(address, 8080, timeout=30)) as connection:
        connection.request("GET", "/page")
        assert connection.getresponse().read() == b"served"
    runtime.logged(container, '"GET /page HTTP/1.1" 200')
    assert runtime.sh(container, "echo by name > /dev/stdout") == "by name"
