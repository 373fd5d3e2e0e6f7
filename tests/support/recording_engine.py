"""The real Docker engine and its API, on a runtime that only records its calls."""

import json
from contextlib import aclosing, asynccontextmanager
from unittest.mock import AsyncMock

from aiohttp.test_utils import TestClient, TestServer

from knarr.cri_runtime.engine.api import app
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.model import settings
from knarr.cri_runtime.engine.model.docker_types import Config
from knarr.cri_runtime.engine.model.record import Attempt, Container, Mount, State
from knarr.cri_runtime.engine.networks.networks import Networks
from knarr.cri_runtime.engine.runtime import Process
from knarr.cri_runtime.engine.volumes import ANONYMOUS
from knarr.formats.go_json import conform, decode
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import images_pb2 as pb

S = 10**9
IMAGE_ID = "sha256:" + "1" * 64


def host_of(**fields):
    return settings.with_defaults(conform(fields, settings.HOST_CONFIG))


def container_of(name, status="exited", directory=None, labels=None, created_s=1, image=IMAGE_ID, **host):
    config = decode({"Cmd": "sh", "Labels": labels}, Config)
    state = State(status, started_at=S)
    attempts = [Attempt(0, f"sandbox-{name}", f"cri-{name}")]
    return Container(
        f"id-{name}", name, created_s * S, image, config, host_of(**host), {}, [], directory, state, attempts
    )


class Node:
    """An engine with a state directory, and a client of its API."""

    def __init__(self, engine, http):
        self.engine = engine
        self.http = http

    def add(self, name, status="exited", anonymous=(), named=(), **options):
        container = container_of(name, status, self.engine.state_dir / "containers" / f"id-{name}", **options)
        container.directory.mkdir(parents=True)
        for volume in (*anonymous, *named):
            self.engine.volumes.create(volume, {ANONYMOUS: ""} if volume in anonymous else {}, {})
            container.mounts.append(Mount("volume", f"/{volume}", name=volume, is_kept=volume in named))
        self.engine.containers._table[container.id] = container
        return container

    async def send(self, line, **filters):
        async with self.http.request(
            *line.split(), params={"filters": json.dumps(filters)} if filters else {}
        ) as response:
            return response.status

    @property
    def containers(self):
        return sorted(container.name for container in self.engine.containers.all())

    @property
    def volumes(self):
        return [volume.name for volume in self.engine.volumes.all()]


@asynccontextmanager
async def serve_node(tmp_path):
    config = {"root": tmp_path, "state": tmp_path, "cluster_cidr": "10.244.0.0/16", "pod_cidr": "10.244.0.0/24"}
    config |= {"cni_conf_dir": "", "bridge": "unused"}
    runtime = AsyncMock(endpoint=f"unix://{tmp_path}/cri.sock", config=config, started_at=1)
    runtime.status.return_value = cri.ContainerStatus(state=cri.CONTAINER_EXITED), Process()
    runtime.cri.ContainerStats.return_value = cri.ContainerStatsResponse()
    runtime.images.Inspect.return_value = pb.InspectResponse()
    engine = Engine(runtime, tmp_path, (), tmp_path / "docker.sock", Networks)
    async with aclosing(engine), TestClient(TestServer(app.application(engine))) as http:
        yield Node(engine, http)
