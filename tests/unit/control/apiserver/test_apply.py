"""Server-side apply: who owns which fields, what is merged, what goes, and when somebody is refused."""

import asyncio
import json
from typing import Any

import pytest

from control.api.codec import to_json
from control.api.serialization.documents import Manifest
from control.client import Client, errors
from control.commands.apply import apply_one
from protos.k8s import apps_v1_pb2 as apps
from protos.k8s import core_v1_pb2 as core
from protos.k8s import rbac_v1_pb2 as rbac


def deployment(**spec: Any) -> dict[str, Any]:
    template = {
        "metadata": {"labels": {"app": "web"}},
        "spec": {"containers": spec.pop("containers", [{"name": "c", "image": "web:1"}])},
    }
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template, **spec},
    }


def config_map(labels: dict[str, str] | None = None, **data: str) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m", "labels": labels or {}}, "data": data}


class Applier:
    """Applies, as some manager, in the namespace default."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def __call__(self, config: dict[str, Any], by: str = "me", force: bool = False, **more: Any) -> Any:
        kind = {"Deployment": apps.Deployment, "ConfigMap": core.ConfigMap, "Pod": core.Pod}[config["kind"]]
        name = config["metadata"]["name"]
        how = {"patch_type": "apply", "field_manager": by, "force": force, **more}
        return await self._client.patch(kind, name, config, namespace="default", **how)


@pytest.fixture
def apply(client: Client) -> Applier:
    return Applier(client)


def owned(obj: Any) -> dict[str, Any]:
    """The fields of each owner."""
    return {
        f"{entry.manager} {entry.operation}": json.loads(entry.fieldsV1.Raw) for entry in obj.metadata.managedFields
    }


async def create_untracked(client: Client, obj: Any) -> None:
    """Store an object without managedFields, as earlier releases did."""
    created = await client.create(obj)
    del created.metadata.managedFields[:]
    created.metadata.managedFields.add()
    await client.update(created)


async def test_kubectl_continues_where_an_earlier_ctl_applied(apply: Applier) -> None:
    await apply(config_map(a="1", b="1"), by="ctl")
    applied = await apply(config_map(a="2"), by="kubectl")
    assert applied.data == {"a": "2"} and list(owned(applied)) == ["kubectl Apply"]


async def test_an_applied_object_is_created_and_owned(apply: Applier) -> None:
    applied = await apply(config_map({"a": "1"}, key="value"))
    assert applied.data == {"key": "value"} and applied.metadata.uid
    assert owned(applied) == {"me Apply": {"f:metadata": {"f:labels": {"f:a": {}}}, "f:data": {"f:key": {}}}}
    again = await apply(config_map({"a": "1"}, key="value"))
    assert again == applied  # not even a new version


async def test_a_field_that_is_no_longer_applied_goes_unless_another_applies_it(apply: Applier) -> None:
    await apply(config_map(mine="1", ours="2"))
    both = await apply(config_map(ours="2", theirs="3"), by="other")
    assert both.data == {"mine": "1", "ours": "2", "theirs": "3"}
    left = await apply(config_map())
    assert left.data == {"ours": "2", "theirs": "3"}
    bare = await apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}})  # no data: not even none
    assert bare.data == left.data and list(owned(bare)) == ["other Apply"]


async def test_a_field_of_another_is_taken_only_by_force(apply: Applier) -> None:
    await apply(deployment(replicas=1))
    with pytest.raises(errors.Conflict) as refused:
        await apply(deployment(replicas=2), by="other")
    assert refused.value.message == 'Apply failed with 1 conflict: conflict with "me": .spec.replicas'
    assert [(cause.reason, cause.field) for cause in refused.value.details.causes] == [
        ("FieldManagerConflict", ".spec.replicas")
    ]
    taken = await apply(deployment(replicas=2), by="other", force=True)
    assert taken.spec.replicas == 2
    assert "f:replicas" in owned(taken)["other Apply"]["f:spec"]
    assert "f:replicas" not in owned(taken)["me Apply"]["f:spec"]


async def test_several_conflicts_are_listed_by_owner(apply: Applier) -> None:
    await apply(config_map(a="1", b="1"))
    with pytest.raises(errors.Conflict, match="Apply failed with 2 conflicts") as refused:
        await apply(config_map(a="2", b="2"), by="other")
    assert refused.value.message.splitlines()[1:] == ["- .data.a", "- .data.b"]


async def test_an_update_owns_what_it_changes(client: Client, apply: Applier) -> None:
    applied = await apply(deployment(replicas=1))
    applied.spec.replicas = 5
    updated = await client.update(applied)
    [updater] = [entry for entry in updated.metadata.managedFields if entry.operation == "Update"]
    assert json.loads(updater.fieldsV1.Raw) == {"f:spec": {"f:replicas": {}}}
    with pytest.raises(errors.Conflict, match=r"conflict with .* using apps/v1: \.spec\.replicas$"):
        await apply(deployment(replicas=1))
    kept = await apply(deployment())  # an apply that omits the field leaves it to them
    assert kept.spec.replicas == 5


async def test_items_of_lists_are_owned_by_their_keys(apply: Applier) -> None:
    dns = [{"containerPort": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]
    await apply(deployment(containers=[{"name": "c", "image": "web:1", "ports": dns}]))
    side = {"name": "side", "image": "log:1"}
    more = deployment(containers=[side, {"name": "c", "env": [{"name": "X", "value": "1"}]}])
    both = await apply(more, by="other")
    containers = {c.name: c for c in both.spec.template.spec.containers}
    assert [(p.containerPort, p.protocol) for p in containers["c"].ports] == [(53, "UDP"), (53, "TCP")]
    assert containers["c"].image == "web:1" and containers["c"].env[0].value == "1"
    alone = await apply(deployment(), by="other")  # its own container goes, and what it had added to ours
    assert [c.name for c in alone.spec.template.spec.containers] == ["c"]
    assert not alone.spec.template.spec.containers[0].env


async def test_values_are_compared_as_objects_have_them(apply: Applier) -> None:
    def limited(cpu: str) -> dict[str, Any]:
        return deployment(containers=[{"name": "c", "image": "web:1", "resources": {"limits": {"cpu": cpu}}}])

    await apply(limited("1"))
    same = await apply(limited("1000m"), by="other")  # no conflict: it is the same
    assert to_json(same)["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["cpu"] == "1"


async def test_fields_that_nobody_applied_belong_to_before_first_apply(client: Client, apply: Applier) -> None:
    await create_untracked(client, core.ConfigMap(metadata={"name": "m", "namespace": "default"}, data={"a": "0"}))
    assert not (await client.patch(core.ConfigMap, "m", {"data": {"a": "1"}}, "default")).metadata.managedFields
    with pytest.raises(errors.Conflict, match=r'conflict with "before-first-apply" using v1: \.data\.a'):
        await apply(config_map(a="2"))
    assert (await apply(config_map(b="2"))).data == {"a": "1", "b": "2"}


async def test_commands_take_over_what_they_had_merged_themselves(client: Client, apply: Applier) -> None:
    applied = json.dumps({"data": {"a": "1", "b": "1"}, "metadata": {"name": "m"}})
    annotations = {"kubectl.kubernetes.io/last-applied-configuration": applied}
    metadata = {"name": "m", "namespace": "default", "annotations": annotations}
    await create_untracked(client, core.ConfigMap(metadata=metadata, data={"a": "1", "b": "1", "c": "1"}))
    assert (await apply(config_map(a="2"), by="kubectl")).data == {"a": "2", "c": "1"}


async def test_a_status_is_applied_apart(client: Client, apply: Applier) -> None:
    await apply(deployment())
    status = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "status": {"replicas": 3}}
    stored = await apply(status, by="controller", subresource="status")
    assert stored.status.replicas == 3
    entry = next(entry for entry in stored.metadata.managedFields if entry.manager == "controller")
    assert (entry.subresource, json.loads(entry.fieldsV1.Raw)) == ("status", {"f:status": {"f:replicas": {}}})
    assert "me Apply" in owned(stored)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"kind": "Secret"}, "invalid object type: /v1, Kind=Secret"),
        ({"metadata": {"name": "other"}}, r"the name of the object \(other\) does not match the name on the URL \(m\)"),
        ({"metadata": {"name": "m", "managedFields": [{}]}}, "metadata.managedFields must be nil"),
        ({"dada": {}}, "dada"),
    ],
)
async def test_a_manifest_that_cannot_be_applied_is_refused(
    client: Client, change: dict[str, Any], message: str
) -> None:
    body = {**config_map(a="1"), **change}
    with pytest.raises(errors.BadRequest, match=message):
        await client.patch(core.ConfigMap, "m", body, "default", "apply", field_manager="me")
    with pytest.raises(errors.Invalid, match="fieldManager: Required value"):
        await client.patch(core.ConfigMap, "m", config_map(), "default", "apply")


async def test_items_without_their_keys_are_refused(apply: Applier) -> None:
    with pytest.raises(errors.BadRequest, match="an item of a list needs name"):
        await apply(deployment(containers=[{"image": "web:1"}]))
    with pytest.raises(errors.BadRequest, match="two items of a list have the same name"):
        await apply(deployment(containers=[{"name": "c"}, {"name": "c"}]))


async def test_a_user_who_may_only_patch_creates_nothing(client: Client, apply: Applier) -> None:
    rule = rbac.PolicyRule(verbs=["get", "patch"], apiGroups=[""], resources=["configmaps"])
    await client.create(rbac.Role(metadata={"name": "edit", "namespace": "default"}, rules=[rule]))
    ann = rbac.Subject(kind="User", name="ann", apiGroup="rbac.authorization.k8s.io")
    role = rbac.RoleRef(kind="Role", name="edit", apiGroup="rbac.authorization.k8s.io")
    await client.create(
        rbac.RoleBinding(metadata={"name": "edit", "namespace": "default"}, subjects=[ann], roleRef=role)
    )
    await apply(config_map(a="1"))
    async with Client(client.server, act_as=("ann", ())) as limited:
        async with asyncio.timeout(10):
            while True:
                try:
                    await limited.get(core.ConfigMap, "m", "default")
                    break
                except errors.Forbidden:  # the role is not heard of yet
                    await asyncio.sleep(0.02)
        changed = await Applier(limited)(config_map(b="2"), by="ann")
        assert changed.data == {"a": "1", "b": "2"}
        with pytest.raises(errors.Forbidden, match="cannot create"):
            await Applier(limited)({**config_map(), "metadata": {"name": "new"}}, by="ann")


async def test_a_scale_is_no_way_to_the_rest(apply: Applier) -> None:
    """A user who may scale a workload may not thereby change its containers."""
    await apply(deployment())
    with pytest.raises(errors.BadRequest, match="invalid object type: apps/v1, Kind=Deployment"):
        await apply(deployment(containers=[{"name": "c", "image": "evil"}]), subresource="scale", force=True)


async def test_the_scale_is_applied_by_an_owner_of_its_own(apply: Applier, client: Client) -> None:
    await apply(deployment(replicas=1))
    scale = {"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 4}}
    how = {"namespace": "default", "patch_type": "apply", "field_manager": "scaler", "subresource": "scale"}
    with pytest.raises(errors.Conflict, match=r'conflict with "me": \.spec\.replicas'):
        await client.patch(apps.Deployment, "web", scale, **how)
    await client.patch(apps.Deployment, "web", scale, force=True, **how)
    scaled = await apply(deployment())
    assert scaled.spec.replicas == 4 and owned(scaled)["scaler Apply"] == {"f:spec": {"f:replicas": {}}}


async def test_an_apply_owns_only_what_its_subresource_can_write(apply: Applier) -> None:
    await apply({**deployment(replicas=1), "status": {"replicas": 3}})
    changed = await apply({**deployment(replicas=7), "status": {"replicas": 2}}, by="other", subresource="status")
    assert (changed.spec.replicas, changed.status.replicas) == (1, 2)
    assert "f:status" not in owned(changed)["me Apply"] and "f:spec" not in owned(changed)["other Apply"]


async def test_a_field_that_its_creator_still_owns_stays(apply: Applier, client: Client) -> None:
    await client.create(core.ConfigMap(metadata={"name": "m", "namespace": "default"}, data={"a": "1"}))
    await apply(config_map(a="1", b="2"))
    assert (await apply(config_map())).data == {"a": "1"}


async def test_apply_can_change_sides_and_back(apply: Applier, client: Client) -> None:
    async def on_the_client(**data: str) -> Any:
        manifest = core.ConfigMap(metadata={"name": "m", "namespace": "default"}, data=data)
        return (await apply_one(client, Manifest(manifest, to_json(manifest)), "none"))[0]

    await on_the_client(a="1")
    await apply(config_map(a="1", b="2"), by="kubectl")
    assert (await on_the_client(a="3")).data == {"a": "3"}
    assert (await apply(config_map(a="4"), by="kubectl")).data == {"a": "4"}
