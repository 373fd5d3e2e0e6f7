"""Where built images are inserted besides containers, and which strings must stay as they are."""

import json
from copy import deepcopy

import pytest
from support.dev_plans import plan_of, pod

from knarr.control.api.pods.images import images_of
from knarr.control.api.serialization.decode import from_json
from knarr.ctl.dev.targets.pods.templates import Version, insert_references, prepare

BUILDERS = {"docker.io/library/api": "api", "registry.example/me/api": "api"}
NEW = "api:dev-1"


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def insert(document, version=None):
    document = deepcopy({"metadata": {"name": "a"}, **document})
    insert_references([document], BUILDERS, {"api": version or Version(NEW, "")})
    return document


def variables(**values):
    return {"env": [{"name": name, "value": value} for name, value in values.items()]}


def with_container(**fields):
    document = json.loads(pod("a", "other"))
    document["spec"]["containers"][0] |= fields
    return document


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({"templates": [{"container": {"image": "api"}}]}, {"templates": [{"container": {"image": NEW}}]}),
        ({"sidecarImage": "docker.io/library/api:3"}, {"sidecarImage": NEW}),
        ({"images": ["api", "other"]}, {"images": [NEW, "other"]}),
        ({"image": "api", "imagePullPolicy": "Always"}, {"image": NEW, "imagePullPolicy": "IfNotPresent"}),
        ({"image": {"repository": "api", "tag": 1}}, {"image": {"repository": "api", "tag": "dev-1"}}),
        (
            {"image": {"registry": "registry.example", "repository": "me/api", "tag": ""}},
            {"image": {"registry": "docker.io", "repository": "library/api", "tag": "dev-1"}},
        ),
        (variables(WORKER_IMAGE="api", RELATED_IMAGE_A="api:x"), variables(WORKER_IMAGE=NEW, RELATED_IMAGE_A=NEW)),
        (variables(A="api:1.2", B="registry.example/me/api:main"), variables(A=NEW, B=NEW)),
        (variables(JOB_IMAGE="api", JOB_IMAGE_TAG="1"), variables(JOB_IMAGE="api", JOB_IMAGE_TAG="dev-1")),
        ({"args": ["--image=api", "--agent-image", "api"]}, {"args": [f"--image={NEW}", "--agent-image", NEW]}),
        ({"run": "a --image=api && b --image=api:2"}, {"run": f"a --image={NEW} && b --image={NEW}"}),
        ({"file": 'image: "api"\nhost: api\n'}, {"file": f'image: "{NEW}"\nhost: api\n'}),
    ],
)
def test_a_built_image_is_inserted(spec, expected):
    assert insert({"apiVersion": "a.test/v1", "kind": "Flow", "spec": spec})["spec"] == expected


@pytest.mark.parametrize(
    "fields",
    [
        variables(HOST="api", UPSTREAM="api:8080", URL="http://api:80/image", IMAGE_SERVICE="api"),
        {"args": ["api", "api:app", "npm run api:dev", "--name=api", "--image-host=api"]},
        variables(IMAGE=f"api@sha256:{'0' * 64}", OTHER_IMAGE="me/api", REPOSITORY="registry.example/me/api"),
        {"image": "api"},
    ],
)
def test_other_strings_and_the_image_of_a_container_stay(fields):
    document = with_container(**fields)
    document["metadata"]["labels"] = {"image": "api"}
    assert insert(document) == document


def test_a_value_that_a_yaml_alias_repeats_is_replaced_once():
    arguments = ["--image=api"]
    spec = insert({"apiVersion": "a.test/v1", "kind": "Flow", "spec": {"a": arguments, "b": arguments}})["spec"]
    assert spec == {"a": [f"--image={NEW}"], "b": [f"--image={NEW}"]}


def test_pods_that_no_sync_reaches_get_the_image_with_the_synced_files():
    version = Version(NEW, "", "synced:1")
    template = {"spec": {"containers": [{"name": "a", "image": "api"}]}}
    spec = {"jobTemplate": {"spec": {"template": template}}}
    cron_job = {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "a"}, "spec": spec}
    operator = insert(with_container(image="api", **variables(IMAGE="api")), version)
    prepare([cron_job, operator], "p", lambda _: "api", {"api": version})
    assert template["spec"]["containers"][0]["image"] == "synced:1"
    assert images_of(from_json(operator)) == {NEW, "synced:1"}


def test_an_image_in_a_config_map_is_in_use_and_is_not_removed():
    settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"JOB_IMAGE": "api"}}
    insert_references([settings, operator := with_container()], BUILDERS, {"api": Version(NEW, "")})
    assert settings["data"] == {"JOB_IMAGE": NEW}
    assert images_of(from_json(operator)) == {"other", NEW}


@pytest.mark.parametrize("flags", [[], ["manager=.", "agent=agent"]])
def test_an_image_that_only_a_variable_names_is_built(flags):
    operator = with_container(image="me/manager:1", **variables(AGENT_IMAGE="me/agent:1", OWN_IMAGE="me/manager"))
    plan = plan_of({"Dockerfile": "", "agent/Dockerfile": "", "k8s/a.yaml": json.dumps(operator)}, images=flags)
    assert sorted(plan["deploy"][0]["images"]) == ["me/agent:1-dev", "me/manager:1-dev"]
    assert len(plan["build"]) == 2


def test_a_string_that_may_be_a_built_image_is_reported():
    operator = with_container(image="me/manager:1", **variables(HELPER="me/manager"))
    [message] = plan_of({"Dockerfile": "", "k8s/a.yaml": json.dumps(operator)})["messages"]
    assert "pod/a: me/manager in HELPER is not replaced" in message
