"""What the engine says of itself and of its disk, and what it refuses."""

import os
from typing import Any

import pytest
from docker import DockerClient
from docker.errors import APIError


def test_version_and_info_describe_the_machine(client: DockerClient) -> None:
    client.containers.create("busybox", "true")
    for _ in range(2):
        last = client.containers.run("busybox", ["sleep", "600"], detach=True)
    last.pause()
    version, info = client.version(), client.info()
    assert version["ApiVersion"] == client.api.api_version and version["Version"] == info["ServerVersion"]
    assert [info[f"Containers{state}"] for state in ("", "Running", "Paused", "Stopped")] == [3, 1, 1, 1]
    assert (info["Images"], info["KernelVersion"]) == (len(client.images.list()), os.uname().release)
    assert info["Swarm"]["LocalNodeState"] == "inactive"


def test_disk_usage_counts_a_shared_layer_once(client: DockerClient, eventually: Any) -> None:
    before = client.df()["LayersSize"]
    script = "head -c 65536 /dev/urandom | tee /own >/v/file"
    container = client.containers.run("busybox", ["sh", "-c", script], volumes=["data:/v"], detach=True)
    container.wait()
    image = container.commit()
    usage = client.df()
    client.images.remove(image.id)
    rows = {row["Id"]: row for row in usage["Images"]}
    base, own = rows[container.attrs["Image"]], rows[image.id]
    assert usage["LayersSize"] - before == own["Size"] - own["SharedSize"] >= 65536
    assert (base["Containers"], own["Containers"], own["SharedSize"]) == (1, 0, base["Size"])
    assert [volume["UsageData"] for volume in usage["Volumes"]] == [{"RefCount": 1, "Size": 65536}]
    eventually(lambda: client.df()["Containers"][0]["SizeRw"] >= 65536)


def test_swarm_and_plugins_are_refused_in_dockers_words(client: DockerClient) -> None:
    api = client.api
    for call in (api.inspect_swarm, api.nodes, api.services, api.tasks, api.secrets, api.configs):
        with pytest.raises(APIError, match=r"503.*This node is not a swarm manager\."):
            call()
    for refused, said in [
        (api.leave_swarm, "503.*This node is not part of a swarm"),
        (api.init_swarm, "501.*swarm mode is not supported"),
        (lambda: api.inspect_plugin("team/x"), '404.*plugin "team/x" not found'),
        (lambda: api.plugin_privileges("x"), "501.*plugins are not supported"),
        (lambda: api.search("x"), "501.*search is not part of"),
    ]:
        with pytest.raises(APIError, match=said):
            refused()
    assert api.plugins() == []
