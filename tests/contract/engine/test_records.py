"""How the engine and the runtime handle old, newer or damaged records, and files left behind by a kill."""

import json
import subprocess
from pathlib import Path

import pytest
from docker.errors import APIError

from knarr.cri_runtime.engine.runtime import Runtime
from knarr.rpc.blocking_client import CallFailed

COUNT = ["sh", "-c", "echo run >>/runs; wc -l </runs"]


def run_again(api, container) -> int:
    """Start a ``COUNT`` container, and return how many runs its writable layer has recorded."""
    api.start(container)
    api.wait(container)
    return int(api.logs(container).split()[-1])


def edit(path: Path, change) -> None:
    """Apply ``change`` to each record in a file."""
    path.write_text("".join(json.dumps(change(json.loads(line))) + "\n" for line in path.read_text().splitlines()))


@pytest.fixture
def records(node, client) -> list[Path]:
    """The files of a container "kept" that has run once, of its volume and network, and of the events."""
    api = client.api
    network = api.create_network("kept")["Id"]
    api.create_volume("kept", labels={"a": "b"})
    host = api.create_host_config(binds=["kept:/data"], network_mode="kept")
    container = api.create_container("busybox", COUNT, host_config=host)["Id"]
    api.rename(container, "kept")
    run_again(api, "kept")
    node.kill_engine()
    names = (f"containers/{container}/settings.json", f"containers/{container}/state.json", "volumes/kept/volume.json")
    return [node.state_dir / name for name in (*names, f"networks/{network}.json", "events.jsonl")]


def test_records_without_a_version_and_with_unknown_fields_are_read(node, records):
    for path in records:
        assert json.loads(path.read_text().splitlines()[-1])["version"] == 1
        edit(path, lambda record: {**{key: record[key] for key in record.keys() - {"version"}}, "unknown": [1]})
    node.kill_engine()
    api = node.client().api
    assert api.inspect_container("kept")["State"]["Status"] == "exited"
    assert api.inspect_volume("kept")["Labels"] == {"a": "b"}
    events = api.events(since=0, filters={"container": "kept", "event": "start"}, decode=True)
    assert "version" not in next(events)
    events.close()
    assert run_again(api, "kept") == 2


def test_a_newer_version_is_refused_and_nothing_is_changed(node, records):
    for path in records:
        original = path.read_bytes()
        edit(path, lambda record: {**record, "version": 2})
        before = {file: file.read_bytes() for file in records}
        try:
            node.kill_engine()
            with pytest.raises(APIError, match=f"{path} was written by a newer release of knarr .format version 2"):
                node.client("1.51").api.prune_containers()
            assert {file: file.read_bytes() for file in records} == before
        finally:
            path.write_bytes(original)
            node.kill_engine()
    assert run_again(node.client().api, "kept") == 2


def test_a_container_keeps_its_files_whichever_record_is_damaged(node, records):
    settings, state = records[:2]
    container = settings.parent.name
    patterns = ("root/containers/*/spec.json", "root/records/containers/*.json", "root/containers/*/status.json")
    for runs, pattern in enumerate(patterns, 2):
        node.stop()
        for path in node.base.glob(pattern):
            path.write_text("")
        if "spec" in pattern:  # as a power cut left them under an earlier release
            for path in (*node.base.glob(patterns[2]), settings, state):
                path.write_text("")
        node.start()
        api = node.client().api
        assert {"Path": "/runs", "Kind": 1} in api.diff(container)
        assert run_again(api, container) == runs


def test_a_damaged_sandbox_record_is_reported_and_can_be_restored(node, records):
    node.stop()
    [record] = node.base.glob("root/records/sandboxes/*.json")
    original = record.read_bytes()
    record.write_bytes(original[:100])
    node.start()
    try:
        api = node.client().api
        assert f"{record} is unreadable" in api.info()["Warnings"][0]
        with pytest.raises(APIError, match="cannot determine which volumes are unused"):
            api.prune_volumes({"all": True})
    finally:
        node.stop()
        record.write_bytes(original)
        node.start()
    assert run_again(node.client().api, "kept") == 2


def test_a_truncated_log_line_does_not_corrupt_the_next(node, records):
    with records[0].with_name("container.log").open("a") as log:
        log.write("2026-01")
    api = node.client().api
    run_again(api, "kept")
    assert api.logs("kept", since=1).split() == [b"1", b"2"]


def test_a_prune_keeps_a_volume_whose_record_is_damaged(node, client):
    name = client.api.create_volume()["Name"]
    (node.state_dir / "volumes" / name / "volume.json").write_text("")
    assert not client.api.prune_volumes({"all": True})["VolumesDeleted"]
    assert name in client.api.info()["Warnings"][0]


@pytest.mark.fails_with_ptrace("the engine cannot remove the test's mount, which would stay", run=False)
def test_the_next_engine_cleans_up_after_a_killed_one(node, client):
    host = client.api.create_host_config(tmpfs={"/tmp": ""})
    container = client.api.create_container("busybox", "true", host_config=host)["Id"]
    [tmpfs] = (node.state_dir / "containers" / container).glob("tmpfs-*")
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", tmpfs], check=True)
    for name in ("half-created", ".removed-1/_data"):
        (node.state_dir / "volumes" / name).mkdir(parents=True)
    node.kill_engine()
    assert node.client().ping()
    assert not tmpfs.is_mount() and [*(node.state_dir / "volumes").iterdir()] == []


async def test_the_runtime_moves_no_layer_of_a_running_container_or_outside_its_directory(node, client):
    def create(*command: str) -> tuple[str, str]:
        container = client.api.create_container("busybox", command)["Id"]
        return container, client.api.inspect_container(container)["Knarr"]["Container"]

    (container, running), (_, created) = create("sleep", "600"), create("true")
    client.api.start(container)
    runtime = Runtime(node.endpoint)
    try:
        await runtime.connect()
        for source, target, code in (
            (running, created, "FAILED_PRECONDITION"),
            (created, running, "FAILED_PRECONDITION"),
            (f"../containers/{running}", created, "INVALID_ARGUMENT"),
        ):
            with pytest.raises(CallFailed, match=code):
                await runtime.move_writable_layer(source, target)
        await runtime.move_writable_layer("0" * 64, created)  # as if it was already moved
    finally:
        await runtime.aclose()
