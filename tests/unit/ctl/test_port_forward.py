"""Connections of ``ctl port-forward``: a failed connection is reported in one line and does not stop the command."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

import pytest
from support.reservations import free_port

from knarr.control.client import errors
from knarr.ctl.kubectl.containers.port_forward import Forward, _listen, find_port, parse_forward
from knarr.ctl.lib.errors import CtlError


class Server:
    """An API server that responds to every request with the result of ``response``."""

    def __init__(self, response: Any) -> None:
        self._answer = response

    async def get(self, message: Any, name: str, namespace: str) -> Any:
        return await self._answer()


async def not_found() -> None:
    raise errors.NotFound('pods "web" not found')


async def connect(server: Server, capfd: pytest.CaptureFixture[str]) -> tuple[asyncio.Task[None], Any, int]:
    """Return the command's task, a connection that it has accepted, and its port."""
    serving = asyncio.create_task(_listen(server, "web", "default", ["127.0.0.1"], 0, 80, 80))  # type: ignore[arg-type]
    output = ""
    while "\n" not in output:
        await asyncio.sleep(0)
        output += capfd.readouterr().out
    port = int(output.partition(" ->")[0].rpartition(":")[2])
    return serving, await asyncio.open_connection("127.0.0.1", port), port


async def stop(serving: asyncio.Task[None]) -> None:
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)


async def test_a_deleted_pod_closes_the_connection_with_an_error_message(capfd: pytest.CaptureFixture[str]) -> None:
    serving, (reader, writer), port = await connect(Server(not_found), capfd)
    assert await reader.read() == b""
    writer.close()
    await stop(serving)
    output = capfd.readouterr()
    assert output.out == f"Handling connection for {port}\n"
    assert output.err == 'error forwarding port 80: pods "web" not found\n'


def test_ctrl_c_logs_no_errors_for_open_connections(
    capfd: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    async def interrupted() -> None:
        requested = asyncio.Event()

        async def silent() -> None:
            requested.set()
            await asyncio.Event().wait()

        serving, (_, writer), _ = await connect(Server(silent), capfd)
        await requested.wait()
        serving.cancel()  # closing the loop then cancels the connection
        writer.close()

    asyncio.run(interrupted())
    assert not caplog.records  # asyncio would log on stderr, with a traceback


@pytest.mark.parametrize(
    ("text", "forward"),
    [
        ("80", Forward(None, 80)),
        (":80", Forward(0, 80)),
        ("8000:web", Forward(8000, "web")),
        ("web", Forward(None, "web")),
    ],
)
def test_ports_are_given_by_number_or_name(text: str, forward: Forward) -> None:
    assert parse_forward(text) == forward


def test_a_port_is_resolved_against_the_pod_or_the_service(manifest: Callable[[str], Any]) -> None:
    ports = "[{name: web, containerPort: 8080}, {name: admin, containerPort: 9}]"
    pod = manifest(
        f"apiVersion: v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {{containers: [{{name: c, ports: {ports}}}]}}"
    )
    ports = "[{name: http, port: 80, targetPort: web}, {name: plain, port: 81}, {name: other, port: 82, targetPort: 7}]"
    service = manifest(f"apiVersion: v1\nkind: Service\nmetadata: {{name: s}}\nspec: {{ports: {ports}}}")
    assert [find_port(port, pod, None) for port in (5, "admin")] == [(5, 5), (9, 9)]
    assert [find_port(port, pod, service) for port in (80, "http", 81, "other")] == [
        (80, 8080),
        (80, 8080),
        (81, 81),
        (82, 7),
    ]
    with pytest.raises(CtlError, match="Pod 'p' does not have a named port 'http'"):
        find_port("http", pod, None)
    with pytest.raises(CtlError, match="Service s does not have a service port 8080"):
        find_port(8080, pod, service)


async def test_localhost_is_served_on_both_loopback_addresses(capfd: pytest.CaptureFixture[str]) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("needs IPv6")
    port = free_port()
    serving = asyncio.create_task(_listen(Server(not_found), "web", "default", ["localhost"], port, 80, 80))
    output = ""
    while "\n" not in output and not serving.done():
        await asyncio.sleep(0)
        output += capfd.readouterr().out
    assert output == f"Forwarding from 127.0.0.1:{port} -> 80\nForwarding from [::1]:{port} -> 80\n"
    for host in ("127.0.0.1", "::1"):
        reader, writer = await asyncio.open_connection(host, port)
        assert await reader.read() == b""
        writer.close()
    await stop(serving)
