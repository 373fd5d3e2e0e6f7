"""Validation of webhook configurations: the error messages and their order."""

from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.validation import validate

RULE = {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}


def error_messages(**hook: Any) -> list[str]:
    base = {"name": "a.b.c", "clientConfig": {"url": "https://a/b"}, "sideEffects": "None"}
    obj = from_json(
        {
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "x"},
            "webhooks": [{**base, "admissionReviewVersions": ["v1"], "rules": [RULE], **hook}],
        }
    )
    set_defaults(obj)
    return [f"{cause.field.removeprefix('webhooks[0].')}: {cause.message}" for cause in validate(obj)]


def at(path: str) -> dict[str, Any]:
    return {"service": {"name": "s", "namespace": "n", "path": path}}


@pytest.mark.parametrize(
    ("hook", "wrong"),
    [
        ({}, []),
        ({"clientConfig": at("/v1/check/")}, []),
        (
            {"name": "a.b"},
            ['name: Invalid value: "a.b": should be a domain with at least three segments separated by dots'],
        ),
        ({"clientConfig": at("//")}, ['clientConfig.service.path: Invalid value: "//": segment[0] may not be empty']),
        (
            {"clientConfig": {"url": "http://me@a/b?c"}},
            [
                "clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; "
                "desired format: https://host[/path]",
                'clientConfig.url: Invalid value: "me": user information is not permitted in the URL',
                'clientConfig.url: Invalid value: "c": query parameters are not permitted in the URL',
            ],
        ),
        (
            {"sideEffects": "Some", "rules": [{**RULE, "resources": ["*", "pods"]}]},
            [
                'rules[0].resources: Invalid value: ["*","pods"]: '
                "if '*' is present, must not specify other resources without subresources",
                'sideEffects: Unsupported value: "Some": supported values: "None", "NoneOnDryRun"',
            ],
        ),
        (
            {"admissionReviewVersions": ["v7", "v7"]},
            [
                'admissionReviewVersions[1]: Invalid value: "v7": duplicate version',
                'admissionReviewVersions: Invalid value: ["v7","v7"]: must include at least one of v1, v1beta1',
            ],
        ),
    ],
)
def test_webhooks_are_validated_as_in_kubernetes(hook: dict[str, Any], wrong: list[str]) -> None:
    assert error_messages(**hook) == wrong
