"""The values that a chart generates at random keep what the cluster has."""

from base64 import b64decode
from copy import deepcopy

import pytest

from knarr.ctl.dev.project.documents import key_of
from knarr.ctl.dev.targets.pods.helm.generated import annotate, hash_inputs, keep_values, may_be_random
from knarr.ctl.dev.targets.pods.objects.rules import with_encoded_data


def manifest(kind, name, **fields):
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def chart(seed, host="db", variables=()):
    password = f"password{seed}"
    pem = f"-----BEGIN {seed}"
    data = {"password": password, "url": f"sql://u:{password}@{host}", "hash": f"$2a${seed}", "crt": pem, "host": host}
    env = [*variables, {"name": "PASSWORD", "value": password}]
    return [
        manifest("Secret", "login", stringData=data),
        manifest("Pod", "web", spec={"containers": [{"name": "main", "env": env}]}),
        manifest("ConfigMap", "trust", data={"ca": pem}),
    ]


def deployed(documents, inputs):
    stored = {key_of(item): with_encoded_data(deepcopy(item)) for item in documents}
    for document in stored.values() if inputs else ():
        annotate(document, inputs, has_claims=False)
    return stored


def login(result):
    return {name: b64decode(text).decode() for name, text in result.documents[0]["data"].items()}


@pytest.mark.parametrize("recorded", ["same", ""], ids=["this release", "an earlier release"])
def test_a_restart_changes_no_value(recorded):
    result = keep_values(chart(2), chart(3), deployed(chart(1), recorded), "same")
    assert result.documents == [*map(with_encoded_data, chart(1))]
    assert len(result.kept) == 3 and not result.changed


def test_an_edit_keeps_the_password_in_all_its_copies_and_reports_what_it_cannot_keep():
    edit = {"host": "other", "variables": [{"name": "NEW", "value": "1"}]}
    result = keep_values(chart(2, **edit), chart(3, **edit), deployed(chart(1), "old"), "new")
    assert login(result) == chart(1, **edit)[0]["stringData"] | {"hash": "$2a$2", "crt": "-----BEGIN 2"}
    assert result.documents[1:] == [chart(1, **edit)[1], chart(2)[2]]
    assert result.changed == [(key_of(chart(1)[0]), "hash")]


def test_a_password_of_another_length_is_new_and_reported():
    result = keep_values(chart(20), chart(30), deployed(chart(1), "old"), "new")
    assert login(result)["password"] == "password20" and "password" in {name for _, name in result.changed}


def test_a_secret_that_outlived_its_release_gives_the_password_to_new_objects_but_not_its_certificate():
    result = keep_values(chart(2), chart(3), deployed(chart(1)[:1], "same"), "same")
    assert result.documents[1:] == [chart(1)[1], chart(2)[2]] and login(result)["crt"] == "-----BEGIN 2"


def test_deleting_the_secret_renews_the_copies_of_its_values():
    result = keep_values(chart(2), chart(3), deployed(chart(1)[1:], "same"), "same")
    assert result.documents == [*map(with_encoded_data, chart(2))]


def test_a_reference_follows_a_random_name():
    def render(seed):
        return [manifest("Secret", f"a-{seed}"), manifest("ConfigMap", "b", data={"secret": f"a-{seed}"})]

    assert keep_values(render(2), render(3), deployed(render(1), "same"), "same").documents == render(2)


def test_a_chart_is_rendered_again_only_if_it_differs_from_its_preview():
    assert may_be_random(chart(1), chart(2)) and not may_be_random(chart(1), chart(1))


def test_the_inputs_are_the_templates_and_values_but_not_the_code():
    def inputs(template="a", config=None, values=None, files=()):
        parts = {"templates": [{"name": "a.yaml", "data": template}], "values": values, "files": files}
        return hash_inputs({"chart": parts, "config": config})

    assert inputs(files=[{"name": "app.py"}]) == inputs()
    assert len({inputs(), inputs("b"), inputs(config={"a": 1}), inputs(values={"a": 1})}) == 4
