"""What happens to the claims of a project that an earlier release ran on pods. See tests/e2e/test_old_claims.py."""

import itertools
from pathlib import Path

import pytest

from knarr.containers.dev_projects import PROJECT_LABEL, Record, read_records, remove_record, write_record
from knarr.containers.id_sharing import record_path
from knarr.control.api.pods.annotations import KEEP_ADDRESS
from knarr.control.api.serialization.documents import from_json
from knarr.cri_runtime.engine.second_copies import second_copy_warnings
from knarr.ctl.local.backup import volume_copies
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.compose.export import Export
from knarr.ctl.projects.names import anonymous_claim, moved_volume
from knarr.ctl.projects.old_claims.decisions import Action, Facts, decide, find_destination, is_compose_pod
from knarr.trees.keep import Keep


@pytest.mark.parametrize(
    ("facts", "action"),
    [
        (Facts(), Action.COPY),
        (Facts(volume_has_data=True), Action.CONFLICT),
        (Facts(volume_has_data=True, is_running=True), Action.CONFLICT),
        (Facts(volume_has_data=True, is_copied=True), Action.NOTHING),
        (Facts(volume_has_data=True, claim_has_data=False), Action.NOTHING),
        (Facts(is_running=True), Action.IN_USE),
        (Facts(is_reachable=False), Action.UNREACHABLE),
        (Facts(has_volume=False, is_reachable=False), Action.POSTPONE),
    ],
)
def test_the_action_for_a_claim(facts, action):
    assert decide(facts) is action


def test_no_data_is_overwritten_or_declared_moved_without_a_copy():
    for values in itertools.product((False, True), repeat=len(Facts._fields)):
        facts = Facts(*values)
        if decide(facts) is Action.COPY:
            assert facts.has_volume and facts.is_reachable and not (facts.volume_has_data or facts.is_running)
        assert (decide(facts) is Action.NOTHING) == (facts.is_copied or not facts.claim_has_data)


def test_each_claim_finds_its_volume(project):
    loaded = project(f"""
        services: {{my_db: {{image: a}}, {"t" * 60}: {{image: a, profiles: [p]}}}}
        volumes: {{my_rows: , files: {{name: custom}}, outer: {{external: true}}}}
    """)
    assert find_destination(loaded, "my-rows", {}) == ("shop_my_rows", "my_rows")
    assert find_destination(loaded, "files", {}) == ("custom", "files")
    assert anonymous_claim("my_db", "/data") == "my-db-data-fb941e"  # as 0.10 has named it
    for claim in (anonymous_claim("my_db", "/data"), anonymous_claim("t" * 60, "/data")):
        assert find_destination(loaded, claim, {}) == (moved_volume("shop", claim), "")
        assert find_destination(loaded, claim, {claim: "existing"}) == ("existing", "")
    for claim in ("outer", "my-db-files", anonymous_claim("gone", "/data")):
        assert find_destination(loaded, claim, {}) is None


def test_the_pods_of_converted_manifests_are_not_taken_for_old_ones(project):
    objects = Export(project("services: {a: {image: a, volumes: [/data]}}"), lambda name: {}).objects
    template = from_json(objects["Deployment", "a"]).spec.template
    assert not is_compose_pod(template)
    template.metadata.annotations[KEEP_ADDRESS] = "a"
    assert is_compose_pod(template)
    template.metadata.annotations.clear()
    required = template.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution
    required.nodeSelectorTerms.add().matchFields.add(key="metadata.name")
    assert is_compose_pod(template)
    template.spec.ClearField("enableServiceLinks")
    assert not is_compose_pod(template)


@pytest.fixture
def directories(tmp_path):
    source, target = tmp_path / "pvc-1", tmp_path / "volume/_data"
    target.mkdir(parents=True)
    source.mkdir(0o750)
    (source / "rows").write_text("tea")
    record_path(source).write_text("mapping")
    return source, target


@pytest.mark.parametrize("step", ["sync_tree", "replace_file", "rename", "sync_directory"])
def test_an_interrupted_copy_is_either_complete_or_leaves_the_volume_empty(directories, monkeypatch, step):
    def interrupt(*_):
        raise KeyboardInterrupt

    source, target = directories
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(Path if step == "rename" else volume_copies, step, interrupt)
        volume_copies.copy(source, target, Keep())
    assert volume_copies.is_copy(source, target) == volume_copies.has_files(target) == (step == "sync_directory")
    if not volume_copies.is_copy(source, target):
        volume_copies.copy(source, target, Keep())
    assert ((target / "rows").read_text(), record_path(target).read_text()) == ("tea", "mapping")
    assert target.stat().st_mode == source.stat().st_mode
    assert not volume_copies.is_copy(source.with_name("pvc-2"), target)
    volume_copies.forget(target)
    assert not volume_copies.is_copy(source, target)


def test_a_copy_never_replaces_files(directories):
    source, target = directories
    (target / "rows").write_text("rum")
    with pytest.raises(OSError, match="not empty"):
        volume_copies.copy(source, target, Keep())
    assert (target / "rows").read_text() == "rum" and not volume_copies.is_copy(source, target)
    assert not record_path(target).exists()


def test_the_engine_warns_about_a_second_copy_until_the_project_is_moved(tmp_path):
    own = {labels.PROJECT: "shop", labels.DIRECTORY: "/a/shop"}
    (tmp_path / "kubelet").mkdir()
    write_record(tmp_path, "id", record := Record("shop", "/a/shop", "default"))
    assert "Second copy" in second_copy_warnings(tmp_path, own)[0]
    for change in ({labels.PROJECT: "tests"}, {labels.DIRECTORY: "/other/shop"}, {PROJECT_LABEL: "id"}):
        assert second_copy_warnings(tmp_path, own | change) == []
    write_record(tmp_path, "id", record._replace(postponed=["rows"]))
    assert second_copy_warnings(tmp_path, own) == []
    remove_record(tmp_path, "id")
    assert read_records(tmp_path) == {}
