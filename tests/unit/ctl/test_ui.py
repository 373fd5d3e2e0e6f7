"""The text overview in the terminal, and when a browser can be opened."""

import os
import pty
import re
import subprocess
import sys
import termios
import webbrowser
from types import SimpleNamespace

import pytest

from knarr.containers.engine_access import key_file
from knarr.control.client.config import ActAs
from knarr.ctl.ui.command import _show_link, has_desktop
from knarr.ctl.ui.text import Objects, draw
from knarr.installation.portable import boot_id
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.protos.knarr.cluster_pb2 import OpenPageResponse


def node(name: str, ready: bool = True) -> core.Node:
    obj = core.Node(metadata={"name": name})
    obj.status.allocatable["cpu"].string = "2"
    obj.status.conditions.add(type="Ready", status="True" if ready else "Unknown")
    return obj


def pod(name: str, on: str = "", waits_for: str = "", message: str = "", cpu: str = "0") -> core.Pod:
    obj = core.Pod(metadata={"name": name, "uid": name, "labels": {"run": name.partition("-")[0]}})
    obj.spec.nodeName = on
    obj.status.phase = "Running"
    obj.spec.containers.add(name="main").resources.requests["cpu"].string = cpu
    obj.status.conditions.add(type="Ready", status="False" if waits_for or not on else "True")
    if not on:
        obj.status.conditions.add(type="PodScheduled", status="False", message=message)
    if waits_for:
        state = obj.status.containerStatuses.add(name="main").state
        state.waiting.reason = waits_for
        state.waiting.message = message
    return obj


def test_the_first_attempt_of_a_completed_job_is_not_failing() -> None:
    attempt = pod("job-1", on="a")
    attempt.metadata.namespace = "a"
    attempt.status.phase = "Failed"
    attempt.metadata.ownerReferences.add(kind="Job", name="job", uid="job", controller=True)
    for outcome, words in ("Complete", "1 stopped."), ("Failed", "1 failing."):
        job = Job(
            metadata={"namespace": "a", "name": "job", "uid": "job"},
            status={"conditions": [{"type": outcome, "status": "True"}]},
        )
        assert draw(Objects([node("a")], [attempt], owners={Job: [job]}))[0].endswith(words)


def test_the_overview_shows_pod_placement_and_problems() -> None:
    pods = [
        pod("web-1", on="a", cpu="1"),
        pod("web-2", on="a"),
        pod("db", on="b"),
        pod("job", on="a", waits_for="ImagePullBackOff", message="no \x1b[2Jimage"),
        pod("big", message="0/2 nodes are available: 2 Insufficient cpu."),
    ]
    web = core.Service(metadata={"name": "web", "namespace": "default"}, spec={"selector": {"run": "web"}})
    web.spec.clusterIP = "10.96.0.7"
    web.spec.ports.add(port=80)
    endpoint_slice = EndpointSlice(metadata={"namespace": "default", "labels": {"kubernetes.io/service-name": "web"}})
    endpoint_slice.endpoints.add(addresses=["10.244.0.2"], conditions={"ready": True})
    endpoint_slice.endpoints.add(addresses=["10.244.0.3"], conditions={"ready": False})
    lines = draw(Objects([node("a"), node("b", ready=False)], pods, [web], [endpoint_slice]))
    assert [line.rstrip() for line in lines] == [
        "2 of 5 pods are ready, on 1 node. 1 failing. 1 unreachable. 1 waiting for a node. Nodes not ready: 1.",
        "",
        "x db: NodeNotReady: node b is not ready",
        "! job: ImagePullBackOff: no ^[[2Jimage",
        "? big: Pending: 0/2 nodes are available: 2 Insufficient cpu.",
        "",
        "a  ▕██████      ▏  job !   web ■■",
        "b  ▕            ▏  not ready  db x",
        "",
        "■ ready   ? pending   x unreachable   ! failing",
        "",
        "web  10.96.0.7:80              1 pod ready",
    ]


def test_a_service_is_shown_with_an_address_that_exists() -> None:
    def service(name: str, **spec: object) -> core.Service:
        return core.Service(metadata={"name": name}, spec={"selector": {"run": "web"}, "ports": [{"port": 80}], **spec})

    balanced = service("web", clusterIP="10.96.0.7")
    balanced.status.loadBalancer.ingress.add(ip="10.98.0.1")
    services = [service("db", clusterIP="None"), service("mail", type="ExternalName", externalName="m.test"), balanced]
    lines = draw(Objects(services=services, published={"10.98.0.1:80": "127.98.0.1:20080"}))
    assert [line.split()[1] for line in lines[-3:]] == ["headless", "m.test", "127.98.0.1:20080"]


def test_a_thousand_pods_fit_the_width_of_the_terminal() -> None:
    pods = [pod(f"app{index % 7}-{index}", on="a") for index in range(1000)]
    lines = draw(Objects([node("a")], pods), width=80, colors=True)
    plain = [re.sub(r"\x1b\[\d+m", "", line) for line in lines]
    assert max(map(len, plain)) <= 80
    assert sum(line.count("■") for line in plain) == 1000 + 1  # and the legend


def test_a_browser_opens_only_on_a_users_desktop() -> None:
    assert has_desktop({"DISPLAY": ":0"}, 1000)
    assert not has_desktop({"DISPLAY": ":0"}, 0)
    assert not has_desktop({"SSH_CONNECTION": "x"}, 1000)


@pytest.mark.parametrize(
    ("user", "is_local", "expected"), [("", True, True), ("viewer", True, False), ("", False, False)]
)
def test_a_link_gives_access_to_the_engine_only_to_this_user_on_this_host(tmp_path, capsys, user, is_local, expected):
    layout = SimpleNamespace(engine_socket=tmp_path / "docker.sock")
    key_file(layout.engine_socket).write_bytes(b"key")
    context = SimpleNamespace(target=lambda: SimpleNamespace(act_as=ActAs(user)))
    response = OpenPageResponse(address="http://127.0.0.1:1/ui/", secret="s", boot_id=boot_id() if is_local else "far")
    _show_link(context, response, None, layout, {})
    assert ("engine=" in capsys.readouterr().out) is expected


@pytest.mark.parametrize("is_wsl", [False, True])
def test_the_printed_link_never_reaches_a_command_line(tmp_path, monkeypatch, capsys, is_wsl):
    for name in ("browser", "powershell.exe"):
        (tmp_path / name).write_text(f'#!/bin/sh\necho "$@" > {tmp_path}/arguments\n')
        (tmp_path / name).chmod(0o755)
    with (tmp_path / "powershell.exe").open("a") as script:
        script.write(f'read -r link; echo "$link" > {tmp_path}/input\n')
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(webbrowser, "open", webbrowser.GenericBrowser("browser").open)
    if is_wsl:
        monkeypatch.setenv("WSL_DISTRO_NAME", "Debian")
    context = SimpleNamespace(target=lambda: SimpleNamespace(act_as=ActAs("")))
    pages = [
        OpenPageResponse(address="http://127.0.0.1:1/ui/", secret=name, boot_id=boot_id()) for name in ("any", "own")
    ]
    _show_link(context, *pages, None, {})
    assert capsys.readouterr().out.startswith("http://127.0.0.1:1/ui/#any\nOpened")
    arguments = (tmp_path / "arguments").read_text()
    assert "#any" not in arguments and ("#own" in arguments) is not is_wsl
    assert not is_wsl or (tmp_path / "input").read_text() == "http://127.0.0.1:1/ui/#any\n"


LIVE = """
import asyncio
from unittest.mock import AsyncMock
from knarr.ctl.ui import live
live.Informer = lambda *_: AsyncMock(list=list, add_handler=id)
asyncio.run(live.show(AsyncMock(), "", dict))
"""


def test_q_ends_the_text_view_and_restores_the_terminal() -> None:
    screen, device = pty.openpty()
    before = termios.tcgetattr(screen)
    command = ["setsid", "--ctty", sys.executable, "-c", LIVE]
    terminal = dict.fromkeys(("stdin", "stdout", "stderr"), device)
    with subprocess.Popen(command, env=os.environ | {"TERM": "xterm"}, **terminal) as ui, os.fdopen(screen, "rb"):
        os.close(device)
        shown = b""
        while b" to quit." not in shown:
            shown += os.read(screen, 4096)
        assert b"Press q to quit." in shown
        os.write(screen, b"q")
        assert ui.wait(60) == 0
        assert termios.tcgetattr(screen) == before
