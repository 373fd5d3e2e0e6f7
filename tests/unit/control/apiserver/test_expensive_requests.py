"""Expensive requests: each gets a response, and none blocks the event loop for more than 50 ms."""

import asyncio
import gc
import json
import random
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import aiohttp
import pytest
from yarl import URL

from knarr.control.api.codec import to_json
from knarr.control.apiserver.rest import connections
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition

pytestmark = pytest.mark.slow

BLOCKED_S_MAX = 0.05
REFERENCE_S = 0.007
"""The CPU time of the work in ``slowness`` on the kind of CPU for which ``BLOCKED_S_MAX`` holds."""
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
CORE = "/api/v1/namespaces/default"
THINGS = "/apis/g.example/v1/namespaces/default/things"
MAPS = f"{CORE}/configmaps"
PODS = f"{CORE}/pods"
YAML = "yaml"
JSON_PATCH = "json-patch+json"
STRATEGIC = "strategic-merge-patch+json"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def served(store: Any, make_server: Any, free_port: int) -> AsyncIterator[Any]:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    yield server
    await server.stop()


@pytest.fixture
async def http(served: Any) -> AsyncIterator[aiohttp.ClientSession]:
    async with aiohttp.ClientSession(f"http://{served.rest_listen}") as session:
        yield session


@pytest.fixture
def frozen() -> None:
    """Exclude existing objects from garbage collection, as the server process does at startup.

    They stay frozen: ``gc.unfreeze`` would also undo the freeze of tests/conftest.py, and stall later tests.
    """
    gc.collect()
    gc.freeze()


def named(name: str, **members: Any) -> dict[str, Any]:
    return {"metadata": {"name": name}, **members}


def definition(name: str, spec: dict[str, Any]) -> dict[str, Any]:
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    names = {"plural": f"{name}s", "kind": name.title()}
    spec = {"group": "g.example", "scope": "Namespaced", "names": names, "versions": [version]}
    return named(f"{name}s.g.example", spec=spec)


def of(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties}


def with_env(prefix: str) -> dict[str, Any]:
    return {"containers": [{"name": "c", "image": "i", "env": [{"name": f"{prefix}{n}"} for n in range(4000)]}]}


THING = of(
    free={"type": "object", "x-kubernetes-preserve-unknown-fields": True},
    backtracking={"type": "string", "pattern": "^(a+)+$"},
    wide={"type": "string", "pattern": "(a|b)*a(a|b){999}c"},
    email={"type": "string", "format": "email"},
    defaulted={"type": "array", "items": of(text={"type": "string", "default": "x" * 50_000})},
    chosen={"type": "array", "items": {"type": "integer", "enum": list(range(500))}},
)


@dataclass
class Case:
    """A request, with the expected status code and a substring of the expected response."""

    code: int
    text: str
    method: str
    path: str
    body: Any = None
    type: str = "json"
    accept: str = "*/*"


def thing(code: int, text: str, **spec: Any) -> Case:
    return Case(code, text, "POST", THINGS, named("t", spec=spec))


def cases() -> Iterator[Case]:
    copies = [{"op": "copy", "from": "/metadata", "path": f"/metadata/x{n}"} for n in range(30)]
    yield Case(422, "accumulated size increase of copy", "PATCH", f"{MAPS}/many", copies, JSON_PATCH)
    tests = [{"op": "test", "path": "/kind", "value": "ConfigMap"}] * 10_001
    yield Case(413, "maximum operations in a JSON patch is 10000", "PATCH", f"{MAPS}/many", tests, JSON_PATCH)
    yield Case(422, "pod updates may not change", "PATCH", f"{PODS}/env", {"spec": with_env("b")}, STRATEGIC)

    levels = "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 10}]\n" for n in range(9))
    yield Case(400, "excessive aliasing", "POST", THINGS, f"a0: &a0 [x]\n{levels}", YAML)
    yield Case(400, "excessive aliasing", "POST", THINGS, f"a: &a {'x' * 100_000}\nb: [{'*a, ' * 100}]", YAML)
    yield Case(400, "contains itself", "POST", THINGS, "a: &a [*a]", YAML)
    yield Case(400, "depth", "POST", THINGS, "a: " + "[" * 500_000, YAML)
    yield Case(400, "exceeded max depth", "POST", THINGS, '{"a":' * 100_000)
    yield Case(400, "exceeded max depth", "POST", THINGS, '{"spec":{"free":' + '{"a":' * 1200 + "1" + "}" * 1202)

    yield thing(422, "should match", backtracking="a" * 60 + "b")
    yield thing(422, "should match", wide="".join(random.Random(0).choices("ab", k=20_000)))
    yield thing(422, "must be of type email", email="<" * 200_000)
    yield thing(413, "the defaults of the schema add more than", defaulted=[{}] * 5000)
    yield thing(201, "Thing", chosen=[499] * 50)
    yield thing(201, "Thing", free={"a": [1] * 60_000})
    yield thing(413, "more than 800000 values", free={"a": [1] * 810_000})
    wide = of(**{f"p{n}": {"type": "string"} for n in range(4000)})
    yield Case(201, "p3999", "POST", DEFINITIONS, definition("wide", wide))

    yield Case(422, "Required value", "POST", PODS, named("p", spec={"containers": [{}] * 4000}))
    yield Case(422, "Required value", "POST", PODS, named("p", spec={"containers": [{}] * 190, "volumes": [{}] * 3000}))
    ports = [{"name": f"p{n}", "port": n} for n in range(1, 450)]
    yield Case(201, "p449", "POST", f"{CORE}/services", named("s", spec={"type": "NodePort", "ports": ports}))
    yield Case(201, "Thing", "POST", THINGS, f"metadata: {{name: t}}\nspec: {{free: {{a: [{'1,' * 1900}]}}}}", YAML)
    tolerant = named("r", handler="h", scheduling={"tolerations": [{"key": f"k{n}"} for n in range(400)]})
    yield Case(201, "k399", "POST", "/apis/node.k8s.io/v1/runtimeclasses", tolerant)
    rules = [{"rule": " + ".join([f"self * {n}"] * 20) + " > 0"} for n in range(50)]
    ruled = definition("rule", {"type": "integer", "x-kubernetes-validations": rules})
    yield Case(201, "self * 49", "POST", DEFINITIONS, ruled)
    limits = {"name": "c", "image": "i", "resources": {"limits": {"cpu": "1" * 500_000 + "x"}}}
    yield Case(400, "quantities must match", "POST", PODS, named("p", spec={"containers": [limits]}))
    yield Case(422, "no more than 253", "POST", MAPS, named("a." * 500_000))
    yield Case(201, "ConfigMap", "POST", MAPS, named("m", data={"csv": '1,"2",' * 150_000}))
    yield Case(201, "ConfigMap", "POST", MAPS, named("m", **{f"unknown{n}": 1 for n in range(10_000)}))
    yield Case(413, "limit is 3145728", "POST", MAPS, " " * (connections.BODY_BYTES_MAX + 1))

    many = ",".join(f"a{n}" for n in range(20_000))
    yield Case(400, "at most 1024 conditions", "GET", f"{MAPS}?labelSelector={many}")
    yield Case(200, "ConfigMapList", "GET", f"{MAPS}?labelSelector=a+in+({many})")
    excluded = ",".join(f"metadata.namespace!=team-{n}" for n in range(1000))
    yield Case(200, '"many"', "GET", f"{MAPS}?fieldSelector={excluded}")
    yield Case(200, '"many"', "GET", f"{MAPS}?labelSelector=" + ",".join(f"a{n}!=b" for n in range(1000)))
    yield Case(400, "a field selector may have", "GET", f"{MAPS}?fieldSelector={many}")
    yield Case(400, "256 segments", "GET", "/api" + "/a" * 100_000)
    yield Case(400, "10000 parameters", "GET", f"{MAPS}?" + "a=b&" * 100_000)
    yield Case(200, "SecretList", "GET", f"{CORE}/secrets", accept="application/json," + "a/b;q=1," * 100_000)
    yield Case(200, "a3999", "GET", PODS, accept="application/yaml")
    yield Case(200, "a3999", "GET", f"{PODS}/env?pretty=true")
    yield Case(200, "a3999", "PATCH", f"{PODS}/env", {"metadata": {"labels": {"a": "b"}}}, STRATEGIC)
    yield Case(200, "swagger", "GET", "/openapi/v2")


def slowness() -> float:
    """How many times slower than the reference this CPU is at the moment; at least 1."""
    started_s = time.thread_time()
    json.dumps([{"name": str(number)} for number in range(10_000)])
    return max(1.0, (time.thread_time() - started_s) / REFERENCE_S)


async def check_case(http: aiohttp.ClientSession, case: Case, stores: bool = False) -> float:
    """Send a request, check its response, and return the longest CPU time of one event loop iteration in between.

    Only the CPU time of the loop's thread is measured. It is scaled to the reference CPU, because the same work takes
    more CPU time on a slower core, or on one that is shared with other virtual machines.
    """
    data = case.body if isinstance(case.body, str | None) else json.dumps(case.body)
    url = URL(case.path if stores or case.method == "GET" else f"{case.path}?dryRun=All", encoded=True)
    headers = {"Content-Type": f"application/{case.type}", "Accept": case.accept}

    async def send() -> tuple[int, str]:
        async with http.request(case.method, url, data=data, headers=headers) as response:
            return response.status, await response.text()

    task = asyncio.create_task(send())
    blocked_s = 0.0
    last_s = time.thread_time()
    while not task.done():
        await asyncio.sleep(0.0001)
        blocked_s = max(blocked_s, time.thread_time() - last_s)
        last_s = time.thread_time()
    code, text = task.result()
    assert code == case.code and case.text in text, (case.text, code, text[:300])
    return blocked_s / min(slowness() for _ in range(3))


@pytest.mark.usefixtures("frozen")
async def test_no_request_holds_the_loop_for_long(http: aiohttp.ClientSession) -> None:
    for path, body in (
        (DEFINITIONS, definition("thing", THING)),
        (MAPS, named("many")),
        (PODS, named("env", spec=with_env("a"))),
    ):
        await check_case(http, Case(201, "uid", "POST", path, body), stores=True)
    for case in cases():
        blocked_s = [await check_case(http, case)]
        while blocked_s[-1] > BLOCKED_S_MAX and len(blocked_s) < 4:  # the first request may load modules
            blocked_s.append(await check_case(http, case))
        assert blocked_s[-1] <= BLOCKED_S_MAX, (case.text, blocked_s)


async def test_a_schema_of_500_levels_is_served(served: Any, http: aiohttp.ClientSession) -> None:
    schema: dict[str, Any] = {"type": "string"}
    good = "text"
    bad = 1
    for _ in range(500):
        schema = of(a=schema)
        good = {"a": good}
        bad = {"a": bad}
    crd = definition("thing", schema)
    await check_case(http, Case(201, "uid", "POST", DEFINITIONS, crd), stores=True)
    await check_case(http, thing(201, '"text"', **good), stores=True)
    await check_case(http, thing(422, "must be of type string", **bad))
    await check_case(http, Case(200, "Thing", "GET", "/openapi/v2"))
    async with Client(served.address) as client:
        stored = to_json(await client.get(CustomResourceDefinition, "things.g.example"))
    assert stored["spec"]["versions"] == crd["spec"]["versions"]


async def test_incomplete_headers_time_out_but_an_idle_connection_does_not(
    served: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def connect(*, asks: bool) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(*served.rest_listen.split(":"))
        if asks:
            writer.write(b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n")
            await reader.readuntil(b"\r\n\r\nok")
        return reader, writer

    idle = await connect(asks=True)
    used = await connect(asks=True)
    monkeypatch.setattr(connections, "HEAD_S", 0.2)
    silent = await connect(asks=False)
    new = await connect(asks=False)
    for _, writer in (new, used):
        writer.write(b"GET /livez HTTP/1.1\r\nHost: ")
    for reader, writer in (silent, new, used):
        with suppress(ConnectionError):  # a reset, if the timeout passed before the server had read the bytes
            assert await asyncio.wait_for(reader.read(), 30) == b""
        writer.close()
    monkeypatch.undo()
    idle[1].write(b"GET /livez HTTP/1.1\r\nHost: a\r\nX-Long: " + b"a" * 900_000 + b"\r\n\r\n")
    assert await idle[0].readline() == b"HTTP/1.1 200 OK\r\n"
    idle[1].close()


async def test_objects_that_json_cannot_represent_are_rejected(served: Any, http: aiohttp.ClientSession) -> None:
    await check_case(http, Case(201, "uid", "POST", DEFINITIONS, definition("thing", THING)), stores=True)
    for value in (".nan", "-.inf", "!!bool x"):
        await check_case(http, Case(400, "value", "POST", THINGS, f"spec:\n  free:\n    a: {value}", YAML))
    for value in ("NaN", "1e999", "9" * 5000):
        await check_case(http, Case(400, "BadRequest", "POST", THINGS, f'{{"spec":{{"free":{{"a":{value}}}}}}}'))
    metadata = {"name": "a", "namespace": "default"}
    volume = {"name": "v", "volumeSource": {"emptyDir": {"sizeLimit": {"string": "much"}}}}
    async with Client(served.address) as client:
        for obj in (
            core.ConfigMap(metadata={**metadata, "managedFields": [{"fieldsV1": {"Raw": b"{"}}]}),
            core.Event(metadata=metadata, involvedObject={"namespace": "default"}, firstTimestamp={"seconds": 2**60}),
            core.Pod(metadata=metadata, spec={"containers": [{"name": "c", "image": "i"}], "volumes": [volume]}),
        ):
            with pytest.raises(errors.BadRequest, match="a value that JSON cannot express"):
                await client.create(obj)
