"""What versions 1.52 to 1.56 of Docker's API change, and that older clients do not notice."""

import json
import time
from typing import Any

import pytest
from docker import DockerClient
from docker.types import IPAMConfig, IPAMPool


def ask(client: DockerClient, method: str, path: str, **options: Any) -> Any:
    return client.api.request(method, client.api.base_url + path, **options)


@pytest.mark.parametrize("version", ["1.51", "1.52", "1.53", "1.56"])
def test_each_version_has_its_own_fields(client: DockerClient, version: str) -> None:
    def get(path: str) -> Any:
        return json.loads(ask(client, "GET", f"/v{version}{path}").text.splitlines()[0])

    is_old = version == "1.51"
    name = client.containers.run("busybox", ["sleep", "600"], detach=True).id
    container = get(f"/containers/{name}/json")
    assert container["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]
    assert {"IPAddress" in container["NetworkSettings"], "OnBuild" in container["Config"]} == {is_old}
    image = get("/images/busybox/json")
    assert {"Parent" in image, "Author" in image, "OnBuild" in image["Config"]} == {is_old}
    assert get("/containers/json")[0].get("Health") == (None if is_old else {"Status": "none", "FailingStreak": 0})
    assert get(f"/containers/{name}/stats?stream=0&one-shot=1").get("os_type") == (None if is_old else "linux")
    event = get(f'/events?since=1&until={time.time():.6f}&filters={{"container":["{name}"]}}')
    assert event["Actor"]["ID"] == name and {key in event for key in ("status", "id", "from")} == {is_old}
    usage = get("/system/df?type=container")
    assert ("Containers" in usage, "ContainerUsage" in usage) == (version <= "1.52", not is_old)
    assert "ImageUsage" not in usage
    if not is_old:
        [(kind, verbose)] = get("/system/df?type=container&verbose=1").items()
        assert (kind, verbose["ActiveCount"], verbose["Items"][0]["Id"]) == ("ContainerUsage", 1, name)


@pytest.mark.parametrize(
    ("version", "accept", "content_type", "start"),
    [
        ("1.51", "*/*", "application/json", b"{"),
        ("1.52", "*/*", "application/jsonl", b"{"),
        ("1.52", "application/json", "application/jsonl", b"{"),
        ("1.51", "application/jsonl;q=1.0, application/json-seq;q=0.5", "application/jsonl", b"{"),
        ("1.52", "application/json-seq, application/x-ndjson", "application/x-ndjson", b"{"),
        ("1.56", "application/x-ndjson;q=0.1, application/json-seq", "application/json-seq", b"\x1e{"),
    ],
)
def test_events_have_the_requested_format(
    client: DockerClient, version: str, accept: str, content_type: str, start: bytes
) -> None:
    client.volumes.create("data")
    response = ask(client, "GET", f"/v{version}/events?since=1&until={time.time():.6f}", headers={"Accept": accept})
    assert response.headers["Content-Type"] == content_type and response.content.startswith(start)


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        pytest.param("1.51", "02:00:00:00:00:07", marks=pytest.mark.fails_with_ptrace("a MAC address is refused")),
        ("1.52", ""),
    ],
)
def test_only_older_versions_read_the_mac_address_of_a_container(
    client: DockerClient, version: str, expected: str
) -> None:
    body = {"Image": "busybox", "Cmd": ["true"], "MacAddress": "02:00:00:00:00:07"}
    created = ask(client, "POST", f"/v{version}/containers/create", json=body).json()
    assert (
        client.api.inspect_container(created["Id"])["NetworkSettings"]["Networks"]["bridge"]["MacAddress"] == expected
    )


def test_a_network_counts_its_addresses(client: DockerClient) -> None:
    pool = IPAMPool("10.9.0.0/24", iprange="10.9.0.8/29", gateway="10.9.0.1", aux_addresses={"printer": "10.9.0.9"})
    network = client.networks.create("counted", ipam=IPAMConfig(pool_configs=[pool]))
    client.containers.run("busybox", ["sleep", "600"], network="counted", detach=True)
    network.reload()
    assert network.attrs["Status"] == {"IPAM": {"Subnets": {"10.9.0.0/24": {"IPsInUse": 5, "DynamicIPsAvailable": 6}}}}


def test_new_input_is_implemented_or_refused(client: DockerClient) -> None:
    def create(**host: object) -> Any:
        return ask(client, "POST", "/containers/create", json={"Image": "busybox", "Cmd": ["true"], "HostConfig": host})

    assert [create(Umask=umask).status_code for umask in (0, 0o077, 0o022)] == [501, 501, 201]
    assert "80/tcp on a random port" in create(PortBindings={"80/tcp": []}).json()["Warnings"][0]
    annotated = create(Annotations={"team": "a"}).json()["Id"]
    for value, expected in (("team", [annotated]), ("team=a", [annotated]), ("team=b", [])):
        assert [row["Id"] for row in client.api.containers(all=True, filters={"annotation": value})] == expected
    update = ask(client, "POST", f"/containers/{annotated}/update", json={"BlkioDeviceReadBps": [{"Rate": 1}]})
    assert "BlkioDeviceReadBps" in update.json()["Warnings"][0]
    assert ask(client, "GET", "/images/busybox/attestations").status_code == 501
    assert len(ask(client, "POST", "/containers/prune?stream=1").json()["ContainersDeleted"]) == 3
