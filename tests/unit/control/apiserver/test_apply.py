"""Server-side apply: field ownership, merging, removal of fields, and conflicts."""

import json
from typing import Any

import pytest
from support.waiting import until_async

from knarr.control.api.codec import to_json
from knarr.control.api.serialization.documents import Manifest
from knarr.control.client import Client, errors
from knarr.control.commands.apply import apply_one
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import rbac_v1_pb2 as rbac

pytestmark = pytest.mark.slow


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
    metadata = {"name": "m"} if labels is None else {"name": "m", "labels": labels}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}


class Applier:
    """Applies manifests in the default namespace as a given field manager."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def __call__(self, config: dict[str, Any], by: str = "me", force: bool = False, **more: Any) -> Any:
        kind = {"Deployment": apps.Deployment, "ConfigMap": core.ConfigMap, "Pod": core.Pod}[config["kind"]]
        name = config["metadata"]["name"]
        options = {"patch_type": "apply", "field_manager": by, "force": force, **more}
        return await self._client.patch(kind, name, config, namespace="default", **options)


@pytest.fixture
def apply(client: Client) -> Applier:
    return Applier(client)


def fields_by_manager(obj: Any) -> dict[str, Any]:
    """The fields of each field manager."""
    return {
        f"{entry.manager} {entry.operation}": json.loads(entry.fieldsV1.Raw) for entry in obj.metadata.managedFields
    }


async def create_untracked(client: Client, obj: Any) -> None:
    """Store an object without managedFields, as earlier releases did."""
    created = await client.create(obj)
    del created.metadata.managedFields[:]
    created.metadata.managedFields.add()
    await client.update(created)


async def test_kubectl_takes_over_the_fields_that_an_earlier_ctl_applied(apply: Applier) -> None:
    await apply(config_map(a="1", b="1"), by="ctl")
    applied = await apply(config_map(a="2"), by="kubectl")
    assert applied.data == {"a": "2"} and list(fields_by_manager(applied)) == ["kubectl Apply"]


async def test_an_applied_object_is_created_and_owned(apply: Applier) -> None:
    applied = await apply(config_map({"a": "1"}, key="value"))
    assert applied.data == {"key": "value"} and applied.metadata.uid
    assert fields_by_manager(applied) == {
        "me Apply": {"f:metadata": {"f:labels": {"f:a": {}}}, "f:data": {"f:key": {}}}
    }
    reapplied = await apply(config_map({"a": "1"}, key="value"))
    assert reapplied == applied  # the resource version is unchanged too


async def test_an_omitted_field_is_removed_unless_another_manager_applies_it(apply: Applier) -> None:
    await apply(config_map(mine="1", ours="2"))
    both = await apply(config_map(ours="2", theirs="3"), by="other")
    assert both.data == {"mine": "1", "ours": "2", "theirs": "3"}
    remaining = await apply(config_map())
    assert remaining.data == {"ours": "2", "theirs": "3"}
    bare = await apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}})  # data is omitted
    assert bare.data == remaining.data and list(fields_by_manager(bare)) == ["other Apply"]


async def test_taking_over_another_managers_field_requires_force(apply: Applier) -> None:
    await apply(deployment(replicas=1))
    with pytest.raises(errors.Conflict) as caught:
        await apply(deployment(replicas=2), by="other")
    assert caught.value.message == 'Apply failed with 1 conflict: conflict with "me": .spec.replicas'
    assert [(cause.reason, cause.field) for cause in caught.value.details.causes] == [
        ("FieldManagerConflict", ".spec.replicas")
    ]
    forced = await apply(deployment(replicas=2), by="other", force=True)
    assert forced.spec.replicas == 2
    assert "f:replicas" in fields_by_manager(forced)["other Apply"]["f:spec"]
    assert "f:replicas" not in fields_by_manager(forced)["me Apply"]["f:spec"]


async def test_several_conflicts_are_listed_by_owner(apply: Applier) -> None:
    await apply(config_map(a="1", b="1"))
    with pytest.raises(errors.Conflict, match="Apply failed with 2 conflicts") as caught:
        await apply(config_map(a="2", b="2"), by="other")
    assert caught.value.message.splitlines()[1:] == ["- .data.a", "- .data.b"]


async def test_an_update_owns_what_it_changes(client: Client, apply: Applier) -> None:
    applied = await apply(deployment(replicas=1))
    applied.spec.replicas = 5
    updated = await client.update(applied)
    [updater] = [entry for entry in updated.metadata.managedFields if entry.operation == "Update"]
    assert json.loads(updater.fieldsV1.Raw) == {"f:spec": {"f:replicas": {}}}
    with pytest.raises(errors.Conflict, match=r"conflict with .* using apps/v1: \.spec\.replicas$"):
        await apply(deployment(replicas=1))
    reapplied = await apply(deployment())  # omitting the field leaves it to the other manager
    assert reapplied.spec.replicas == 5


async def test_items_of_lists_are_owned_by_their_keys(apply: Applier) -> None:
    dns = [{"containerPort": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]
    await apply(deployment(containers=[{"name": "c", "image": "web:1", "ports": dns}]))
    side = {"name": "side", "image": "log:1"}
    extended = deployment(containers=[side, {"name": "c", "env": [{"name": "X", "value": "1"}]}])
    both = await apply(extended, by="other")
    containers = {c.name: c for c in both.spec.template.spec.containers}
    assert [(p.containerPort, p.protocol) for p in containers["c"].ports] == [(53, "UDP"), (53, "TCP")]
    assert containers["c"].image == "web:1" and containers["c"].env[0].value == "1"
    reduced = await apply(deployment(), by="other")  # removes its own container, and what it added to the shared one
    assert [c.name for c in reduced.spec.template.spec.containers] == ["c"]
    assert not reduced.spec.template.spec.containers[0].env


async def test_an_empty_map_conflicts_although_it_is_not_stored(apply: Applier) -> None:
    await apply(config_map({}, a="1"))
    with pytest.raises(errors.Conflict, match=r'conflict with "me": \.metadata\.labels$'):
        await apply(config_map({}, a="1"), by="other")


async def test_quantities_are_compared_as_written(apply: Applier) -> None:
    def with_cpu_limit(cpu: str) -> dict[str, Any]:
        return deployment(containers=[{"name": "c", "image": "web:1", "resources": {"limits": {"cpu": cpu}}}])

    await apply(with_cpu_limit("1"))
    with pytest.raises(errors.Conflict, match=r"\.limits\.cpu$"):
        await apply(with_cpu_limit("1000m"), by="other")
    same = await apply(with_cpu_limit("1000m"))
    assert to_json(same)["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["cpu"] == "1"


async def test_untracked_fields_belong_to_before_first_apply(client: Client, apply: Applier) -> None:
    await create_untracked(client, core.ConfigMap(metadata={"name": "m", "namespace": "default"}, data={"a": "0"}))
    assert not (await client.patch(core.ConfigMap, "m", {"data": {"a": "1"}}, "default")).metadata.managedFields
    with pytest.raises(errors.Conflict, match=r'conflict with "before-first-apply" using v1: \.data\.a'):
        await apply(config_map(a="2"))
    assert (await apply(config_map(b="2"))).data == {"a": "1", "b": "2"}


async def test_kubectl_takes_over_the_fields_of_its_client_side_apply(client: Client, apply: Applier) -> None:
    applied = json.dumps({"data": {"a": "1", "b": "1"}, "metadata": {"name": "m"}})
    annotations = {"kubectl.kubernetes.io/last-applied-configuration": applied}
    metadata = {"name": "m", "namespace": "default", "annotations": annotations}
    await create_untracked(client, core.ConfigMap(metadata=metadata, data={"a": "1", "b": "1", "c": "1"}))
    assert (await apply(config_map(a="2"), by="kubectl")).data == {"a": "2", "c": "1"}


async def test_a_status_apply_has_its_own_managed_fields_entry(client: Client, apply: Applier) -> None:
    await apply(deployment())
    status = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "status": {"replicas": 3}}
    stored = await apply(status, by="controller", subresource="status")
    assert stored.status.replicas == 3
    entry = next(entry for entry in stored.metadata.managedFields if entry.manager == "controller")
    assert (entry.subresource, json.loads(entry.fieldsV1.Raw)) == ("status", {"f:status": {"f:replicas": {}}})
    assert "me Apply" in fields_by_manager(stored)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"kind": "Secret"}, "invalid object type: /v1, Kind=Secret"),
        ({"metadata": {"name": "other"}}, r"the name of the object \(other\) does not match the name on the URL \(m\)"),
        ({"metadata": {"name": "m", "managedFields": [{}]}}, "metadata.managedFields must be nil"),
        ({"dada": {}}, "dada"),
    ],
)
async def test_an_invalid_apply_request_is_rejected(client: Client, change: dict[str, Any], message: str) -> None:
    body = {**config_map(a="1"), **change}
    with pytest.raises(errors.BadRequest, match=message):
        await client.patch(core.ConfigMap, "m", body, "default", "apply", field_manager="me")
    with pytest.raises(errors.Invalid, match="fieldManager: Required value"):
        await client.patch(core.ConfigMap, "m", config_map(), "default", "apply")


async def test_list_items_with_missing_or_duplicate_keys_are_rejected(apply: Applier) -> None:
    with pytest.raises(errors.Invalid, match=r"containers\[0\].name: Required value"):
        await apply(deployment(containers=[{"image": "web:1"}]))
    with pytest.raises(errors.BadRequest, match="two items of a list have the same name"):
        await apply(deployment(containers=[{"name": "c"}, {"name": "c"}]))


async def test_patch_permission_does_not_allow_creation_by_apply(client: Client, apply: Applier) -> None:
    rule = rbac.PolicyRule(verbs=["get", "patch"], apiGroups=[""], resources=["configmaps"])
    await client.create(rbac.Role(metadata={"name": "edit", "namespace": "default"}, rules=[rule]))
    ann = rbac.Subject(kind="User", name="ann", apiGroup="rbac.authorization.k8s.io")
    role = rbac.RoleRef(kind="Role", name="edit", apiGroup="rbac.authorization.k8s.io")
    await client.create(
        rbac.RoleBinding(metadata={"name": "edit", "namespace": "default"}, subjects=[ann], roleRef=role)
    )
    await apply(config_map(a="1"))
    async with Client(client.server, act_as=("ann", ())) as limited:
        await until_async(lambda: limited.get(core.ConfigMap, "m", "default"), "the role", retry_on=errors.Forbidden)
        changed = await Applier(limited)(config_map(b="2"), by="ann")
        assert changed.data == {"a": "1", "b": "2"}
        with pytest.raises(errors.Forbidden, match="cannot create"):
            await Applier(limited)({**config_map(), "metadata": {"name": "new"}}, by="ann")


async def test_the_scale_subresource_cannot_change_other_fields(apply: Applier) -> None:
    """Permission to scale a workload must not allow changes to its containers."""
    await apply(deployment())
    with pytest.raises(errors.BadRequest, match="invalid object type: apps/v1, Kind=Deployment"):
        await apply(deployment(containers=[{"name": "c", "image": "evil"}]), subresource="scale", force=True)


async def test_a_scale_apply_takes_ownership_of_replicas(apply: Applier, client: Client) -> None:
    await apply(deployment(replicas=1))
    scale = {"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 4}}
    options = {"namespace": "default", "patch_type": "apply", "field_manager": "scaler", "subresource": "scale"}
    with pytest.raises(errors.Conflict, match=r'conflict with "me": \.spec\.replicas'):
        await client.patch(apps.Deployment, "web", scale, **options)
    await client.patch(apps.Deployment, "web", scale, force=True, **options)
    scaled = await apply(deployment())
    assert scaled.spec.replicas == 4 and fields_by_manager(scaled)["scaler Apply"] == {"f:spec": {"f:replicas": {}}}


async def test_an_apply_owns_only_what_its_subresource_can_write(apply: Applier) -> None:
    await apply({**deployment(replicas=1), "status": {"replicas": 3}})
    changed = await apply({**deployment(replicas=7), "status": {"replicas": 2}}, by="other", subresource="status")
    assert (changed.spec.replicas, changed.status.replicas) == (1, 2)
    assert (
        "f:status" not in fields_by_manager(changed)["me Apply"]
        and "f:spec" not in fields_by_manager(changed)["other Apply"]
    )


async def test_a_field_that_its_creator_still_owns_stays(apply: Applier, client: Client) -> None:
    await client.create(core.ConfigMap(metadata={"name": "m", "namespace": "default"}, data={"a": "1"}))
    await apply(config_map(a="1", b="2"))
    assert (await apply(config_map())).data == {"a": "1"}


async def test_client_side_and_server_side_apply_can_alternate(apply: Applier, client: Client) -> None:
    async def apply_client_side(**data: str) -> Any:
        manifest = core.ConfigMap(metadata={"name": "m", "namespace": "default"}, data=data)
        return (await apply_one(client, Manifest(manifest, to_json(manifest)), "none"))[0]

    await apply_client_side(a="1")
    await apply(config_map(a="1", b="2"), by="kubectl")
    assert (await apply_client_side(a="3")).data == {"a": "3"}
    assert (await apply(config_map(a="4"), by="kubectl")).data == {"a": "4"}
