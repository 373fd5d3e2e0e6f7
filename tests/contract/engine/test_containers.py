"""The container lifecycle, with Docker's Python client."""

import json
import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from docker.errors import APIError, ImageNotFound, NotFound
from docker.types import DeviceRequest, Mount
from support.waiting import until

SLEEP = ["sleep", "600"]


def assert_rejected(status, words, call, *arguments, **options):
    with pytest.raises(APIError) as caught:
        call(*arguments, **options)
    assert caught.value.status_code == status and words in caught.value.explanation, caught.value


def state(container):
    container.reload()
    return container.attrs["State"]


def actions(client, container):
    past = client.events(since=0, until=int(time.time()) + 1, filters={"container": container.id}, decode=True)
    return [event["Action"] for event in past if event["Type"] == "container"]


def test_a_container_keeps_its_files_across_restarts(client):
    container = client.containers.create("busybox", ["sh", "-c", "echo x >>/count; exit $(wc -l </count)"], name="c1")
    assert state(container)["Status"] == "created"
    for count in (1, 2, 3):
        container.start()
        assert container.wait()["StatusCode"] == count
    container.remove()
    assert actions(client, container) == ["create", *["start", "die"] * 3, "destroy"]


def test_errors_have_dockers_status_and_message(client):
    container = client.containers.run("busybox", SLEEP, name="taken", detach=True)
    with pytest.raises(ImageNotFound, match="No such image: none:latest"):
        client.containers.create("none")
    assert_rejected(404, "No such container: none", client.containers.get, "none")
    assert_rejected(409, '"/taken" is already in use', client.containers.create, "busybox", "sh", name="taken")
    assert_rejected(409, "container is running", container.remove)
    assert_rejected(400, "invalid signal: NONE", container.kill, "NONE")
    assert client.api.post(f"{client.api.base_url}/containers/taken/start").status_code == 304
    container.kill()
    assert state(container)["ExitCode"] == 137
    assert_rejected(409, "is not running", container.kill)
    assert client.api.post(f"{client.api.base_url}/containers/taken/stop").status_code == 304


def test_a_program_that_cannot_start_leaves_a_created_container(client):
    container = client.containers.create("busybox", "nosuch", restart_policy={"Name": "always"})
    assert_rejected(400, "executable file not found", container.start)
    assert (state(container)["Status"], state(container)["ExitCode"]) == ("created", 127)


def test_a_failed_create_leaks_nothing(client):
    assert_rejected(
        400, "nobody2", client.containers.create, "busybox", "sh", user="nobody2", volumes=["/data"], name="n1"
    )
    assert client.containers.list(all=True) == [] and client.volumes.list() == []


def test_stop_sends_the_stop_signal_and_then_kills(client):
    script = "trap 'exit 7' USR1; echo ready; while sleep 0.05; do :; done"
    polite = client.containers.run("busybox", ["sh", "-c", script], stop_signal="SIGUSR1", detach=True)
    deaf = client.containers.run("busybox", SLEEP, detach=True)
    until(polite.logs)
    polite.pause()
    assert state(polite)["Status"] == "paused"
    polite.stop(timeout=60)
    deaf.stop(timeout=0)
    assert (state(polite)["ExitCode"], state(deaf)["ExitCode"]) == (7, 137)


def test_a_restart_keeps_an_auto_remove_container(client):
    container = client.containers.run("busybox", SLEEP, auto_remove=True, volumes=["/data"], detach=True)
    first = state(container)["Pid"]
    container.restart(timeout=0)
    assert state(container)["Pid"] not in (0, first)
    container.kill()
    until(lambda: not client.api.containers(all=True) and not client.volumes.list())


def test_a_restart_policy_honors_its_retry_limit_and_a_manual_stop(client):
    failing = client.containers.run(
        "busybox", "false", restart_policy={"Name": "on-failure", "MaximumRetryCount": 2}, detach=True
    )
    looping = client.containers.run("busybox", "true", restart_policy={"Name": "always"}, detach=True)
    until(lambda: state(failing)["Status"] == "exited")
    assert failing.attrs["RestartCount"] == 2
    until(lambda: state(looping) and looping.attrs["RestartCount"])
    looping.stop(timeout=0)
    assert state(looping)["Status"] == "exited"


def test_an_update_changes_limits_now_and_at_the_next_start(client, node):
    container = client.containers.run("busybox", SLEEP, mem_limit="32m", name="before", detach=True)
    container.update(mem_limit="64m")
    container.rename("after")
    node.kill_engine()
    for _ in range(2):
        assert node.client().api.stats("after", stream=False, one_shot=True)["memory_stats"]["limit"] == 64 << 20
        node.client().api.restart("after", timeout=0)


def test_lists_are_filtered(client):
    web = client.containers.run("busybox", SLEEP, name="web", labels={"a": "1"}, ports={80: None}, detach=True)
    job = client.containers.run("busybox", "false", name="job", labels={"a": "2"}, volumes=["vol:/v"], detach=True)
    job.wait()

    def names(**filters):
        return [row["Names"][0] for row in client.api.containers(all=True, filters=filters)]

    assert [row["Id"] for row in client.api.containers()] == [web.id]
    assert names(label="a") == names(ancestor="busybox") == ["/job", "/web"]
    for filters in ({"label": "a=2"}, {"exited": 1}, {"status": "exited"}, {"since": "web"}, {"volume": "vol"}):
        assert names(**filters) == ["/job"], filters
    for filters in ({"name": "^/we"}, {"id": web.id[:8]}, {"expose": "70-90"}, {"before": "job"}):
        assert names(**filters) == ["/web"], filters
    assert client.containers.prune({"label": "a=1"})["ContainersDeleted"] is None
    assert client.containers.prune()["ContainersDeleted"] == [job.id]


@pytest.mark.fails_with_ptrace("the test compares the identifiers of namespaces")
def test_the_hostname_can_be_the_nodes_in_a_private_network(client):
    script = ["sh", "-c", "readlink /proc/self/ns/uts; readlink /proc/self/ns/net"]
    uts, net = client.containers.run("busybox", script, uts_mode="host", remove=True).decode().split()
    assert uts == os.readlink("/proc/self/ns/uts") and net != os.readlink("/proc/self/ns/net")  # noqa: PTH115
    assert client.containers.run("busybox", "hostname", uts_mode="host").decode().strip() == socket.gethostname()


def test_gpus_are_the_devices_of_a_cdi_spec(client, node):
    edits = {"env": ["GPU=yes"], "deviceNodes": [{"path": "/dev/gpu0", "hostPath": "/dev/null"}]}
    spec = {"cdiVersion": "0.6.0", "kind": "nvidia.com/gpu", "devices": [{"name": "all", "containerEdits": edits}]}
    (node.base / "cdi").mkdir(exist_ok=True)
    (node.base / "cdi/gpu.json").write_text(json.dumps(spec))
    every = [DeviceRequest(count=-1, capabilities=[["gpu"]])]
    script = ["sh", "-c", "echo $GPU; ls /dev/gpu0"]
    assert client.containers.run("busybox", script, device_requests=every) == b"yes\n/dev/gpu0\n"
    assert_rejected(
        400,
        "nvidia.com/gpu=7",
        client.containers.create,
        "busybox",
        "sh",
        device_requests=[DeviceRequest(device_ids=["7"])],
    )


def test_programs_can_detect_their_container_by_a_file_that_diff_omits(client):
    container = client.containers.run("busybox", "test -f /.dockerenv", read_only=True, detach=True)
    assert container.wait()["StatusCode"] == 0 and not container.diff()


def test_groups_are_found_by_name_in_the_image(client):
    assert b"65534" in client.containers.run("busybox", "id -G", group_add=["nogroup"]).split()
    assert_rejected(400, "Unable to find group none", client.containers.run, "busybox", "id", group_add=["none"])


def test_a_volume_subpath_is_mounted_but_an_escaping_symlink_is_not(client):
    client.containers.run(
        "busybox", ["sh", "-c", "mkdir /v/in; echo hi >/v/in/f; ln -s /etc /v/out"], volumes=["vol:/v"]
    )

    def part(subpath):
        return [{**Mount("/m", "vol"), "VolumeOptions": {"Subpath": subpath}}]

    assert client.containers.run("busybox", "cat /m/f", mounts=part("in")) == b"hi\n"
    assert_rejected(400, "escapes", client.containers.run, "busybox", "ls /m", mounts=part("out"))


@pytest.mark.usefixtures("remove_added_images")
def test_an_empty_volume_subpath_gets_the_files_and_the_owner_of_the_image(client):
    seeding = client.containers.run("busybox", "sh -c 'mkdir /data; touch /data/seed; chown 70 /data'", detach=True)
    seeding.wait()
    image = seeding.commit()
    client.containers.run("busybox", "sh -c 'cd /v; mkdir empty nocopy used; echo hi >used/own'", volumes=["vol:/v"])

    def run(subpath, target="/data", script="stat -c %u /data; ls -A /data", **options):
        mount = {**Mount(target, "vol"), "VolumeOptions": {"Subpath": subpath, **options}}
        return client.containers.run(image, ["sh", "-c", script], mounts=[mount]).split()

    assert run("empty") == [b"70", b"seed"]
    assert run("nocopy", NoCopy=True) == [b"0"]
    assert run("used") == [b"0", b"own"]
    assert run("used/own", "/data/seed", "cat /data/seed") == [b"hi"]


def test_a_mount_of_dockers_socket_is_the_engines_socket(client, node):
    mounts = {"volumes": ["/var/run/docker.sock:/a"], "mounts": [Mount("/b", "//run/docker.sock", "bind")]}
    output = client.containers.run("busybox", ["stat", "-c", "%F %i", "/a", "/b"], **mounts)
    assert output.decode().splitlines() == [f"socket {node.socket.stat().st_ino}"] * 2


def test_racing_clients_leave_at_most_one_container(client, node):
    def attempt(call):
        try:
            return call(node.client().api)
        except APIError as err:
            assert err.status_code in (404, 409), err

    with ThreadPoolExecutor(6) as pool:
        results = list(pool.map(attempt, [lambda api: api.create_container("busybox", SLEEP, name="raced")] * 6))
        assert len([result for result in results if result]) == 1
        calls = [lambda api: api.start("raced"), lambda api: api.restart("raced", 0), lambda api: api.stop("raced", 0)]
        list(pool.map(attempt, [*calls * 3, lambda api: api.remove_container("raced", force=True), *calls]))
    assert client.containers.list(all=True) == []


def test_a_container_whose_sandbox_another_client_removes_is_gone(client, node):
    container = client.containers.run("busybox", SLEEP, detach=True)
    node.ctl("cri", "rmp", "--force", container.attrs["Knarr"]["Sandbox"])
    until(lambda: not client.api.containers(all=True))
    with pytest.raises(NotFound):
        container.reload()
