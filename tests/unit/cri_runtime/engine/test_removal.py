"""What the engine's ``rm``, ``--rm`` and prunes remove, on a runtime that only records its calls.

Source: Docker's references of these commands.
"""

from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.recording_engine import IMAGE_ID, S, container_of, host_of, serve_node

from knarr.cri_runtime.engine.containers.journal import JournalEntry
from knarr.cri_runtime.engine.containers.removals import anonymous_volumes
from knarr.cri_runtime.engine.errors import Conflict, NotFound
from knarr.cri_runtime.engine.filters import Filters
from knarr.cri_runtime.engine.images import listing
from knarr.cri_runtime.engine.images.names import plan_removal
from knarr.cri_runtime.engine.model.docker_types import Config
from knarr.cri_runtime.engine.model.mounts import requested_mounts
from knarr.cri_runtime.engine.model.request_types import NetworkCreate
from knarr.cri_runtime.engine.networks.definition import from_request
from knarr.cri_runtime.engine.volumes import ANONYMOUS, Volume
from knarr.cri_runtime.pod.extensions import CONTAINER
from knarr.formats.go_json import decode
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import images_pb2 as pb


@pytest.fixture
async def node(tmp_path):
    async with serve_node(tmp_path) as node:
        yield node


def test_only_a_volume_that_the_user_has_not_named_belongs_to_its_container():
    mounts = [{"Type": "volume", "Target": "/m"}, {"Type": "volume", "Source": "mounted", "Target": "/n"}]
    host = host_of(Binds=["bound:/a", "/b", "/host:/c"], Mounts=mounts, Tmpfs={"/t": ""})
    requests = requested_mounts(decode({"Volumes": {"/image": {}}}, Config), host, None)
    assert [request.mount.target for request in requests if anonymous_volumes([request.mount])] == [
        "/b",
        "/m",
        "/image",
    ]


@pytest.mark.parametrize(
    ("query", "remaining"),
    [("", "data own shared"), ("?force=1", "data own shared"), ("?v=0", "data own shared"), ("?v=1", "data shared")],
)
async def test_rm_removes_unshared_anonymous_volumes_and_only_on_request(node, query, remaining):
    node.add("web", anonymous=["own", "shared"], named=["data"])
    node.add("other", anonymous=["shared"])
    assert await node.send(f"DELETE /containers/web{query}") == 204
    assert (node.containers, node.volumes) == (["other"], remaining.split())


@pytest.mark.parametrize("status", ["running", "paused", "restarting"])
async def test_rm_refuses_an_active_container_without_force(node, status):
    node.add("web", status)
    assert await node.send("DELETE /containers/web?v=1") == 409
    assert node.containers == ["web"]


async def test_an_ambiguous_id_removes_nothing_and_a_name_wins_over_an_id_prefix(node):
    for name in ("web", "web2", "id-w"):
        node.add(name)
    assert await node.send("DELETE /containers/id-we") == 400
    assert await node.send("DELETE /containers/id-w") == 204
    assert node.containers == ["web", "web2"]


@pytest.mark.parametrize("auto_remove", [True, False])
async def test_an_exit_removes_a_container_and_its_anonymous_volumes_only_with_rm(node, auto_remove):
    container = node.add("web", "running", ["own"], ["data"], AutoRemove=auto_remove)
    await node.engine.containers.observe(container)
    assert (node.containers, node.volumes) == (([], ["data"]) if auto_remove else (["web"], ["data", "own"]))


async def test_a_restart_does_not_remove_a_container_with_rm(node):
    container = node.add("web", "running", ["own"], AutoRemove=True)
    containers = node.engine.containers
    containers._start = AsyncMock()
    await containers.restart(container, timeout_s=0)
    assert (node.containers, node.volumes) == (["web"], ["own"])


async def test_a_container_is_lost_only_with_its_current_sandbox_and_leaves_its_volumes(node):
    container = node.add("web", anonymous=["own"])
    await node.engine.containers.lose(container, "an-earlier-sandbox")
    assert node.containers == ["web"]
    await node.engine.containers.lose(container, container.sandbox_id)
    assert (node.containers, node.volumes) == ([], ["own"])


async def test_a_new_engine_keeps_a_damaged_container_and_ignores_those_of_another_engine(node):
    pods = [cri.PodSandbox(metadata={"uid": uid}, annotations={CONTAINER: "{"}) for uid in ("damaged", "foreign")]
    node.engine.cri.ListPodSandbox.return_value = cri.ListPodSandboxResponse(items=pods)
    node.engine.cri.ListContainers.return_value = cri.ListContainersResponse()
    (directory := node.engine.state_dir / "containers/damaged").mkdir(parents=True)
    await node.engine.containers.load()
    await node.engine.containers.converge()
    assert node.engine.containers.unreadable == [str(directory)]
    assert directory.exists() and not node.engine.cri.RemovePodSandbox.called


async def test_a_new_engine_completes_a_removal_unless_the_container_has_run_since(node):
    containers = node.engine.containers
    for name, started_at in (("removed", S), ("restarted", S - 1)):
        container = node.add(name, anonymous=[name])
        containers._pending.add(container.id, JournalEntry([name], started_at))
    node.add("other", anonymous=["other"])
    containers._interrupted = containers._pending.load()
    await containers.converge()
    assert node.containers == node.volumes == ["other", "restarted"]


@pytest.mark.parametrize(
    ("filters", "removed"),
    [
        ({}, "created labeled new"),
        ({"label": ["app=web"]}, "labeled"),
        ({"label": ["app=web", "tier"]}, ""),
        ({"label": ["app=db"]}, ""),
        ({"label!": ["app"]}, "created new"),
        ({"until": ["50"]}, "created labeled"),
        ({"name": ["new"]}, ""),
    ],
)
async def test_a_prune_removes_the_stopped_containers_that_it_selects_and_no_volume(node, filters, removed):
    for status in ("created", "running", "paused", "restarting"):
        node.add(status, status)
    node.add("labeled", anonymous=["own"], labels={"app": "web"})
    node.add("new", created_s=100)
    before = set(node.containers)
    await node.send("POST /containers/prune", **filters)
    assert (sorted(before - set(node.containers)), node.volumes) == (removed.split(), ["own"])


def test_a_volume_with_options_or_a_damaged_record_is_never_pruned():
    volumes = [
        Volume("a", None, 0, {}, {}),
        Volume("b", None, 0, {}, {"type": "nfs"}),
        Volume("c", None, 0, {}, {}, True),
    ]
    assert [volume.is_prunable(Filters({}), with_named=True) for volume in volumes] == [True, False, False]


@pytest.mark.parametrize(
    ("path", "filters", "removed"),
    [
        ("/volumes/prune", {}, "anonymous"),
        ("/v1.42/volumes/prune", {"all": ["false"]}, "anonymous"),
        ("/v1.41/volumes/prune", {}, "anonymous labeled"),
        ("/volumes/prune", {"all": ["true"]}, "anonymous labeled"),
        ("/volumes/prune", {"all": ["true"], "label": ["app"]}, "labeled"),
        ("/volumes/prune", {"all": ["true"], "label!": ["app"]}, "anonymous"),
        ("/volumes/prune", {"label": ["app"]}, ""),
        ("/volumes/prune", {"until": ["1h"]}, ""),
        ("/volumes/prune?dry-run=1", {}, ""),
    ],
)
async def test_a_prune_removes_only_unused_volumes_and_named_ones_only_with_all(node, path, filters, removed):
    node.add("stopped", anonymous=["used"], named=["data"])
    for name, labels in (("anonymous", {ANONYMOUS: ""}), ("labeled", {"app": "web"}), ("damaged", {ANONYMOUS: ""})):
        node.engine.volumes.create(name, labels, {})
    (node.engine.state_dir / "volumes/damaged/volume.json").write_text("{")
    before = set(node.volumes)
    await node.send(f"POST {path}", **filters)
    assert sorted(before - set(node.volumes)) == removed.split()


async def test_a_volume_that_a_container_uses_or_may_use_is_not_removed(node):
    node.add("stopped", named=["data"])
    node.engine.volumes.create("anonymous", {ANONYMOUS: ""}, {})
    node.engine.containers.unreadable.append("containers/damaged")
    assert await node.send("DELETE /volumes/data?force=1") == await node.send("POST /volumes/prune") == 409
    assert node.volumes == ["anonymous", "data"]


async def test_a_volume_without_a_record_is_anonymous_only_if_its_name_is_random(node):
    for name in ("data", "a" * 64):
        (node.engine.state_dir / "volumes" / name / "_data").mkdir(parents=True)
    await node.send("POST /volumes/prune")
    assert node.volumes == ["data"]


async def test_recovery_removes_only_what_a_creation_or_a_removal_has_left(node):
    directory = node.engine.state_dir / "volumes"
    kept = ["moved/backup/db", "moved/volume.json", "plain/_data/db", "~copy/volume.json"]
    for name in (*kept, "half/volume.json", ".removed-1/_data/db"):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("{}")
    await node.engine.volumes.recover()
    assert sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()) == kept


@pytest.mark.parametrize(
    ("tags", "name", "user", "force", "expected"),
    [
        ("a", "a", None, False, "deleted"),
        ("a b", "a", "running", False, "untagged"),
        ("a", "a", "exited", False, "must force"),
        ("a", "a", "exited", True, "deleted"),
        ("a", "a", "running", True, "untagged"),
        ("a", IMAGE_ID, "paused", True, "cannot be forced"),
        ("a", IMAGE_ID, "exited", False, "stopped container"),
        ("a", "111111", None, False, "deleted"),
        ("a b", IMAGE_ID, None, False, "multiple repositories"),
        ("a b", IMAGE_ID, "exited", True, "deleted"),
    ],
)
def test_rmi_deletes_an_image_only_with_its_last_tag_and_never_under_a_running_container(
    tags, name, user, force, expected
):
    image = pb.Image(id=IMAGE_ID, repo_tags=[f"docker.io/library/{tag}:latest" for tag in tags.split()])
    containers = [container_of("other", "running", image="sha256:2"), *([container_of("user", user)] if user else [])]
    if expected in ("deleted", "untagged"):
        assert plan_removal(image, name, containers, force) == ([] if expected == "deleted" else image.repo_tags[:1])
    else:
        with pytest.raises(Conflict, match=expected):
            plan_removal(image, name, containers, force)


@pytest.mark.parametrize(("name", "untagged"), [("web:1", ["web:1"]), ("db:1", ["db:1", f"db@{IMAGE_ID}"])])
async def test_rmi_of_one_tag_removes_a_digest_only_with_the_last_tag_of_its_repository(node, name, untagged):
    def full(*names):
        return [f"docker.io/library/{name}" for name in names]

    digests = full(f"web@{IMAGE_ID}", f"db@{IMAGE_ID}")
    image = pb.Image(id=IMAGE_ID, repo_tags=full("web:1", "web:2", "db:1"), repo_digests=digests)
    node.engine.images.Inspect.return_value = pb.InspectResponse(image=image)
    assert await node.send(f"DELETE /images/{name}") == 200
    requests = [call.args[0] for call in node.engine.images.Remove.mock_calls]
    assert requests == [pb.RemoveRequest(image=name, untag=True) for name in full(*untagged)]


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, [(False, ["new", "old"])]),
        ({"dangling": ["true"]}, [(False, ["new", "old"])]),
        ({"dangling": ["false"]}, [(True, ["new", "old"])]),
        ({"until": ["50"]}, [(False, ["old"])]),
        ({"label": ["app"]}, [(False, ["new"])]),
        ({"label!": ["app"]}, [(False, ["old"])]),
        ({"label": ["none"]}, []),
    ],
)
async def test_an_image_prune_names_only_unused_images_and_never_sends_the_request_for_all(node, filters, expected):
    node.add("stopped")
    images = [
        pb.Image(id=IMAGE_ID),
        pb.Image(id="new", created_s=100, labels={"app": ""}),
        pb.Image(id="old", created_s=1),
    ]
    service = node.engine.images
    service.List.return_value, service.Prune.return_value = pb.ListResponse(images=images), pb.PruneResponse()
    await listing.prune(node.engine, Filters(filters))
    assert [(call.args[0].all, call.args[0].images) for call in service.Prune.mock_calls] == expected


async def test_a_build_cache_prune_that_selects_nothing_does_not_send_the_request_for_all(node):
    node.engine.images.ListBuildCache.return_value = pb.ListBuildCacheResponse()
    assert await node.send("POST /build/prune") == 200
    assert not node.engine.images.Prune.called


async def test_only_an_unused_network_that_a_user_has_created_is_removed(node):
    networks = node.engine.networks
    catalog = networks.catalog
    catalog.bridges.remove = AsyncMock()
    catalog._directory.mkdir()
    for name, labels in (("used", {}), ("unused", {}), ("labeled", {"keep": ""})):
        catalog._by_name[name] = from_request(decode({"Name": name, "Labels": labels}, NetworkCreate), f"id-{name}", S)
        catalog._path(catalog.get(name)).touch()
    networks._members["id-web"] = SimpleNamespace(networks=[catalog.get("used")])
    networks.members = lambda network: []
    before = {network.name for network in catalog.all()}
    assert [await node.send(f"DELETE /networks/{name}") for name in ("used", "bridge")] == [403, 403]
    await node.send("POST /networks/prune", **{"label!": ["keep"]})
    assert before - {network.name for network in catalog.all()} == {"unused"}


async def test_a_prune_reports_the_containers_that_were_older_than_its_limit(node):
    node.add("old", created_s=49)
    node.add("running", "running")
    node.add("new", created_s=50)
    for expected in (["id-old"], None):
        async with node.http.post("/containers/prune", params={"filters": '{"until": ["50"]}'}) as response:
            assert (await response.json())["ContainersDeleted"] == expected
    node.engine.cri.ContainerStats.assert_called_once_with(cri.ContainerStatsRequest(container_id="cri-old"))
    node.engine.images.Inspect.assert_called_once_with(pb.InspectRequest(image=IMAGE_ID))


@pytest.mark.parametrize(("deleted", "rows"), [(["old", "layer"], [{"Deleted": "old"}]), ([], None)])
async def test_an_image_prune_spares_artifacts_and_reports_only_images(node, deleted, rows):
    service = node.engine.images
    service.List.return_value = pb.ListResponse(images=[{"id": "old"}, {"id": "chart", "artifact_type": "helm"}])
    service.Prune.return_value = pb.PruneResponse(deleted=deleted)
    assert (await listing.prune(node.engine, Filters({})))["ImagesDeleted"] == rows
    assert service.Prune.call_args.args[0].images == ["old"]


async def test_a_volume_that_is_replaced_while_a_prune_measures_it_stays(node, monkeypatch):
    volumes = node.engine.volumes
    measured = []

    async def replace(volume):
        measured.append(volume.name)
        await volumes.remove(volume.name)
        volumes.create(volume.name, {}, {})
        return 0

    node.add("stopped", anonymous=["used"])
    volumes.create("named", {}, {})
    volumes.create("replaced", {ANONYMOUS: ""}, {})
    monkeypatch.setattr(Volume, "size_bytes", replace)
    assert await volumes.prune(Filters({}), with_named=False) == ([], 0)
    assert measured == ["replaced"]


async def test_other_files_among_the_volumes_are_neither_listed_nor_removed(node):
    (node.engine.state_dir / "volumes/~copy/_data").mkdir(parents=True)
    (node.engine.state_dir / "volumes/notes").touch()
    await node.engine.volumes.recover()
    assert node.volumes == []
    with pytest.raises(NotFound):
        await node.engine.volumes.remove("~copy")


async def test_the_removal_of_a_volume_is_announced(node, monkeypatch):
    node.engine.volumes.create("data", {}, {})
    monkeypatch.setattr(node.engine.events, "publish", publish := MagicMock())
    await node.engine.volumes.remove("data")
    publish.assert_called_once_with("volume", "destroy", "data", {"driver": "local"})


async def test_a_volume_is_unmounted_only_when_its_last_user_has_stopped(node, monkeypatch):
    unmounted = []
    monkeypatch.setattr("knarr.cri_runtime.engine.volumes._mount", lambda *_: None)
    monkeypatch.setattr("knarr.cri_runtime.engine.volumes.unmount", lambda path: unmounted.append(path.parent.name))
    volumes = node.engine.volumes
    for name in ("idle", "starting", "used"):
        volumes.create(name, {}, {"type": "tmpfs", "device": "tmpfs"})
    node.add("stopped", named=["idle", "used", "plain"])
    running = node.add("running", "running", named=["used"])
    await volumes.mount("starting", "id-starting")
    await volumes.mount("used", running.id)
    await volumes.recover()
    assert unmounted == ["idle"]
    other = node.add("other", "running", named=["used"])
    await volumes.unmount("used", running.id)
    assert unmounted == ["idle"]
    running.state.status = "exited"
    await volumes.unmount("used", other.id)
    assert unmounted == ["idle", "used"]


async def test_recovery_changes_no_files_in_a_volume_that_may_be_mounted_from_elsewhere(node, monkeypatch):
    settled = []
    monkeypatch.setattr("knarr.cri_runtime.engine.volumes.settle_volume", lambda path: settled.append(path.parent.name))
    for name, options in {"plain": {}, "damaged": {}, "mounted": {"type": "tmpfs", "device": "tmpfs"}}.items():
        node.engine.volumes.create(name, {}, options)
    (node.engine.state_dir / "volumes/damaged/volume.json").write_text("{")
    await node.engine.volumes.recover()
    assert settled == ["plain"]
