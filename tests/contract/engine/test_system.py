"""The engine's version, info and disk usage endpoints, and unsupported requests."""

import os
from typing import Any

import pytest
from docker import DockerClient
from docker.errors import APIError
from support.waiting import until


def test_version_and_info_describe_the_host(client: DockerClient) -> None:
    client.containers.create("busybox", "true")
    for _ in range(2):
        last = client.containers.run("busybox", ["sleep", "600"], detach=True)
    last.pause()
    version = client.version()
    info = client.info()
    assert version["ApiVersion"] == client.api.api_version and version["Version"] == info["ServerVersion"]
    assert [info[f"Containers{state}"] for state in ("", "Running", "Paused", "Stopped")] == [3, 1, 1, 1]
    assert (info["Images"], info["KernelVersion"]) == (len(client.images.list()), os.uname().release)
    assert info["Swarm"]["LocalNodeState"] == "inactive"


def test_disk_usage_counts_a_shared_layer_once(node: Any, client: DockerClient) -> None:
    client = node.client("1.52")  # this version has the former lists beside the summaries
    before = client.df()["LayersSize"]
    script = "head -c 65536 /dev/urandom | tee /own >/v/file"
    container = client.containers.run("busybox", ["sh", "-c", script], volumes=["data:/v"], detach=True)
    container.wait()
    image = container.commit()
    usage = client.df()
    client.images.remove(image.id)
    rows = {row["Id"]: row for row in usage["Images"]}
    base = rows[container.attrs["Image"]]
    own = rows[image.id]
    assert usage["LayersSize"] - before == own["Size"] - own["SharedSize"] >= 65536
    assert (base["Containers"], own["Containers"], own["SharedSize"]) == (1, 0, base["SharedSize"])
    assert 0 < base["Size"] - base["SharedSize"] < 4096  # only its manifest and config are not shared
    assert [volume["UsageData"] for volume in usage["Volumes"]] == [{"RefCount": 1, "Size": 65536}]
    assert usage["VolumeUsage"] == {"ActiveCount": 1, "TotalCount": 1, "Reclaimable": 0, "TotalSize": 65536}
    assert usage["ImageUsage"] == {
        "ActiveCount": 1,
        "TotalCount": len(rows),
        "Reclaimable": own["Size"] - own["SharedSize"],
        "TotalSize": usage["LayersSize"],
    }
    assert (usage["ContainerUsage"]["ActiveCount"], usage["ContainerUsage"]["TotalCount"]) == (0, 1)
    until(lambda: client.df()["Containers"][0]["SizeRw"] >= 65536)


def test_swarm_and_plugins_are_rejected_with_dockers_messages(client: DockerClient) -> None:
    api = client.api
    for call in (api.inspect_swarm, api.nodes, api.services, api.tasks, api.secrets, api.configs):
        with pytest.raises(APIError, match=r"503.*This node is not a swarm manager\."):
            call()
    for refused, message in [
        (api.leave_swarm, "503.*This node is not part of a swarm"),
        (api.init_swarm, "501.*swarm mode is not supported"),
        (lambda: api.inspect_plugin("team/x"), '404.*plugin "team/x" not found'),
        (lambda: api.plugin_privileges("x"), "501.*plugins are not supported"),
        (lambda: api.search("x"), "501.*search is not part of"),
    ]:
        with pytest.raises(APIError, match=message):
            refused()
    assert api.plugins() == []


def test_unsupported_input_is_named_in_the_body_or_in_a_header(client: DockerClient) -> None:
    api = client.api
    url = client.api.base_url
    body = {"Image": "busybox", "Cmd": ["true"], "NetworkingConfig": {"EndpointsConfig": {"bridge": {"Zone": "a"}}}}
    created = api.post(f"{url}/v1.44/containers/create?name=web&Image=busybox&size=1", json=body).json()
    named = [warning.split()[0] for warning in created["Warnings"] if "discarded" in warning]
    assert named == ["size", "NetworkingConfig.EndpointsConfig.Zone"]
    updated = api.post(f"{url}/containers/web/update", json={"Ulimits": [{"Name": "nofile"}]}).json()
    assert updated["Warnings"][0].startswith("Ulimits is not supported")
    assert "The option a is not" in api.create_network("front", options={"a": "b"}, check_duplicate=True)["Warning"]
    assert api.post(f"{url}/volumes/create", json={"Size": 1}).headers["Warning"].startswith('299 - "Size is not')
    assert "Warning" not in api.get(f"{url}/containers/json?all=1&trunc_cmd=0").headers


def test_a_request_is_refused_rather_than_carried_out_differently(client: DockerClient) -> None:
    api = client.api
    url = client.api.base_url
    container = client.containers.create("busybox", "true", name="web")
    assert api.delete(f"{url}/containers/web?link=1").status_code == 409
    assert api.post(f"{url}/containers/prune?label=a").status_code == 400
    assert api.post(f"{url}/containers/web/start?checkpoint=a").status_code == 501
    assert api.post(f"{url}/containers/web/start", json={"ReadonlyRootfs": True}).status_code == 400
    assert api.post(f"{url}/volumes/create", json={"ClusterVolumeSpec": {"Group": "a"}}).status_code == 501
    assert api.post(f"{url}/build?securityopt=no-new-privileges").status_code == 400
    container.reload()
    assert container.status == "created"
