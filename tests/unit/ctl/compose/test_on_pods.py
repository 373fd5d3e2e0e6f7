"""Which copy of a project ``ctl compose`` acts on, and what it may create and delete on pods."""

from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest
from knarr.ctl.dev.targets.pods.compose.continuity import add_claim
from knarr.ctl.docker.compose.pods import lookup, manifests, one_off
from knarr.ctl.docker.compose.pods.choice import Copy, choose_place, find_copy, group_copies
from knarr.ctl.docker.compose.pods.project import PodProject
from knarr.ctl.docker.compose.pods.services import require_same_data, wait_for
from knarr.ctl.projects.compose.local import LocalConversion

from knarr.containers.dev_projects import Record, remove_record, write_record
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.encode import to_json
from knarr.cri_runtime.engine.second_copies import missing_container_advice, second_copy_warnings
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets import down
from knarr.ctl.docker.compose import group
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli, parser
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.compose.security import network_policy
from knarr.ctl.projects.origin import Identity, Origin, format_annotation, project_id
from knarr.ctl.projects.ownership import Mark
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.core_v1_pb2 import Pod

HERE, OTHER, GONE = Path("/a/shop"), Path("/b/shop"), Path("/c/old")
IDENTITIES = {HERE: Identity("1", "1"), OTHER: Identity("2", "2"), GONE: Identity(), HERE / "ops": Identity("3", "3")}


def copy_of(directory=HERE, namespace="default", is_deployed=True, identity=None):
    mark = Mark(project_id(directory, namespace), format_annotation(directory, identity or IDENTITIES[directory]))
    return Copy(directory.name, namespace, mark, is_deployed)


def find(copies, name="shop", directories=(HERE,), is_by_name=False):
    return find_copy(copies, name, [Origin(path, "default") for path in directories], IDENTITIES, is_by_name)


def test_a_project_is_found_by_its_directory_and_name():
    own, other, staging = copy_of(), copy_of(OTHER, "b"), copy_of(namespace="staging")
    assert find([other, staging, own]) == (own, "")
    assert find([own], directories=[HERE / "ops", HERE]) == (own, "")
    assert find([own, staging], "shop-staging") == (staging, "")
    assert find([copy_of(is_deployed=False), staging]) == (staging, "")
    assert find([other], is_by_name=True) == (other, "")
    assert find([other], "blog") == (None, "")
    for choice in (find([other]), find([own], "tests")):
        assert choice.copy is None and "separate containers and data" in choice.warning


@pytest.mark.parametrize(
    ("copies", "problem"),
    [
        ([copy_of(namespace="a"), copy_of(namespace="b")], "-p shop-a .* or -p shop-b"),
        ([copy_of(identity=Identity("9", "9"))], "another directory was at this path"),
        ([copy_of(GONE, identity=IDENTITIES[HERE])], "was renamed"),
    ],
)
def test_no_copy_is_guessed(copies, problem):
    with pytest.raises(CtlError, match=problem):
        find(copies)


@pytest.mark.parametrize(
    ("is_deployed", "is_on_engine", "uses_pods"),
    [(True, False, True), (False, False, True), (True, True, True), (False, True, False)],
)
def test_data_in_both_places_causes_a_warning(is_deployed, is_on_engine, uses_pods):
    copy, warning = choose_place(copy_of(is_deployed=is_deployed), is_on_engine)
    assert (bool(copy), "--run-on" in warning) == (uses_pods, is_on_engine)


@pytest.fixture
def converted(project):
    def objects(fields):
        text = f"services: {{db: {{image: db, {fields}}}}}\nvolumes: {{data: , scratch: }}"
        return manifests.objects_of("db", [*LocalConversion(project(text, {"conf": "x"})).objects.values()])

    return objects


def test_only_converted_workloads_make_a_compose_project(converted):
    workload, claim = map(from_json, converted("volumes: ['data:/data']")[:2])
    workload.metadata.labels[PROJECT] = claim.metadata.labels[PROJECT] = "id"
    assert [copy.is_deployed for copy in group_copies([workload, claim]) + group_copies([claim])] == [True, False]
    workload.spec.template.spec.ClearField("enableServiceLinks")
    assert group_copies([workload, claim]) == []


@pytest.mark.parametrize(
    ("fields", "is_refused"),
    [("volumes: ['data:/data']", False), ("volumes: ['scratch:/data']", True), ("tmpfs: /data", True), ("", True)],
)
def test_a_dependency_with_other_volumes_is_not_used(converted, fields, is_refused):
    live = converted("volumes: ['data:/data']")[0]
    add_claim(live, "/declared-by-the-image")
    with pytest.raises(CtlError, match="other data at /data") if is_refused else nullcontext():
        require_same_data("db", converted(fields)[0], to_json(from_json(live)), "ctl dev")


@pytest.mark.parametrize("condition", ["started", "completed_successfully", "healthy"])
def test_a_dependency_that_exited_with_0_is_not_healthy(converted, condition):
    workload = from_json(converted("")[0])
    pod = Pod(spec=workload.spec.template.spec)
    pod.status.containerStatuses.add(name="db").state.terminated.SetInParent()
    pods = MagicMock(workloads=lambda: {"db": workload}, pods_of=lambda name: [pod])
    with pytest.raises(CtlError, match=r"exited \(0\)") if condition == "healthy" else nullcontext():
        wait_for(pods, "db", f"service_{condition}", timeout_s=0)


def test_a_failed_one_off_pod_is_not_explained_by_its_stopped_sandbox(monkeypatch):
    pod = Pod(status={"phase": "Failed", "containerStatuses": [{"name": "db"}]}, spec={"containers": [{"name": "db"}]})
    pod.status.conditions.add(type="PodReadyToStartContainers", message="pod sandbox is not ready")
    pod.status.conditions.add(type="Initialized", message="containers with incomplete status: [init]")
    monkeypatch.setattr(one_off, "run_blocking", lambda request: pod)
    with pytest.raises(CtlError, match="did not start: containers with incomplete status"):
        one_off._wait_until_started(MagicMock(), "db-run")


def test_a_one_off_pod_shares_only_the_named_volumes(converted):
    workload, *others = converted("volumes: ['data:/data', './conf:/conf:ro', /anonymous]")
    add_claim(workload, "/anonymous")
    pod, file = manifests.one_off_objects("db-run", workload, others)
    assert pod["metadata"]["labels"]["app"] == "db-run"
    assert (file["metadata"]["name"], file["data"]) == ("db-run-1", {"content": "x"})
    assert pod["spec"]["volumes"] == [
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "conf", "configMap": {"name": "db-run-1"}},
        {"name": "anonymous", "emptyDir": {}},
    ]


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        ({}, "init serve"),
        ({"command": ["a"]}, "init a"),
        ({"entrypoint": ["b"]}, "b"),
        ({"entrypoint": [], "command": ["a"]}, "a"),
    ],
)
def test_the_command_is_combined_with_that_of_the_image(service, expected):
    assert manifests.command_of(service, {"config": {"Entrypoint": ["init"], "Cmd": ["serve"]}}) == expected.split()


@pytest.mark.parametrize(
    ("service", "isolated", "selected"),
    [("web", ["db"], ["db"]), ("web", [], []), ("db", ["db"], ["run", "db"]), ("outsider", ["db"], [])],
)
def test_a_one_off_pod_has_the_network_access_of_its_service(project, service, isolated, selected):
    loaded = project(
        "services: {db: {image: a, networks: [back]}, web: {image: a, networks: [back, default]}, outsider: {image: a}}"
        "\nnetworks: {back: {internal: true}}"
    )
    policies = manifests.one_off_policies("run", service, [network_policy(loaded, "db", str)], isolated)
    assert [policy["spec"]["podSelector"]["matchLabels"]["app"] for policy in policies] == selected
    for policy in policies[-1:]:
        assert policy["spec"]["ingress"] == [{"from": [{"podSelector": {"matchLabels": {"app": "run"}}}]}]


@pytest.fixture
def compose(project, monkeypatch, tmp_path):
    """Run a command for a project whose services db and worker are on pods, although its file defines only db."""
    monkeypatch.chdir(project("services: {db: {build: .}}").directory)
    pods = PodProject(MagicMock(), None, copy_of())
    pods.workloads = lambda: {"db": None, "worker": None}
    pods.containers = lambda _: []
    monkeypatch.setattr(group.Session, "locate", lambda self, _: vars(self).update(pods=pods) or pods)
    monkeypatch.setattr(group.Session, "client", None)
    monkeypatch.setattr(group.Session, "_listing", None)
    monkeypatch.setattr(down, "take_down", MagicMock())

    def run(line, project_name=""):
        context = MagicMock(of_compose={"files": (), "project_name": project_name})
        command, _, values = parser.read(cli.Group("", group.compose.commands), line.split(), lambda: context)
        command.run(context, **values)

    return run


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        *((line, "run 'ctl dev'") for line in ("up", "up -d db", "up --watch", "watch", "create", "scale db=2")),
        *((line, "'ctl compose rm --stop") for line in ("kill", "pause", "unpause", "down db")),
        ("rm -fsv", "--reset SERVICE"),
        ("down --remove-orphans -v", "ctl dev --down --volumes --run-on pods"),
        ("down --remove-orphans --rmi all", "omit --rmi"),
        ("down", "do not define its service worker"),
    ],
)
def test_a_command_that_cannot_act_on_pods_names_one_that_can(compose, line, advice):
    with pytest.raises(CtlError, match=advice):
        compose(line)
    down.take_down.assert_not_called()


def test_only_rm_deletes_the_files_of_a_container(compose, monkeypatch):
    template = {"spec": {"containers": [{"name": "db"}]}}
    db = Deployment(metadata={"name": "db"}, spec={"replicas": 1, "template": template})
    monkeypatch.setattr(PodProject, "deployments", lambda *_: [db])
    monkeypatch.setattr(PodProject, "pods_of", lambda *_: [])
    monkeypatch.setattr(PodProject, "scale", scale := MagicMock())
    with pytest.raises(CtlError, match="'ctl compose rm --stop --force db'"):
        compose("stop")
    with pytest.raises(CtlError, match="'ctl compose rm --stop --force db && ctl compose start db'"):
        compose("restart db")
    compose("rm --force")
    monkeypatch.setattr(PodProject, "exited", lambda *_: [db])
    with pytest.raises(CtlError, match="To recreate it anyway"):
        compose("start")
    scale.assert_not_called()
    compose("rm --stop --force db")
    scale.assert_called_once_with("db", 0)


def test_down_needs_the_directory_and_keeps_all_data(compose):
    with pytest.raises(CtlError, match="in its directory"):
        compose("down --remove-orphans", project_name="shop")
    compose("down --remove-orphans")
    assert [call.args[-2:] for call in down.take_down.call_args_list] == [(False, "pods")]


SHOP = "services: {db: {image: db, volumes: ['data:/data']}, web: {image: web}}\nvolumes: {data: {}}"


@pytest.mark.parametrize(
    ("text", "namespace", "is_on_engine", "is_deleted"),
    [
        (SHOP, "default", False, True),
        (SHOP, "default", True, False),
        (SHOP, "staging", False, False),
        (SHOP.replace("data", "scratch"), "default", False, False),
        (SHOP.replace("{}", "{name: scratch}"), "default", False, False),
        (SHOP.replace("{}", "{name: shop_data, external: true}"), "default", False, False),
        (SHOP.replace("image: db", "image: db, profiles: [p]"), "default", False, False),
        (SHOP.replace("web", "other"), "default", False, False),
    ],
)
def test_down_deletes_volumes_only_if_compose_would_delete_them_all(
    project, monkeypatch, text, namespace, is_on_engine, is_deleted
):
    documents = LocalConversion(project(SHOP)).objects
    claims = [documents["PersistentVolumeClaim", "data"], add_claim(documents["Deployment", "web"], "/uploads")]
    workloads = {name: from_json(documents["Deployment", name]) for name in ("db", "web")}
    monkeypatch.setattr(lookup, "group_copies", lambda _: [copy_of(namespace=namespace)])
    monkeypatch.setattr(lookup, "read_identity", lambda path: IDENTITIES.get(path, Identity()))
    monkeypatch.setattr(lookup, "_is_on_engine", lambda *_: is_on_engine)
    monkeypatch.setattr(down, "take_down", MagicMock())
    context = MagicMock(**{"target.return_value.namespace": "default"})
    pods = lookup.find_on_pods(context, MagicMock(), "shop", HERE, False, print)
    pods.workloads = lambda: workloads
    pods.objects = AsyncMock(**{"own_objects.return_value": [*workloads.values(), *map(from_json, claims)]})
    with nullcontext() if is_deleted else pytest.raises(CtlError, match="--down --volumes"):
        pods.down(project(text), (), deletes_data=True, removes_orphans=True)
    assert [call.args[-2:] for call in down.take_down.call_args_list] == [(True, "pods")] * is_deleted


@pytest.mark.parametrize("reason", ["Completed", "Error", "OOMKilled", "StartError"])
def test_a_one_off_pod_has_started_if_its_program_has_run(reason):
    status = {"phase": "Failed", "containerStatuses": [{"name": "web", "state": {"terminated": {"reason": reason}}}]}
    pod = Pod(spec={"containers": [{"name": "web"}]}, status=status)
    pods = MagicMock(**{"client.get": AsyncMock(return_value=pod)})
    with pytest.raises(CtlError, match="did not start") if reason == "StartError" else nullcontext():
        one_off._wait_until_started(pods, "run")


def test_the_engine_says_which_service_replaces_a_missing_container(tmp_path):
    (tmp_path / "kubelet").mkdir()
    write_record(tmp_path, "id", Record("shop", str(HERE), "default", {"backend": "web"}))
    assert missing_container_advice(tmp_path, "backend").endswith("'ctl compose exec web' in /a/shop")
    assert missing_container_advice(tmp_path, "web") == ""


def test_the_record_of_a_project_is_used_when_the_cluster_cannot_be_asked(tmp_path, project):
    loaded = project("services: {db: {image: db}}")
    own = {labels.PROJECT: "shop", labels.DIRECTORY: str(loaded.directory)}
    context = MagicMock(of_compose={}, **{"layout.state_dir": tmp_path, "layout.config": tmp_path / "config"})
    (tmp_path / "kubelet").mkdir()
    write_record(tmp_path, "id", Record("shop", str(loaded.directory), "default"))
    assert "Second copy" in second_copy_warnings(tmp_path, own)[0]
    for change in ({labels.PROJECT: "tests"}, {labels.DIRECTORY: "/other/shop"}, {PROJECT: "id"}):
        assert second_copy_warnings(tmp_path, own | change) == []
    with pytest.raises(CtlError, match="run 'ctl up'"):
        group.Session(context).locate(loaded)
    remove_record(tmp_path, "id")
    assert (group.Session(context).locate(loaded), second_copy_warnings(tmp_path, own)) == (None, [])
