"""managedFields over gRPC and over HTTP with protobuf. ``sequences/`` compares their content with kube-apiserver's."""

from typing import Any

import pytest

from knarr.control.api.fieldmanager import managedfields
from knarr.control.api.formats import times
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core


def managers(obj: Any) -> set[tuple[str, str]]:
    return {(entry.manager, entry.subresource) for entry in obj.metadata.managedFields}


def pod(name: str, **labels: str) -> core.Pod:
    metadata = {"name": name, "namespace": "default", "labels": labels}
    return core.Pod(metadata=metadata, spec={"containers": [{"name": "c", "image": "i"}]})


async def test_writes_record_their_field_manager(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    assert managers(await client.get(core.Namespace, "default")) == {("kube-apiserver", "")}
    [(agent, _)] = managers(await client.create(pod("anonymous")))
    assert agent in ("knarr", "Python")
    monkeypatch.setattr(client, "_field_manager", "operator")
    created = await client.create(pod("a"))
    labeled = await client.create(pod("b", app="web"))
    assert "f:metadata" not in managedfields.read(created)[0].fields
    assert managedfields.read(labeled)[0].fields["f:metadata"] == {"f:labels": {".": {}, "f:app": {}}}
    created.status.phase = "Running"
    assert managers(await client.update_status(created)) == {("operator", ""), ("operator", "status")}
    if await client.bind("default", "b", "n", with_event=True):
        [event] = (await client.list(core.Event, "default")).items
        assert managers(event) == {("kube-scheduler", "")} and "f:message" in managedfields.read(event)[0].fields
    assert (await client.get(core.Pod, "b", "default")).metadata.managedFields == labeled.metadata.managedFields


async def test_a_change_that_the_server_reverts_is_not_stored(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    created = await client.create(core.Namespace(metadata={"name": "a"}, spec={"finalizers": ["a.test/a"]}))
    later = times.now()
    later.seconds += 100
    monkeypatch.setattr(times, "now", lambda: later)
    assert await client.patch(core.Namespace, "a", {"spec": {"finalizers": ["a.test/b"]}}) == created
    labeled = await client.patch(core.Namespace, "a", {"metadata": {"labels": {"a": "b"}}})
    assert [entry.time for entry in labeled.metadata.managedFields] == [later]


@pytest.mark.slow
async def test_entries_are_dropped_if_only_they_make_an_object_too_large(client: Client) -> None:
    data = {f"{number:0250}": "" for number in range(3500)}
    big = core.ConfigMap(metadata={"name": "big", "namespace": "default"}, data=data)
    assert not (await client.create(big)).metadata.managedFields
    small = core.ConfigMap(metadata={"name": "grows", "namespace": "default"}, data={"a": "1"})
    assert managers(await client.create(small))
    grown = await client.patch(core.ConfigMap, "grows", {"data": data}, "default")
    assert len(grown.data) == len(data) + 1 and not grown.metadata.managedFields
    config = {"apiVersion": "v1", "kind": "ConfigMap", "data": data}
    with pytest.raises(errors.BadRequest, match="larger than the store accepts"):
        await client.patch(core.ConfigMap, "applied", config, "default", "apply", field_manager="me")
