"""One connection of ``ctl port-forward``: whatever becomes of it, the command goes on and says so in a line."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from control.client import errors
from ctl.lib.errors import CtlError
from ctl.verbs.port_forward import Forward, _listen, find_port, parse_forward


class Server:
    """An apiserver that answers each question with ``answer``."""

    def __init__(self, answer: Any) -> None:
        self._answer = answer

    async def get(self, message: Any, name: str, namespace: str) -> Any:
        return await self._answer()


async def gone() -> None:
    raise errors.NotFound('pods "web" not found')


async def connect(server: Server, capfd: pytest.CaptureFixture[str]) -> tuple[asyncio.Task[None], Any, int]:
    """(the command, a connection that it has taken, its port)."""
    serving = asyncio.create_task(_listen(server, "web", "default", "127.0.0.1", 0, 80, 80))  # type: ignore[arg-type]
    said = ""
    while "\n" not in said:
        await asyncio.sleep(0)
        said += capfd.readouterr().out
    port = int(said.partition(" ->")[0].rpartition(":")[2])
    return serving, await asyncio.open_connection("127.0.0.1", port), port


async def end(serving: asyncio.Task[None]) -> None:
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)


async def test_a_pod_that_is_gone_ends_the_connection_with_a_sentence(capfd: pytest.CaptureFixture[str]) -> None:
    serving, (reader, writer), port = await connect(Server(gone), capfd)
    assert await reader.read() == b""
    writer.close()
    await end(serving)
    said = capfd.readouterr()
    assert said.out == f"Handling connection for {port}\n"
    assert said.err == 'error forwarding port 80: pods "web" not found\n'


def test_ctrl_c_prints_nothing_of_open_connections(
    capfd: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    async def interrupted() -> None:
        asked = asyncio.Event()

        async def silent() -> None:
            asked.set()
            await asyncio.Event().wait()

        serving, _, _ = await connect(Server(silent), capfd)
        await asked.wait()
        serving.cancel()  # and what the loop's end cancels: the connection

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


def test_a_port_is_the_pods_or_the_services(manifest: Callable[[str], Any]) -> None:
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
