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


def secret(**data):
    return [manifest("Secret", "login", stringData=data)]


@pytest.mark.parametrize(("added", "expected"), [("word", "-----BEGIN 1"), ("-----BEGIN KEY", "-----BEGIN 2")])
def test_a_certificate_is_kept_unless_the_chart_needs_a_new_key(added, expected):
    first, second = (secret(crt=f"-----BEGIN {seed}", added=f"{added}{seed}") for seed in (2, 3))
    assert login(keep_values(first, second, deployed(secret(crt="-----BEGIN 1"), "same"), "same"))["crt"] == expected


def test_a_replaced_value_outside_of_a_secret_causes_no_warning():
    old, first, second = ([manifest("ConfigMap", "a", data={"hash": text})] for text in ("$1", "$22", "$33"))
    result = keep_values(first, second, deployed(old, ""), "new")
    assert result.documents == first and not result.kept and not result.changed


def test_values_are_kept_although_the_number_of_objects_is_random():
    first = [manifest("ConfigMap", "fixed"), manifest("ConfigMap", "sometimes"), *secret(a="word2")]
    result = keep_values(first, [*secret(a="word3"), first[0]], deployed(secret(a="word1"), "same"), "same")
    assert {key.name for key in result.random} == {key.name for key in result.kept} == {"login"}


def test_a_binary_value_is_kept():
    old, first, second = ([manifest("Secret", "a", data={"key": text})] for text in ("/w==", "/g==", "/Q=="))
    assert keep_values(first, second, deployed(old, "same"), "same").documents == old


def test_a_first_deployment_uses_the_first_values():
    assert login(keep_values(secret(a="word2"), secret(a="word3"), {}, "new")) == {"a": "word2"}


def test_a_variable_is_recognized_by_its_name_and_an_argument_by_its_position():
    def pod(seed, *variables):
        env = [*variables, {"name": "TOKEN", "value": f"abc{seed}"}]
        return [manifest("Pod", "a", env=env, args=[{"key": f"xyz{seed}"}, "serve"])]

    added = {"name": "MODE", "value": "test"}
    assert keep_values(pod(2, added), pod(3, added), deployed(pod(1), "old"), "new").documents == pod(1, added)


@pytest.mark.parametrize("suffixes", [("", "x"), ("x", "")])
def test_a_value_that_is_sometimes_empty_does_not_hide_that_a_url_contains_the_password(suffixes):
    def render(seed, suffix, host):
        return secret(a=suffix, password=f"word{seed}", url=f"sql://word{seed}@{host}")

    result = keep_values(
        render(2, suffixes[0], "new"), render(3, suffixes[1], "new"), deployed(render(1, "y", "old"), ""), "new"
    )
    assert login(result)["url"] == "sql://word1@new"
