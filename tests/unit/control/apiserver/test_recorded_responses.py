"""Short sequences of writes end as they did on kube-apiserver 1.37.0-rc.1, whose responses are in the YAML file."""

from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import yaml
from support.api_mutations import without_dumps

CASES = yaml.safe_load(Path(__file__).with_name("recorded_responses.yaml").read_text())
PATCHES = {"APPLY": "application/apply-patch+yaml", "MERGE": "application/merge-patch+json"}


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


async def outcome(http: aiohttp.ClientSession, case: dict[str, Any]) -> list[Any]:
    """The last status code, and the causes of the refusal or the value that the case reads."""
    for request, body in case["requests"]:
        verb, path = request.replace("~", "namespaces/default").split()
        headers = {"Content-Type": PATCHES.get(verb, "application/json")}
        async with http.request("PATCH" if verb in PATCHES else verb, path, json=body, headers=headers) as response:
            result = await response.json()
    if response.ok:
        return [response.status, reduce(getitem, case.get("read", ["kind"]), result)]
    causes = result["details"].get("causes", []) if response.status in (409, 422) else []
    return [response.status, *sorted({f"{cause['field']}: {without_dumps(cause['message'])}" for cause in causes})]


async def test_responses_are_the_recorded_ones(store: Any, make_server: Any, free_port: int) -> None:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:
        outcomes = {name: await outcome(http, case) for name, case in CASES.items()}
    await server.stop()
    assert outcomes == {name: case["outcome"] for name, case in CASES.items()}
