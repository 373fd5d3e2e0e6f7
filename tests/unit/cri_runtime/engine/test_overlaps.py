"""Engine operations that overlap. Each test holds one operation at a chosen step, and runs another in the meantime."""

import asyncio
import json
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from support.gates import Gate
from support.recording_engine import IMAGE_ID, S, host_of, serve_node
from support.waiting import run_ready_tasks, until_async

from knarr.cri_runtime.engine.containers import attempts, lifecycle
from knarr.cri_runtime.engine.errors import Conflict, EngineError, Forbidden
from knarr.cri_runtime.engine.filters import Filters
from knarr.cri_runtime.engine.model.docker_types import Config, Endpoint
from knarr.cri_runtime.engine.model.record import Port
from knarr.cri_runtime.engine.model.request_types import ContainerUpdate, NetworkCreate
from knarr.cri_runtime.engine.networks import ports
from knarr.cri_runtime.engine.networks.definition import from_request
from knarr.cri_runtime.engine.networks.member import Member
from knarr.cri_runtime.engine.runtime import Process
from knarr.cri_runtime.engine.volumes import Volume
from knarr.formats.go_json import decode
from knarr.linux import host_access
from knarr.protos.cri import runtime_pb2 as cri

RUNNING = cri.ContainerStatus(state=cri.CONTAINER_RUNNING, started_at=2 * S), Process()


@pytest.fixture
async def node(tmp_path):
    async with serve_node(tmp_path) as node:
        yield node


@pytest.fixture
def containers(node):
    containers = node.engine.containers
    containers._attempts.prepare = AsyncMock()
    containers._attempts.start = AsyncMock()
    containers._image = AsyncMock(return_value=(IMAGE_ID, {}))
    return containers


def create(containers, name, **host):
    return containers.create(name, decode({"Image": "box", "Cmd": "sh"}, Config), host_of(**host), {})


async def send_until_blocked(node, container, line):
    """Send a request, and return its task once it has finished or is waiting for the container's lock."""
    waiting = len(container.lock._waiters or ())
    request = asyncio.create_task(node.send(line))
    await until_async(lambda: request.done() or len(container.lock._waiters or ()) > waiting)
    return request


@pytest.mark.parametrize(("line", "status"), [("DELETE /containers/web", 409), ("POST /containers/prune", 200)])
async def test_a_starting_container_is_not_removed_without_force(node, containers, line, status):
    container = node.add("web", "created")
    node.engine.runtime.status.return_value = RUNNING
    containers._attempts.start = gate = Gate()
    async with gate.holding(containers.start(container)):
        removal = await send_until_blocked(node, container, line)
    assert (await removal, node.containers) == (status, ["web"])
    assert container.is_running and not node.engine.cri.StopContainer.called


async def test_a_container_is_not_removed_between_the_stop_and_the_start_of_a_restart(node, containers):
    container = node.add("web", "running")
    containers._attempts.release = gate = Gate()
    async with gate.holding(containers.restart(container, timeout_s=0)):
        removal = await send_until_blocked(node, container, "DELETE /containers/web")
    assert (await removal, node.containers, container.is_running) == (409, ["web"], True)


@pytest.mark.parametrize(("verb", "ending"), [("start", "forwarded"), ("restart", "forwarded"), ("start", "exited")])
async def test_a_rootless_start_returns_once_its_ports_are_open_on_the_host(
    node, containers, monkeypatch, verb, ending
):
    monkeypatch.setattr(host_access, "is_forwarded", is_forwarded := Mock(return_value=True))
    monkeypatch.setattr(ports, "FORWARDER_S", 600)
    report = node.engine.state_dir / "logs/outside.json"
    report.parent.mkdir()
    report.write_text(json.dumps({"ports": [{"cluster": "0.0.0.0:8080"}]}))
    container = node.add("web")
    container.state.ports = [Port(80, 8080), Port(53, 8080, protocol="udp"), Port(9, 9000, protocol="sctp")]
    start = asyncio.create_task(node.send(f"POST /containers/web/{verb}"))
    await until_async(lambda: start.done() or is_forwarded.called)
    await asyncio.wait([start], timeout=0.1)
    assert not start.done()
    if ending == "exited":
        await containers.observe(container)
    else:
        report.write_text(json.dumps({"ports": [{"cluster": "0.0.0.0:8080"}, {"cluster": "0.0.0.0:8080/udp"}]}))
    await until_async(start.done)
    assert await start == 204


async def test_a_kill_waits_for_a_start(node, containers):
    container = node.add("web", "created")
    containers._attempts.start = gate = Gate()
    async with gate.holding(containers.start(container)):
        kill = await send_until_blocked(node, container, "POST /containers/web/kill")
    assert (await kill, container.is_running, node.engine.cri.StopContainer.called) == (204, False, True)


async def test_a_container_cannot_be_frozen_while_it_is_being_killed(node, containers, monkeypatch):
    monkeypatch.setattr(lifecycle, "detect", detect := Mock())
    container = node.add("web", "running")
    node.engine.cri.StopContainer = gate = Gate()
    async with gate.holding(containers.kill(container)):
        pause = await send_until_blocked(node, container, "POST /containers/web/pause")
    assert await pause == 409
    assert not detect().freeze.called


async def test_a_stop_leaves_the_next_run_alone(node, containers):
    container = node.add("web", "running")
    containers._signal = AsyncMock()
    stop = asyncio.create_task(containers.stop(container, timeout_s=-1))
    await until_async(lambda: containers._signal.called)
    containers._attempts.release = gate = Gate()
    async with gate.holding(containers.observe(container)):
        node.engine.runtime.status.return_value = RUNNING
        start = await send_until_blocked(node, container, "POST /containers/web/start")
    await stop
    assert (await start, container.is_running) == (204, True)
    assert not node.engine.cri.StopContainer.called


async def test_a_run_is_not_replaced_while_it_is_being_signaled(node, containers):
    container = node.add("web", "running")
    containers._signal = gate = Gate()
    async with gate.holding(containers.stop(container, timeout_s=0)):
        exiting = asyncio.create_task(containers.observe(container))
        await run_ready_tasks()
        assert container.is_running
    await exiting
    assert not container.is_running


async def test_the_engine_stays_to_finish_a_stop_whose_client_has_left(node, containers):
    container = node.add("web", "running")
    containers._signal = AsyncMock()
    stop = asyncio.create_task(containers.stop(container, timeout_s=-1))
    await until_async(lambda: containers._signal.called)
    stop.cancel()
    await run_ready_tasks()
    during = stop.cancelled(), node.engine.is_needed
    await containers.observe(container)
    await until_async(lambda: not node.engine.is_needed)
    assert during == (True, True)


@pytest.mark.parametrize("how", ["stop", "kill", "update"])
async def test_a_wait_ends_when_a_pending_restart_is_called_off(node, containers, how):
    container = node.add("web", "restarting", RestartPolicy={"Name": "always"})
    stopped = containers.wait(container, "not-running")
    arguments = [decode({"RestartPolicy": {"Name": "no"}}, ContainerUpdate)] if how == "update" else []
    await getattr(containers, how)(container, *arguments)
    assert stopped.done()


async def test_a_wait_ends_when_the_creation_fails(node, containers):
    node.engine.cri.ListPodSandbox.return_value = cri.ListPodSandboxResponse()
    containers._attempts.create_first = gate = Gate(EngineError("no space"))
    with pytest.raises(EngineError, match="no space"):
        async with gate.holding(create(containers, "web")):
            container = containers.find("web")
            removed = containers.wait(container, "removed")
    assert removed.done() and containers.wait(container, "removed").done()


async def test_a_rename_waits_for_a_removal(node, containers):
    container = node.add("web")
    containers._attempts.remove_all = gate = Gate()
    async with gate.holding(containers.remove(container)):
        rename = await send_until_blocked(node, container, "POST /containers/web/rename?name=api")
    assert await rename == 404


async def test_an_exit_during_recovery_is_handled_after_the_networks_are_restored(node, containers):
    container = node.add("web", "running", AutoRemove=True)

    async def events(request):
        yield cri.ContainerEventResponse(container_id="cri-web", container_event_type=cri.CONTAINER_STOPPED_EVENT)

    node.engine.cri.GetContainerEvents = events
    containers.load = AsyncMock()
    node.engine.networks.recover = gate = Gate()
    async with gate.holding(node.engine.recover()):
        watching = asyncio.create_task(containers.watch())
        await run_ready_tasks()
        assert container.is_running
    await watching
    assert node.containers == []


async def test_containers_that_share_a_new_volume_fill_it_once_and_all_wait_for_that(node, containers, monkeypatch):
    fill = Mock(side_effect=lambda layout, volumes: Path(volumes[0][1], "file").touch())
    monkeypatch.setattr(attempts, "fill_volumes", fill)
    first, second = (node.add(name, named=["assets"]) for name in ("web", "api"))
    node.engine.runtime.layout = gate = Gate()
    async with gate.holding(containers._attempts._fill_volumes(first)):
        other = asyncio.create_task(containers._attempts._fill_volumes(second))
        await run_ready_tasks()
        assert not other.done()
    await other
    assert fill.call_count == 1


async def test_a_volume_is_in_use_as_soon_as_a_creation_is_accepted(node, containers):
    node.engine.volumes.create("data", {}, {})
    containers._attempts.create_first = AsyncMock()
    creation = asyncio.create_task(create(containers, "web", Binds=["data:/data"]))
    await asyncio.sleep(0)
    assert containers.find("web")
    with pytest.raises(Conflict):
        await node.engine.volumes.remove("data")
    await creation


async def test_a_prune_keeps_a_volume_that_was_replaced_by_one_that_it_does_not_select(node, monkeypatch):
    volumes = node.engine.volumes
    volumes.create("data", {}, {})
    monkeypatch.setattr(Volume, "size_bytes", gate := Gate(0))
    async with gate.holding(volumes.prune(Filters({"label!": ["keep"]}), with_named=True)):
        await volumes.remove("data")
        volumes.create("data", {"keep": ""}, {})
    assert node.volumes == ["data"]


async def test_a_prune_goes_on_if_a_container_has_just_joined_a_network(node):
    networks = node.engine.networks
    for name in "ab":
        networks.catalog._by_name[name] = from_request(decode({"Name": name}, NetworkCreate), f"id-{name}", S)
    networks.remove = AsyncMock(side_effect=[Forbidden("has active endpoints"), None])
    async with node.http.post("/networks/prune") as response:
        assert await response.json() == {"NetworksDeleted": ["b"]}


async def test_the_name_of_a_network_is_not_free_while_its_record_exists(node):
    catalog = node.engine.networks.catalog
    catalog.bridges.remove = AsyncMock()
    network = catalog._by_name["a"] = from_request(decode({"Name": "a"}, NetworkCreate), "id-a", S)
    record = catalog._path(network)
    record.parent.mkdir()
    record.touch()
    async with catalog._lock:
        removal = asyncio.create_task(catalog.remove(network))
        await run_ready_tasks()
        during = catalog.get("a"), record.exists()
    await removal
    assert during == (None, False)


@pytest.fixture
def member(node):
    """A running container in the network "a"."""
    networks = node.engine.networks
    networks.catalog.bridges.remove = AsyncMock()
    network = networks.catalog._by_name["a"] = from_request(decode({"Name": "a"}, NetworkCreate), "id-a", S)
    networks.catalog._path(network).parent.mkdir()
    networks.catalog._path(network).touch()
    container = node.add("web", "running")
    container.endpoints = {"a": decode({}, Endpoint)}
    member = networks._members[container.id] = Member(container, None, [], networks.catalog, node.engine.runtime)
    member.networks = [network]
    return member


async def test_a_network_is_in_use_until_the_disconnection_is_saved(node, member):
    node.engine.networks._converge = gate = Gate()
    async with gate.holding(node.engine.networks.disconnect(member.container, "a")):
        await member.leave(member.networks[0])
        assert await node.send("DELETE /networks/a") == 403
    assert await node.send("DELETE /networks/a") == 204


async def test_the_rollback_of_a_disconnection_is_repeated_until_it_succeeds(node, member):
    node.engine.networks._converge = converge = AsyncMock(side_effect=[OSError(), OSError(), None])
    with pytest.raises(OSError):
        await node.engine.networks.disconnect(member.container, "a")
    await until_async(lambda: converge.call_count == 3)
    converge.assert_awaited_with(member, member.networks)
