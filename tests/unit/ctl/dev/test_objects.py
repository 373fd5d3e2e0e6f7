"""Which Kubernetes objects ``ctl dev`` labels, takes over, refuses to change, and deletes."""

from contextlib import nullcontext, suppress
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.memory_client import MemoryClient
from support.memory_cluster import MemoryCluster

from knarr.control.api import errors
from knarr.control.api.codec import from_json
from knarr.ctl.dev.project.documents import CHART, PROJECT
from knarr.ctl.dev.targets.pods import deployer
from knarr.ctl.dev.targets.pods.objects.claims import mark_of
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import CLAIM, RESOURCE_POLICY
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.origin import ORIGIN, Origin, project_id
from knarr.ctl.projects.ownership import Mark

HERE = Origin(Path("/shop"), "n")
BLOG = Mark(project_id(Path("/blog"), "n"), "8.b.2:/blog")
KEPT = {RESOURCE_POLICY: "keep"}
GENERATED = {"ownerReferences": [{"uid": "controller"}]}


def manifest(kind, name="a", owner="shop", labels=(), **metadata):
    labels = dict(labels) | ({PROJECT: owner} if owner else {})
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "namespace": "n", "labels": labels} | metadata}


def database(owner="shop", template_owner=""):
    spec = {"volumeClaimTemplates": [manifest(CLAIM, "data", template_owner)]}
    return manifest("StatefulSet", "db", owner) | {"apiVersion": "apps/v1", "spec": spec}


def shop_with(*documents):
    return Objects(MemoryCluster(*documents), "shop", HERE, ["web"])


def relabeled(shop):
    current = Mark("shop", HERE.annotation())
    return {obj.metadata.name for obj in shop.client.objects.values() if mark_of(obj) == current}


def refused_if(condition):
    return pytest.raises(CtlError, match=r"already exists|belongs to") if condition else nullcontext()


@pytest.mark.parametrize(
    ("owners", "stays"), [([], False), (["shop"], False), (["shop", "blog"], True), (["shop", ""], True)]
)
async def test_a_kept_secret_is_deleted_only_if_all_claims_in_its_namespace_are_the_projects(owners, stays):
    secret = manifest("Secret", "password", annotations=KEPT)
    shop = shop_with(secret, *(manifest(CLAIM, f"of-{owner}", owner) for owner in owners))
    await shop.delete_if_owned(from_json(secret), with_claims=True)
    assert ("password" in shop.client.names()) is stays


@pytest.mark.parametrize(("with_claims", "kept"), [(False, {"rows", "data-db-0", "settings"}), (True, set())])
async def test_down_deletes_data_only_with_volumes_and_never_that_of_others(with_claims, kept):
    shop = shop_with(
        database(),
        manifest(CLAIM, "data-db-0", ""),
        manifest(CLAIM, "rows"),
        manifest("ConfigMap", "settings", annotations=KEPT),
        manifest("Secret", "token"),
        manifest(CLAIM, "manual", ""),
        manifest("Service", "foreign", "blog"),
    )
    await shop.delete_all(with_claims)
    assert shop.client.names() == {"manual", "foreign", *kept}


async def test_a_kept_secret_names_the_command_that_deletes_the_data(capsys):
    await shop_with(manifest("Secret", annotations=KEPT), manifest(CLAIM, owner="blog")).delete_all(False)
    assert "secret/a kept: 'ctl dev --down --volumes -n n'" in capsys.readouterr().err


async def test_an_object_that_has_lost_the_label_is_kept():
    shop = shop_with(service := manifest("Service", owner=""))
    await shop.delete_if_owned(from_json(service), with_claims=True)
    assert shop.client.names() == {"a"}


async def test_a_deletion_includes_dependents_but_spares_a_new_object_of_the_same_name():
    old, new = (from_json(manifest("Pod", uid=uid)) for uid in ("old", "new"))
    shop = Objects(MemoryClient(new), "shop")
    with suppress(errors.Conflict):
        await shop.delete(old)
    assert not shop.client.deleted
    await shop.delete(new)
    assert shop.client.deleted["a"]["propagation"] == "Background"


async def test_the_claims_of_a_deleted_stateful_set_remain_the_projects():
    shop = shop_with(database(), manifest(CLAIM, "data-db-0", ""), manifest(CLAIM, "manual", ""))
    await shop.delete(from_json(database()))
    assert relabeled(shop) == {"data-db-0"}


@pytest.mark.parametrize(("has_release", "has_helm"), [(True, True), (True, False), (False, True)])
async def test_helm_is_run_only_for_a_release_whose_history_is_then_deleted_silently(has_release, has_helm, capsys):
    secret = manifest("Secret", "history") | {"type": "helm.sh/release.v1" if has_release else "Opaque"}
    shop = shop_with(secret, manifest("Service"))
    uninstall = AsyncMock()
    await shop.delete_all(False, uninstall if has_helm else None)
    assert uninstall.called is (has_release and has_helm)
    assert not shop.client.names()
    assert ("history" in capsys.readouterr().err) is not has_release


async def test_generated_objects_are_left_to_their_controllers_but_a_generated_claim_shows_its_owner():
    shop = shop_with(
        manifest("Pod", **GENERATED),
        manifest("Endpoints"),
        manifest("Secret", owner=""),
        manifest(CLAIM, "rows", **GENERATED),
    )
    assert [obj.metadata.name for obj, _ in await shop.find_marked()] == ["rows"]
    assert await shop.own_objects() == []


async def test_a_takeover_relabels_only_the_adopted_owners_objects_and_the_projects_data():
    shop = shop_with(
        manifest("Service", "adopted", "old"),
        manifest("Pod", "replica", "old", **GENERATED),
        manifest(CLAIM, "rows"),
        manifest("Service", "own"),
        manifest("Pod", "of-an-earlier-directory", "old", annotations={ORIGIN: "1:/old"}),
        manifest("Pod", "foreign-replica", "blog", **GENERATED),
        manifest(CLAIM, "foreign-rows", "blog"),
    )
    await shop.take_over(await shop.find_marked(), {Mark("old")})
    assert relabeled(shop) == {"adopted", "replica", "rows"}
    shop.client.patch = AsyncMock()
    await shop.take_over(await shop.find_marked(), set())
    shop.client.patch.assert_not_called()


async def test_an_interrupted_takeover_leaves_the_object_that_proves_the_ownership():
    proof = manifest("Secret", "proof", BLOG.project, annotations={ORIGIN: BLOG.origin})
    shop = shop_with(proof, manifest("Secret", "plain", BLOG.project))
    shop.client.patch = AsyncMock()
    await shop.take_over(await shop.find_marked(), {BLOG, Mark(BLOG.project)})
    assert [call.args[1] for call in shop.client.patch.mock_calls] == ["plain", "proof"]


@pytest.mark.parametrize(
    ("pod", "is_used"),
    [
        (manifest("Pod"), True),
        (manifest("Pod", owner="blog", **GENERATED), True),
        (manifest("Pod", **GENERATED), False),
        (manifest("Pod", deletionTimestamp="2024-01-01T00:00:00Z"), False),
    ],
)
async def test_an_image_is_in_use_unless_its_pod_leaves_with_the_project(pod, is_used):
    shop = shop_with(pod | {"spec": {"containers": [{"image": "web"}]}})
    assert await shop.images_in_use() == ({"web"} if is_used else set())


@pytest.mark.parametrize(
    ("live", "is_refused"),
    [
        (manifest("Service"), False),
        (manifest("Service", owner="blog"), True),
        (manifest("Service", owner=""), False),
        (manifest("Pod", owner=""), True),  # an update would delete it
    ],
)
def test_which_existing_objects_may_be_updated(live, is_refused):
    with refused_if(is_refused):
        shop_with().check_owner(manifest(live["kind"]), from_json(live))


@pytest.mark.parametrize(
    ("claim", "live", "is_refused"),
    [
        (manifest(CLAIM, "data-db-0"), None, False),
        (manifest(CLAIM, "data-db-0", ""), None, False),
        (manifest(CLAIM, "data-other-0", "blog"), None, False),
        (manifest(CLAIM, "data-db-0", "blog"), None, True),
        (manifest(CLAIM, "data-db-0", "old"), database("shop", "old"), False),  # its templates cannot be relabeled
        (manifest(CLAIM, "data-db-0", "old"), database("", "old"), True),
    ],
)
async def test_a_stateful_set_does_not_start_on_the_claims_of_another_project(claim, live, is_refused):
    with refused_if(is_refused):
        await shop_with(claim).check_claims(database() | {"futureField": 1}, live and from_json(live))


@pytest.mark.parametrize("namesake", [manifest(CLAIM, "rows", "old"), manifest("Secret", "data-db-0", "old")])
def test_only_its_own_claims_follow_a_stateful_set_to_a_new_owner(namesake):
    assert mark_of(from_json(namesake), [from_json(database("shop", "old"))]) == Mark("old")


@pytest.mark.parametrize(
    ("kind", "live", "takes_over", "is_labeled"),
    [
        ("Service", None, False, True),
        ("Service", manifest("Service"), False, True),
        ("Service", manifest("Service", owner=""), False, False),
        ("Service", manifest("Service", owner=""), True, True),
        ("PersistentVolume", None, True, False),
    ],
)
def test_an_object_that_the_user_created_or_that_projects_share_gets_no_label(kind, live, takes_over, is_labeled):
    result = shop_with().with_label(manifest(kind, owner=""), live and from_json(live), takes_over)
    assert (PROJECT in result["metadata"]["labels"]) is is_labeled


def test_a_new_stateful_set_passes_the_label_to_its_claims():
    obj = shop_with().to_manifest(database("") | {"futureField": 1}, None).obj
    assert obj.spec.volumeClaimTemplates[0].metadata.labels[PROJECT] == "shop"


@pytest.mark.parametrize(
    ("kind", "is_hook", "advice"),
    [
        ("Service", False, "To delete it"),
        ("Service", True, "disable the hook"),
        ("Secret", False, "take it over with its data"),
        (CLAIM, True, "take it over with its data"),
    ],
)
def test_a_refusal_never_advises_deleting_data(kind, is_hook, advice):
    with pytest.raises(CtlError, match=advice):
        shop_with().refuse(from_json(manifest(kind, owner="")), is_hook)


@pytest.mark.parametrize(
    ("mark", "namespace", "expected"),
    [
        (Mark(""), "n", "did not create it. REMEDY\nTo start apart"),
        (Mark(""), "other", "did not create it. REMEDY\nTo keep both, rename it"),
        (Mark("blog"), "n", "(blog). REMEDY\nIf this project was moved"),
        (Mark("blog", BLOG.origin), "n", "(/blog). REMEDY\nTo start apart"),
        (BLOG, "n", "ctl dev web --take-over /blog\nOtherwise, start apart"),
        (BLOG, "other", "ctl dev web --take-over /blog\nTo keep both, rename it"),
    ],
)
def test_a_conflict_names_the_owner_and_only_remedies_that_work(mark, namespace, expected):
    assert expected in shop_with().format_conflict("service/a", namespace, mark, "REMEDY")


async def admit(shop, *documents, releases=()):
    application = MagicMock(documents=documents, releases=releases, is_compose=False)
    request = MagicMock(**{"release.namespace": "n"})
    await deployer.admit(shop, MagicMock(application=application), request)


@pytest.mark.parametrize("foreign", [database("blog"), manifest(CLAIM, "data-db-0", "blog")])
async def test_nothing_is_created_if_any_object_is_refused(foreign):
    shop = shop_with(foreign)
    with refused_if(True):
        await admit(shop, manifest("Service"), database())
    assert len(shop.client.objects) == 1


async def test_nothing_is_created_if_a_claim_would_have_to_be_replaced():
    shop = shop_with(manifest(CLAIM))
    shop.client.patch = AsyncMock(side_effect=errors.Forbidden("it cannot be resized"))
    with pytest.raises(CtlError, match="could delete data"):
        await admit(shop, manifest(CLAIM) | {"spec": {"resources": {"requests": {"storage": "2Gi"}}}})
    assert shop.client.names() == {"a"}


async def test_the_objects_of_a_chart_are_checked_with_their_release(monkeypatch):
    monkeypatch.setattr(deployer, "check_release", check := AsyncMock(side_effect=CtlError("refused release")))
    hook = manifest("Pod", owner="", annotations={CHART: "1"})
    with pytest.raises(CtlError, match="refused release"):
        await admit(shop_with(hook), manifest("Service"), hook, releases=["first"])
    assert check.call_args.args[1:3] == ("first", [hook])


async def test_an_object_with_a_generated_name_is_never_taken_for_an_existing_one():
    assert await Objects(AsyncMock(), "shop").find(manifest("Pod", "", generateName="a-")) is None
