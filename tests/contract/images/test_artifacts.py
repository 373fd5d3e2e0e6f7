"""Artifacts and referrers between our node, our registry, a stock registry, skopeo and layout directories."""

import asyncio
import hashlib
import json
import urllib.request
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

pytestmark = pytest.mark.root
Call = Callable[..., Awaitable[Any]]
FILES = {"a": b"A"}
DOCKERFILE = 'FROM scratch\nCOPY a /d/a\nENTRYPOINT ["/d/a"]\n'
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
EMPTY = "application/vnd.oci.empty.v1+json"
CHART = "application/x.chart"
SIGNATURE = "application/x.signature"
SECURE = ["--src-tls-verify=false", "--dest-tls-verify=false"]


def send(method: str, url: str, data: bytes, kind: str = "application/octet-stream") -> Any:
    """Send one request whose response has no body."""
    request = urllib.request.Request(url, data, {"Content-Type": kind}, method=method)
    with urllib.request.urlopen(request, timeout=30) as response:
        return response.headers


def get(url: str) -> Any:
    """A JSON document."""
    with urllib.request.urlopen(url, timeout=30) as response:
        return json.load(response)


def put_artifact(
    registry: str, repository: str, reference: str, kind: str, subject: dict[str, Any] | None = None
) -> str:
    """Put an artifact into a registry as any client would; returns its digest."""
    base = f"http://{registry}/v2/{repository}"
    config = b"{}"
    layer = f"the content of {kind}".encode()
    for blob in (config, layer):
        location = send("POST", f"{base}/blobs/uploads/", b"")["Location"]
        location = location if location.startswith("http") else f"http://{registry}{location}"
        digest = f"sha256:{hashlib.sha256(blob).hexdigest()}"
        send("PUT", f"{location}{'&' if '?' in location else '?'}digest={digest}", blob)
    described = [
        {"mediaType": media_type, "digest": f"sha256:{hashlib.sha256(blob).hexdigest()}", "size": len(blob)}
        for media_type, blob in ((EMPTY, config), ("text/plain", layer))
    ]
    body = {"schemaVersion": 2, "mediaType": MANIFEST, "artifactType": kind, "config": described[0]}
    body |= {"layers": described[1:], "annotations": {"org.example.made": "by hand"}} | (
        {"subject": subject} if subject else {}
    )
    data = json.dumps(body).encode()
    digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
    send("PUT", f"{base}/manifests/{reference or digest}", data, MANIFEST)
    return digest


async def push_artifact(*args: Any) -> str:
    """The same, beside a registry in this very process."""
    return await asyncio.to_thread(put_artifact, *args)


async def test_an_artifact_passes_through_unchanged_according_to_skopeo(
    runtime: Any, registry: str, tool: Call, tmp_path: Path
) -> None:
    digest = await push_artifact(registry, "chart", "v1", CHART)
    name = f"{registry}/chart:v1"
    copy = f"{registry}/copied/chart:v1"
    result = await runtime.ctl("pull", name)
    assert result.code == 0 and f"Digest: {digest}" in result.out, result.err
    listed = await runtime.ctl("ls", "--artifacts", "--no-trunc")
    assert digest in listed.out and CHART in listed.out, listed.out
    (document,) = json.loads((await runtime.ctl("inspect", name)).out)
    assert (document["ArtifactType"], document["Id"]) == (CHART, digest)
    built = await runtime.ctl("history", name)
    assert built.code == 1 and f"is an artifact of type {CHART}, not an image: it cannot be run" in built.err
    assert (await runtime.ctl("push", name, copy)).code == 0
    await tool("skopeo", "copy", *SECURE[:1], f"docker://{copy}", f"oci:{tmp_path}/layout:v1")
    index = json.loads((tmp_path / "layout/index.json").read_bytes())
    assert index["manifests"][0]["digest"] == digest
    assert (await runtime.ctl("rm", name)).code == 0
    again = f"{registry}/again/chart:v1"
    await tool("skopeo", "copy", *SECURE[1:], f"oci:{tmp_path}/layout:v1", f"docker://{again}")
    assert digest in (await runtime.ctl("pull", again)).out


async def test_referrers_are_listed_copied_and_saved(
    runtime: Any, registry: str, build: Call, tool: Call, tmp_path: Path
) -> None:
    await build("x", DOCKERFILE, FILES)
    name = f"{registry}/x:v1"
    copy = f"{registry}/copy/x:v1"
    await runtime.ctl("tag", "x", name)
    await runtime.ctl("push", name)
    raw = (await tool("skopeo", "inspect", "--raw", "--tls-verify=false", f"docker://{name}")).raw
    subject = {"mediaType": MANIFEST, "digest": f"sha256:{hashlib.sha256(raw).hexdigest()}", "size": len(raw)}
    signature = await push_artifact(registry, "x", "", SIGNATURE, subject)
    chart = await push_artifact(registry, "x", "", CHART, subject)

    async def digests(*words: str) -> set[str]:
        result = await runtime.ctl("referrers", "--format", "json", *words)
        assert result.code == 0, result.err
        return {descriptor["digest"] for descriptor in json.loads(result.out)}

    assert await digests(name) == set()
    assert await digests(name, "--remote") == {signature, chart}
    assert (await runtime.ctl("pull", name, "--referrers")).code == 0
    assert await digests(name) == {signature, chart}
    assert await digests("x", "--artifact-type", SIGNATURE) == {signature}
    table = (await runtime.ctl("referrers", name)).out.splitlines()
    assert table[0].split() == ["DIGEST", "ARTIFACT", "TYPE", "SIZE"] and len(table) == 3

    assert (await runtime.ctl("push", name, copy, "--referrers")).code == 0
    referrers = await asyncio.to_thread(get, f"http://{registry}/v2/copy/x/referrers/{subject['digest']}")
    assert {descriptor["digest"] for descriptor in referrers["manifests"]} == {signature, chart}

    layout = tmp_path / "layout"
    refused = await runtime.ctl("save", name, "--referrers", "-o", tmp_path / "docker.tar")
    assert refused.code == 1 and "cannot hold referrers" in refused.err
    saved = await runtime.ctl("save", name, "--format", "oci-dir", "--referrers", "-o", layout)
    assert saved.code == 0, saved.err
    entries = json.loads((layout / "index.json").read_bytes())["manifests"]
    assert {descriptor["digest"] for descriptor in entries} == {subject["digest"], signature, chart}
    assert {descriptor.get("artifactType", "") for descriptor in entries} == {"", SIGNATURE, CHART}
    await tool("skopeo", "copy", *SECURE[1:], f"oci:{layout}:v1", f"docker://{registry}/from-skopeo:v1")
    for tag in ("x", name, copy):
        await runtime.ctl("rm", "-f", tag)
    assert (await runtime.ctl("load", "-i", layout)).code == 0
    assert await digests(name) == {signature, chart}


async def test_a_stock_registry_keeps_referrers_under_a_tag(
    runtime: Any, registry: str, stock: str, build: Call, tool: Call
) -> None:
    await build("x", DOCKERFILE, FILES)
    await runtime.ctl("push", "x", f"{registry}/x:v1")
    raw = (await tool("skopeo", "inspect", "--raw", "--tls-verify=false", f"docker://{registry}/x:v1")).raw
    subject = {"mediaType": MANIFEST, "digest": f"sha256:{hashlib.sha256(raw).hexdigest()}", "size": len(raw)}
    signature = await push_artifact(registry, "x", "", SIGNATURE, subject)
    assert (await runtime.ctl("pull", f"{registry}/x:v1", "--referrers")).code == 0
    pushed = await runtime.ctl("push", f"{registry}/x:v1", f"{stock}/x:v1", "--referrers")
    assert pushed.code == 0, pushed.err
    stand_in = subject["digest"].replace(":", "-")
    raw = (await tool("skopeo", "inspect", "--raw", "--tls-verify=false", f"docker://{stock}/x:{stand_in}")).raw
    assert [descriptor["digest"] for descriptor in json.loads(raw)["manifests"]] == [signature]
    for name in ("x", f"{registry}/x:v1", f"{stock}/x:v1"):
        await runtime.ctl("rm", "-f", name)
    assert (await runtime.ctl("pull", f"{stock}/x:v1", "--referrers")).code == 0
    listed = await runtime.ctl("referrers", f"{stock}/x:v1", "--format", "json")
    assert [descriptor["digest"] for descriptor in json.loads(listed.out)] == [signature]
