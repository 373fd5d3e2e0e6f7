"""The README's app runs in a real cluster of the user who runs the tests, with or without root."""

from contextlib import closing
from urllib.request import urlopen

import docker
import pytest
from support.abilities import require_containers
from support.waiting import until

from knarr import TemporaryCluster

pytestmark = [pytest.mark.quick, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def cluster():
    require_containers()
    with TemporaryCluster() as cluster:
        with cluster.namespace() as knarr:
            knarr.ctl("image", "from-host", "python3", "--tag", "python:host")
        yield cluster


def test_the_example_is_built_deployed_and_reached(cluster):
    with cluster.namespace() as knarr:
        knarr.build("kubia:v1", knarr.ctl("example").strip())
        knarr.ctl("create", "deployment", "web", "--image=kubia:v1", "--port=8080")
        knarr.ctl("expose", "deployment", "web")
        with urlopen(knarr.url("service/web"), timeout=60) as response:
            text = response.read().decode()
        (pod,) = knarr.get("pods")
        assert text.strip() == f"You've hit {pod['metadata']['name']}"

        fetch = "import urllib.request as r; print(r.urlopen('http://web:8080', timeout=30).read().decode(), end='')"
        words = ("exec", "deployment/web", "--", "python3", "-c", fetch)
        assert until(lambda: knarr.run(*words).stdout, "the proxy to serve the Service by its name") == text


def test_dockers_client_runs_containers_that_share_a_volume(cluster):
    with closing(docker.DockerClient(cluster.env["DOCKER_HOST"])) as client:
        write, read = "open('/data/file', 'w').write('7')", "raise SystemExit(int(open('/data/file').read()))"
        for code, status in ((write, 0), (read, 7)):
            container = client.containers.run(
                "python:host", ["python3", "-c", code], volumes=["data:/data"], detach=True
            )
            assert container.wait()["StatusCode"] == status
