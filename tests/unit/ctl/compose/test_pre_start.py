"""What ``pre_start`` hooks inherit and how keys that are newer than knarr are reported."""

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.convert import Conversion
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


@pytest.mark.parametrize(
    "fields", ["use_api_socket: true", "umask: '022'", "networks: {default: {use_service_name_alias: false}}"]
)
def test_convert_names_a_key_that_it_drops(project, fields):
    loaded = project(web(fields))
    [note] = Conversion(loaded).notes
    assert fields.partition(":")[0] in note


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
