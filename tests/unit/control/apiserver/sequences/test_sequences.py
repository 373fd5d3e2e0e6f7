"""The sequences of writes in this directory's YAML files have the same outcomes as on kube-apiserver.

The .jsonl files have the outcomes on kube-apiserver 1.34, a line per step. To record them again, start one with an
empty store, without the admission plugin ServiceAccount and behind ``kubectl proxy``, and run this file with its URL.

| verb | request |
| --- | --- |
| create, delete, bind | as named |
| put | PUT of the stored object, with the body merged into it |
| merge, strategic, json, apply | PATCH of that type; force is an apply that overrides conflicts |
| schema | defines the custom kind Thing with these properties |

A suffix such as ``/status`` after a verb names a subresource. Without a manager, the user agent is used.
"""

import asyncio
import json
import re
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import aiohttp
import pytest
import yaml

from knarr.control.api.patching.patch import merge

HERE = Path(__file__).parent
TOPICS = ("managed_fields", "ratcheting")
PATCHES = {
    "merge": "application/merge-patch+json",
    "strategic": "application/strategic-merge-patch+json",
    "json": "application/json-patch+json",
    **dict.fromkeys(("apply", "force"), "application/apply-patch+yaml"),
}
DEFINITION = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/things.a.test"


async def send(http: aiohttp.ClientSession, method: str, path: str, body: Any = None, type_: str = "") -> Any:
    """The status code, the JSON and the warnings of a response."""
    headers = {"Content-Type": type_ or "application/json", "User-Agent": "agent/1.0 (linux)"}
    async with http.request(method, path, data=None if body is None else json.dumps(body), headers=headers) as response:
        content = await response.json() if response.content_type == "application/json" else {}
        return response.status, content, response.headers.getall("Warning", [])


async def define(http: aiohttp.ClientSession, properties: dict[str, Any]) -> None:
    """Replace the schema, and wait until it takes effect, which shows when an error names its unique marker."""
    marker = uuid4().hex
    schema = {"type": "object", "properties": {**properties, "marker": {"type": "string", "enum": [marker]}}}
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    version["subresources"] = {"status": {}, "scale": scale}
    spec = {"group": "a.test", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"}}
    body = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    body |= {"metadata": {"name": "things.a.test"}, "spec": {**spec, "versions": [version]}}
    code, content, _ = await send(http, "PATCH", f"{DEFINITION}?fieldManager=a", body, PATCHES["apply"])
    assert code < 300, content
    probe = {"apiVersion": "a.test/v1", "kind": "Thing", "metadata": {"name": "probe"}, "marker": "other"}
    async with asyncio.timeout(60):
        while marker not in str(await send(http, "POST", "/apis/a.test/v1/namespaces/default/things", probe)):  # noqa: ASYNC110
            await asyncio.sleep(0.02)


async def write(http: aiohttp.ClientSession, sequence: dict[str, Any], step: list[Any], stored: Any) -> Any:
    manager, verb, body = step
    verb, slash, subresource = verb.partition("/")
    collection, _, name = sequence["path"].rpartition("/")
    query = f"?fieldManager={manager}{'&force=true' * (verb == 'force')}"
    path = f"{sequence['path']}{slash}{subresource}{query}"
    if verb in ("create", "apply", "force"):
        body = {**sequence["type"], **body, "metadata": {**body.get("metadata", {}), "name": name}}
    match verb:
        case "create":
            return await send(http, "POST", collection + query, body)
        case "put":
            return await send(http, "PUT", path, merge(json.loads(json.dumps(stored)), body))
        case "bind":
            return await send(http, "POST", f"{sequence['path']}/binding", {"metadata": {"name": name}, **body})
        case "delete":
            return await send(http, "DELETE", sequence["path"], body)
    return await send(http, "PATCH", path, body, PATCHES[verb])


def entries_of(obj: Any) -> dict[str, Any]:
    """The field sets by manager. Times differ from run to run, so only their absence is noted."""
    members = ("manager", "operation", "apiVersion", "subresource")
    return {
        " ".join(
            [*(entry[name] for name in members if name in entry), *([] if "time" in entry else ["untimed"])]
        ): entry["fieldsV1"]
        for entry in obj.get("metadata", {}).get("managedFields", ())
    }


async def replay(http: aiohttp.ClientSession, sequence: dict[str, Any], topic: str) -> AsyncIterator[dict[str, Any]]:
    """The outcome of each step. ``entries`` holds the entries that the step changed; null marks a removed one."""
    _, stored, _ = await send(http, "GET", sequence["path"])
    for number, step in enumerate(sequence["steps"], 1):
        if step[1] == "schema":
            await define(http, step[2])
            continue
        code, response, warnings = await write(http, sequence, step, stored)
        previous = stored
        (_, stored, _) = await send(http, "GET", sequence["path"])
        outcome = {"step": f"{'/'.join(sequence['path'].split('/')[-2:])} {number}", "code": code}
        versions = {obj.get("metadata", {}).get("resourceVersion") for obj in (previous, stored)}
        if code < 300 and len(versions) == 1:
            outcome["unchanged"] = True
        if code == 409:
            outcome["message"] = response["message"]
        if code == 422:
            outcome["causes"] = sorted(
                {f"{cause['field']} {cause['reason']}" for cause in response["details"]["causes"]}
            )
        if topic == "ratcheting":
            outcome["warnings"] = sorted(re.findall(r'"(\S+): Invalid value', " ".join(warnings))) if code < 300 else []
        else:
            old, new = entries_of(previous), entries_of(stored)
            outcome["entries"] = {key: new.get(key) for key in sorted(old | new) if old.get(key) != new.get(key)}
        if step[1] == "delete":
            outcome["grace"] = (
                stored["metadata"]["deletionGracePeriodSeconds"],
                stored["spec"]["terminationGracePeriodSeconds"],
            )
        yield json.loads(json.dumps(outcome))


async def outcomes(http: aiohttp.ClientSession, topic: str) -> list[dict[str, Any]]:
    """The outcomes of all sequences in a file."""
    sequences = (HERE / f"{topic}.yaml").read_text()
    return [outcome for sequence in yaml.safe_load(sequences) async for outcome in replay(http, sequence, topic)]


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.mark.slow
@pytest.mark.parametrize("topic", TOPICS)
async def test_outcomes_match_kube_apiserver(topic: str, store: Any, make_server: Any, free_port: int) -> None:
    expected = [json.loads(line) for line in (HERE / f"{topic}.jsonl").read_text().splitlines()]
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    try:
        async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:
            actual = await outcomes(http, topic)
    finally:
        await server.stop()
    for actual_outcome, expected_outcome in zip(actual, expected, strict=True):
        assert actual_outcome == expected_outcome


async def record(url: str) -> None:
    async with aiohttp.ClientSession(url) as http:
        for topic in TOPICS:
            lines = (json.dumps(outcome, separators=(",", ":")) + "\n" for outcome in await outcomes(http, topic))
            (HERE / f"{topic}.jsonl").write_text("".join(lines))


if __name__ == "__main__":
    asyncio.run(record(sys.argv[1]))
