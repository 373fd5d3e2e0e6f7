"""What ``pre_start`` hooks inherit, where they can run, and how keys that are newer than knarr are reported."""

import pytest

from knarr.ctl.dev.plan.placement import choose_placement
from knarr.ctl.dev.targets.pods.compose.continuity import add_claim
from knarr.ctl.docker.compose.pods.manifests import one_off_objects
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.local import LocalConversion
from knarr.ctl.projects.watch.dependencies import awaited_build


def web(fields):
    return f"services: {{web: {{image: a, {fields}}}}}\nvolumes: {{data: {{}}}}"


def test_a_hook_inherits_the_settings_of_its_service(project):
    hooks = "[{command: [b], env_file: hook.env}, {image: other}]"
    fields = f"entrypoint: [run], user: '7', ports: ['80'], environment: [A=1, B=1], pre_start: {hooks}"
    loaded = project(web(fields), {"hook.env": "B=2"})
    first, second = loaded.pre_start_of("web")
    assert second == {"image": "other", "environment": {"A": "1", "B": "1"}, "networks": {"default": {}}}
    own = {"image": "a", "entrypoint": ["run"], "command": ["b"], "user": "7", "environment": {"A": "1", "B": "2"}}
    assert first == second | own
    assert [item["image"] for _, item in loaded.image_users()] == ["a", "other"]


def test_a_hook_waits_for_the_build_of_its_image(project):
    loaded = project("services: {web: {image: a, pre_start: [{image: b}]}, tools: {build: ., image: b}}")
    assert awaited_build(loaded, "web", ["tools"], ["tools"], []) == "tools"


def test_an_init_container_shares_all_volumes_and_is_left_out_of_run(project):
    workload = LocalConversion(project(web("volumes: [data:/a], pre_start: [{}]"))).objects["Deployment", "web"]
    add_claim(workload, "/declared")
    [hook] = workload["spec"]["template"]["spec"]["initContainers"]
    assert [mount["mountPath"] for mount in hook["volumeMounts"]] == ["/a", "/declared"]
    assert one_off_objects("once", workload, [])[0]["spec"]["initContainers"] == []


@pytest.mark.parametrize(
    ("fields", "differs"),
    [
        ("pre_start: [{command: a}]", False),
        ("scale: 2, pre_start: [{per_replica: true}]", False),
        ("scale: 2, pre_start: [{command: a}]", True),
        ("pre_start: [{volumes: [data:/a]}]", True),
        ("pre_start: [{user: postgres}]", True),
        ("volumes: [data:/a], pre_start: [{image: b}]", True),
    ],
)
def test_a_hook_that_pods_would_change_is_listed_as_a_difference(project, fields, differs):
    assert bool(choose_placement(project(web(fields))).differences) == differs


@pytest.mark.parametrize(
    "fields", ["use_api_socket: true", "umask: '022'", "networks: {default: {use_service_name_alias: false}}"]
)
def test_a_key_that_both_targets_drop_is_named_without_a_claim_of_equal_behavior(project, fields):
    loaded = project(web(fields))
    [note] = LocalConversion(loaded).notes
    assert fields.partition(":")[0] in note
    assert not choose_placement(loaded).differences


@pytest.mark.parametrize("text", ["jobs: {a: {image: a}}", "include: [jobs.yaml]"])
def test_jobs_are_ignored_with_a_warning(project, warnings, text):
    assert [*project(f"{web('')}\n{text}", {"jobs.yaml": "jobs: {a: {image: a}}"}).services] == ["web"]
    assert warnings == ["ctl compose ignores the unsupported top-level key jobs"]


@pytest.mark.parametrize(
    ("fields", "is_misplaced"), [("quantum: {a: b}", False), ("dockerfile: a", True), ("db: {image: b}", True)]
)
def test_indentation_is_blamed_only_for_what_fits_elsewhere(project, fields, is_misplaced):
    with pytest.raises(CtlError, match="upgrade knarr") as raised:
        project(web(fields))
    assert ("check its indent" in str(raised.value)) == is_misplaced
