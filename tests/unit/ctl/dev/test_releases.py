"""What helm may delete or replace for ``ctl dev``."""

import gzip
import json
import os
from base64 import b64encode
from pathlib import Path

import pytest
from support.memory_cluster import MemoryCluster

from knarr.control.api.serialization.decode import from_json
from knarr.ctl.client.helm.history import RELEASE_NAME, RELEASE_NAMESPACE, History, record_of
from knarr.ctl.client.objects.charts import DELETE_POLICY, HOOK, NO_CLUSTER, Release
from knarr.ctl.dev.project.documents import CHART, PROJECT, key_of
from knarr.ctl.dev.targets.pods.helm import ownership
from knarr.ctl.dev.targets.pods.helm.decisions import (
    Action,
    hooks_that_ran,
    is_of_release,
    is_pruned,
    is_spared,
    plan_object,
    without,
)
from knarr.ctl.dev.targets.pods.helm.rendered import objects_of
from knarr.ctl.dev.targets.pods.helm.revision import Request, prepare_revision
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import RESOURCE_POLICY
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.origin import ORIGIN

CLAIM = "PersistentVolumeClaim"
RELEASE = {RELEASE_NAMESPACE: "n", RELEASE_NAME: "shop"}


def manifest(kind, name, owner="", annotations=None, hook=""):
    annotations = {CHART: "1", **(annotations or {}), **({HOOK: hook} if hook else {})}
    metadata = {"name": name, "labels": {PROJECT: owner} if owner else {}, "annotations": annotations}
    return {
        "apiVersion": "v1",
        "kind": kind,
        "metadata": metadata | ({} if kind == "Namespace" else {"namespace": "n"}),
    }


def record(documents, hooks=(), phase="Succeeded"):
    hooks = [{"kind": item["kind"], "manifest": json.dumps(item), "last_run": {"phase": phase}} for item in hooks]
    text = "\n---\n".join(map(json.dumps, documents))
    return {"namespace": "n", "manifest": text, "hooks": hooks, "info": {"status": "deployed"}}


def revision(content):
    """As helm stores it."""
    secret = manifest("Secret", "sh.helm.release.v1.shop.v1", "p") | {"type": "helm.sh/release.v1"}
    secret["metadata"]["labels"] |= {"owner": "helm", "name": "shop", "status": "deployed", "version": "1"}
    secret["metadata"]["annotations"] = {}
    return secret | {"data": {"release": b64encode(b64encode(gzip.compress(json.dumps(content).encode()))).decode()}}


@pytest.mark.parametrize("owner", ["q", None])
async def test_a_release_of_another_project_or_of_the_user_is_neither_upgraded_nor_forgotten(owner):
    async def require_own(cluster):
        await ownership.require_own(await History.read(cluster, "n", "shop"), Objects(cluster, "p"))

    stored = revision(record([]))
    await require_own(MemoryCluster(stored))
    del stored["metadata"]["labels"][PROJECT]
    stored["metadata"]["labels"] |= {PROJECT: owner} if owner else {}
    cluster = MemoryCluster(stored)
    with pytest.raises(CtlError, match="--release"):
        await require_own(cluster)
    await ownership.prune(cluster, Objects(cluster, "p"), [], set())
    assert cluster.names() == {stored["metadata"]["name"]}


async def test_an_uninstall_gets_no_data_and_nothing_of_another_owner(monkeypatch):
    own = [manifest("ConfigMap", "settings", "p"), manifest("ConfigMap", "by-hand", annotations=RELEASE)]
    data = [manifest(CLAIM, "rows", "p"), manifest("Namespace", "jobs", annotations=RELEASE)]
    data += [manifest("Secret", "password", "p", {RESOURCE_POLICY: "keep"})]
    others = [manifest("Secret", "recreated"), manifest("Secret", "taken", "q", RELEASE)]
    hooks = [manifest("Secret", "farewell", hook="pre-delete"), manifest("Secret", "users", hook="post-delete")]
    stored = revision(record([*own, *data, *others], hooks, phase=""))
    cluster = MemoryCluster(stored, *own, *data, *others, manifest("Secret", "users"))
    commands = []
    monkeypatch.setattr(ownership, "run_helm", lambda args, kubeconfig: commands.append(args[0]))
    await ownership.uninstall(cluster, Objects(cluster, "p"), Path(), [from_json(stored)])
    left = objects_of(record_of((await History.read(cluster, "n", "shop")).deployed))
    assert [key_of(item).name for item in left] == ["settings", "by-hand", "farewell"] and commands == ["uninstall"]


@pytest.mark.parametrize(("releases", "left"), [([("n", "shop")], {"current", "generated"}), ([], set())])
async def test_pruning_deletes_no_data_and_nothing_of_another_owner(releases, left):
    stored = revision(record([current := manifest("ConfigMap", "current", "p")]))
    kept = [manifest(CLAIM, "rows", "p"), manifest("Secret", "password", "p", {RESOURCE_POLICY: "keep"})]
    kept += [manifest("Secret", "theirs", "q"), manifest("Secret", "users"), manifest("Secret", "defined", "p")]
    removed = [manifest("ConfigMap", "old", "p"), manifest("Pod", "old-hook", "p", hook="pre-install")]
    cluster = MemoryCluster(stored, current, *kept, *removed, manifest("Secret", "generated", "p", hook="pre-install"))
    await ownership.prune(cluster, Objects(cluster, "p"), releases, {key_of(kept[-1])})
    assert cluster.names() - {stored["metadata"]["name"]} == {key_of(item).name for item in kept} | left


@pytest.mark.parametrize(
    ("kind", "hook", "owner", "on_install", "on_upgrade"),
    [
        ("Secret", "pre-install", "p", "DEPLOY", "DEPLOY"),
        ("Secret", "pre-install", "", "REFUSE", "USE_EXISTING"),
        ("Secret", "post-install", "q", "REFUSE", "USE_EXISTING"),
        ("ConfigMap", "post-upgrade", "", "OMIT", "REFUSE"),
        *(("Secret", hook, "", "OMIT", "OMIT") for hook in ("pre-delete", "post-delete", "pre-rollback", "test")),
        *((CLAIM, hook, "p", "USE_EXISTING", "USE_EXISTING") for hook in ("pre-install,pre-upgrade", "pre-delete")),
        (CLAIM, "pre-install", "q", "REFUSE", "REFUSE"),
        ("Namespace", "pre-install", "", "USE_EXISTING", "USE_EXISTING"),
        (CLAIM, "", "q", "REFUSE", "REFUSE"),
        ("Secret", "", "", "DEPLOY", "REFUSE"),  # helm refuses it only if it is new in the release
        ("Namespace", "", "", "DEPLOY", "DEPLOY"),
    ],
)
def test_helm_gets_no_object_that_would_replace_one_of_another_owner(kind, hook, owner, on_install, on_upgrade):
    document = manifest(kind, "a", hook=hook)
    live = from_json(manifest(kind, "a", owner))
    is_own = is_of_release(live, "p", ("n", "shop"), ())
    actions = [plan_object(document, live, is_own, is_upgrade, is_upgrade) for is_upgrade in (False, True)]
    assert actions == [Action[on_install], Action[on_upgrade]]
    assert plan_object(document, None, True, False, False) is Action.DEPLOY


@pytest.mark.parametrize(("phase", "is_hook", "is_own"), [("Succeeded", 1, 1), ("Succeeded", 0, 0), ("Failed", 1, 0)])
def test_an_unlabeled_hook_is_of_the_release_only_if_that_has_created_it(phase, is_hook, is_own):
    hooks = hooks_that_ran(record([], [manifest("Secret", "a", hook="pre-upgrade")], phase))
    live = from_json(manifest("Secret", "a", hook="pre-upgrade" * is_hook))
    assert is_of_release(live, "p", ("n", "shop"), hooks) == is_own


@pytest.mark.parametrize(
    ("hook", "policy"), [("pre-install", "hook-failed,before-hook-creation"), ("test", "hook-failed")]
)
def test_only_a_hook_whose_owner_is_checked_gets_a_wider_delete_policy(hook, policy):
    document = manifest("Pod", "a", annotations={DELETE_POLICY: "hook-failed"}, hook=hook)
    annotations = ownership.with_policies(document, Objects(MemoryCluster(), "p"), None)["metadata"]["annotations"]
    assert annotations[DELETE_POLICY] == policy


def test_helm_is_told_to_keep_a_claim():
    claim = ownership.with_policies(manifest(CLAIM, "rows"), Objects(MemoryCluster(), "p"), None)
    assert claim["metadata"]["annotations"][RESOURCE_POLICY] == "keep"


async def prepare(monkeypatch, cluster, render):
    """The next revision of a chart whose objects ``render`` returns."""

    def rendered(release, is_upgrade):
        hooks = [item for item in render() if HOOK in item["metadata"]["annotations"]]
        return record([item for item in render() if HOOK not in item["metadata"]["annotations"]], hooks) | {"chart": {}}

    monkeypatch.setattr("knarr.ctl.dev.targets.pods.helm.revision.render", rendered)
    request = Request(Release(NO_CLUSTER, "n", "shop", chart="chart"), "1", render(), (), (), lambda documents: [])
    return (await prepare_revision(cluster, Objects(cluster, "p"), request)).documents


async def test_an_upgrade_deletes_no_claim_that_the_chart_has_dropped(monkeypatch):
    old = [manifest(CLAIM, "rows", "p"), manifest("ConfigMap", "old", "p")]
    await prepare(monkeypatch, cluster := MemoryCluster(revision(record(old)), *old), list)
    assert objects_of(record_of((await History.read(cluster, "n", "shop")).deployed)) == old[1:]


async def test_a_hook_with_the_name_of_the_users_object_is_refused_or_omitted(monkeypatch):
    cluster = MemoryCluster(manifest("Secret", "db"))
    assert not await prepare(monkeypatch, cluster, lambda: [manifest("Secret", "db", hook="test")])
    with pytest.raises(CtlError, match=r"secret/db already exists, .* The chart's hook would delete it"):
        await prepare(monkeypatch, cluster, lambda: [manifest("Secret", "db", hook="pre-install")])


async def test_a_password_is_kept_with_the_claims_and_a_new_one_is_reported(monkeypatch, capsys):
    def render():
        return [manifest("Secret", "db") | {"stringData": {"word": os.urandom(8).hex()}}, manifest(CLAIM, "rows")]

    secret, claim = await prepare(monkeypatch, MemoryCluster(), render)
    assert secret["metadata"]["annotations"][RESOURCE_POLICY] == "keep" and "Warning" not in capsys.readouterr().err
    assert (await prepare(monkeypatch, MemoryCluster(secret, claim), render))[0]["data"] == secret["data"]
    await prepare(monkeypatch, MemoryCluster(claim), render)
    assert "secret/db is generated again" in capsys.readouterr().err


async def test_a_foreign_release_is_refused_with_its_directory_until_it_is_uninstalled():
    stored = revision(record([]))
    others = [manifest("Secret", "a", "q", {ORIGIN: "1:/wiki"}), manifest("Secret", "b", "p", {ORIGIN: "2:/blog"})]
    cluster = MemoryCluster(stored, *others)
    history = await History.read(cluster, "n", "shop")
    with pytest.raises(CtlError, match=r"\(/blog\)"):
        await ownership.require_own(history, Objects(cluster, "new"))
    history.revisions[-1].metadata.labels["status"] = "uninstalled"
    await ownership.require_own(history, Objects(cluster, "new"))


def test_an_own_object_is_upgraded_and_a_hook_that_would_later_delete_a_foreign_one_is_omitted():
    own = manifest("Service", "a", "p")
    assert is_of_release(None, "p", ("n", "shop"), ())
    assert plan_object(own, from_json(own), is_own=True, is_deployed=True, is_upgrade=True) is Action.DEPLOY
    hook = manifest("Service", "a", hook="pre-install,pre-delete")
    assert plan_object(hook, from_json(hook), is_own=False, is_deployed=False, is_upgrade=True) is Action.OMIT


@pytest.mark.parametrize(
    ("kind", "policy", "expected"), [("Secret", "keep", True), ("Secret", "", False), ("Service", "keep", False)]
)
def test_of_the_own_objects_without_data_only_a_kept_secret_is_hidden_from_helm(kind, policy, expected):
    document = manifest(kind, "a", "p", {RESOURCE_POLICY: policy})
    assert is_spared(document, from_json(document), is_own=True) is expected


def test_an_object_from_a_plain_manifest_is_not_pruned_with_the_charts():
    assert not is_pruned(from_json(manifest("Service", "a", "p", {}) | {"metadata": {"name": "a"}}), (), True)


def test_a_record_with_nothing_to_spare_is_unchanged():
    content = record([manifest("Service", "a")]) | {"hooks": None}
    assert without(content, set()) == content


@pytest.mark.parametrize("hooks", [None, [{"kind": "Pod", "manifest": json.dumps(manifest("Pod", "a"))}]])
def test_a_hook_that_never_ran_owns_no_object(hooks):
    assert hooks_that_ran(record([]) | {"hooks": hooks}) == set()
