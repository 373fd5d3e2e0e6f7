"""A malformed manifest leads to a plan or to a clear error, and never to a KeyError or a TypeError."""

import json
from contextlib import suppress
from copy import deepcopy
from pathlib import Path

import pytest
from support.dev_plans import plan_of, pod, write

from knarr.ctl.dev.project.discovery.candidates import find_candidates
from knarr.ctl.lib.errors import CtlError

CONTAINER = {
    "name": "web",
    "image": "shop",
    "command": ["a"],
    "ports": [{"name": "http", "containerPort": 80}],
    "env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}, {"name": "B", "value": "b"}],
}
VOLUMES = [
    {"name": "a", "secret": {"secretName": "s", "items": [{"key": "k", "path": "k"}]}},
    {"name": "b", "persistentVolumeClaim": {"claimName": "c"}},
    {"name": "c", "hostPath": {"path": "/nowhere"}},
]
TEMPLATE = {
    "metadata": {"labels": {"app": "a"}},
    "spec": {"serviceAccountName": "a", "initContainers": [], "containers": [CONTAINER], "volumes": VOLUMES},
}
CLAIM = {"metadata": {"name": "a"}, "spec": {"storageClassName": "fast"}}
RULE = {"host": "a.test", "http": {"paths": [{"path": "/", "backend": {"service": {"name": "a"}}}]}}
SPECS = {
    "apps/v1 StatefulSet": {"template": TEMPLATE, "volumeClaimTemplates": [CLAIM]},
    "shop.test/v1 Rollout": {"template": TEMPLATE},
    "shop.test/v1 Service": {"type": "a", "selector": {"app": "a"}, "ports": [{"port": 80}]},
    "v1 Service": {"type": "NodePort", "selector": {"app": "a"}, "ports": [{"port": 80}]},
    "networking.k8s.io/v1 Ingress": {"ingressClassName": "nginx", "rules": [RULE]},
    "gateway.networking.k8s.io/v1 HTTPRoute": {"hostnames": ["a"], "rules": [{"backendRefs": [{"name": "a"}]}]},
    "apiextensions.k8s.io/v1 CustomResourceDefinition": {"group": "a.test", "names": {"kind": "A"}, "versions": [{}]},
}
REMOVED = object()


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def mutants(value, replacements):
    """Yield copies of ``value`` in each of which one field or item is replaced or removed."""
    for key in list(value) if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        for new in (*replacements, *mutants(value[key], replacements)):
            mutant = deepcopy(value)
            mutant[key] = new
            if new is REMOVED:
                del mutant[key]
            yield mutant


@pytest.mark.slow
@pytest.mark.parametrize(
    "replacements",
    [pytest.param([None], id="null"), pytest.param([REMOVED, 1, "a", [1], {"a": 1}], id="all", marks=pytest.mark.long)],
)
@pytest.mark.parametrize("name", SPECS)
def test_no_mutation_of_a_manifest_causes_an_internal_error(name, replacements):
    version, kind = name.split()
    metadata = {"name": "a", "namespace": "b", "annotations": {"a": "b"}}
    document = {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": SPECS[name]}
    assert kind in str(plan_of({"k8s/a.yaml": json.dumps(document), "k8s/b.yaml": pod("shop"), "Dockerfile": ""}))
    failures = {}
    for mutant in mutants(document, replacements):
        write({"k8s/a.yaml": json.dumps(mutant)})
        try:
            with suppress(CtlError):
                find_candidates(Path.cwd())
                plan_of({})
        except (LookupError, TypeError, AttributeError) as err:
            failures[repr(err), pytest.ExceptionInfo.from_current().traceback[-1].name] = mutant
    assert not failures, "\n".join(map(str, failures))


def test_an_object_without_metadata_is_named_with_its_file():
    with pytest.raises(CtlError, match=r"k8s/b\.yaml:\n  Order: metadata\.name is missing"):
        plan_of({"k8s/a.yaml": pod("a"), "k8s/b.yaml": "{apiVersion: shop.test/v1, kind: Order, spec: {}}"})
