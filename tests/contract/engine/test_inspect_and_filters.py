"""The values of ``inspect``, and the filters of each route. The expected results are those of dockerd 26.1."""

import json
import time
from datetime import datetime

import pytest

ACCEPTED = {
    "GET /containers/json": "exited=-1 isolation=default is-task=false expose=80-90/tcp status=dead health=none",
    "GET /images/json": "until=2020-01-01Z until=2020-01-01+02:00 until=2020-01-01T10 until=1.5h dangling=1",
    "GET /events?until=1": "unknown=a label!=a daemon=a",
    "POST /build/prune": "label=a label!=a unused-for=1h parent=a description=a inuse=true shared=true private=true",
}
REFUSED = {"POST /build/prune": "unknown=a mutable=true"}


@pytest.mark.parametrize(("table", "status"), [(ACCEPTED, 200), (REFUSED, 400)])
def test_routes_accept_the_filters_that_dockerd_accepts(client, table, status):
    for route, filters in table.items():
        method, path = route.split()
        for name, _, value in (text.partition("=") for text in filters.split()):
            query = {"filters": json.dumps({name: [value]})}
            assert client.api.request(method, client.api.base_url + path, query).status_code == status, (route, name)


def test_an_image_has_the_time_of_its_last_tag(client):
    before = time.time()
    client.api.tag("busybox", "tagged")
    after = time.time()
    client.api.remove_image("tagged")
    tagged = datetime.fromisoformat(client.api.inspect_image("busybox")["Metadata"]["LastTagTime"])
    assert before <= tagged.timestamp() <= after


def test_predefined_networks_have_a_creation_time(client):
    assert all(datetime.fromisoformat(network["Created"]).year > 2000 for network in client.api.networks())


@pytest.mark.parametrize(("limit", "shown"), [(0, None), (-1, None), (50, 50)])
def test_limits_that_are_not_set_are_null(client, limit, shown):
    created = client.api.create_container("busybox", "true", host_config={"PidsLimit": limit, "MemorySwappiness": -1})
    host = client.api.inspect_container(created)["HostConfig"]
    assert (host["PidsLimit"], host["MemorySwappiness"]) == (shown, None)


@pytest.mark.fails_with_ptrace("the tracer protects these paths, so they are not mounts")
def test_the_protected_paths_are_those_in_effect(client):
    container = client.containers.run("busybox", "cut -d' ' -f2 /proc/mounts", detach=True)
    container.wait()
    mounted = {path for path in container.logs().decode().split() if path.startswith("/proc/")}
    host = container.attrs["HostConfig"]
    assert {"/proc/sys"} <= mounted <= {*host["MaskedPaths"], *host["ReadonlyPaths"]}
