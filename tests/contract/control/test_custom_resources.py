"""kubectl with a custom resource: the CronTab from the Kubernetes documentation on CustomResourceDefinitions."""

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from subprocess import CompletedProcess, Popen

import pytest

Kubectl = Callable[..., CompletedProcess[str]]

DEFINITION = r"""
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: crontabs.stable.example.com}
spec:
  group: stable.example.com
  scope: Namespaced
  names: {plural: crontabs, singular: crontab, kind: CronTab, shortNames: [ct], categories: [all]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
      scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}
    additionalPrinterColumns:
    - {name: Spec, type: string, description: The cron spec, jsonPath: .spec.cronSpec}
    - {name: Replicas, type: integer, jsonPath: .spec.replicas}
    - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
    - {name: Image, type: string, jsonPath: .spec.image, priority: 1}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            required: [cronSpec]
            properties:
              cronSpec: {type: string, pattern: '^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$', description: When it runs.}
              image: {type: string, default: busybox}
              replicas: {type: integer, minimum: 1, maximum: 10, default: 1}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
"""
OBJECT = """
apiVersion: stable.example.com/v1
kind: CronTab
metadata: {name: my-new-cron-object}
spec: {cronSpec: "* * * * */5", image: my-awesome-cron-image}
"""
NAME = "my-new-cron-object"


@pytest.fixture
def defined(kubectl: Kubectl) -> Iterator[None]:
    assert "created" in kubectl("apply", "-f", "-", stdin=DEFINITION).stdout
    yield
    kubectl("delete", "-f", "-", stdin=DEFINITION)
    kubectl("get", "crontabs", code=1)


@pytest.mark.usefixtures("defined")
def test_the_story_of_the_page(kubectl: Kubectl) -> None:
    kubectl("wait", "--for=condition=established", "crd/crontabs.stable.example.com", "--timeout=10s")
    assert "ct" in kubectl("api-resources", "--api-group=stable.example.com").stdout
    assert "crontab.stable.example.com/my-new-cron-object created" in kubectl("apply", "-f", "-", stdin=OBJECT).stdout
    head, row = kubectl("get", "ct").stdout.splitlines()
    assert head.split() == ["NAME", "SPEC", "REPLICAS", "READY"] and row.split() == [
        NAME,
        *["*", "*", "*", "*", "*/5", "1"],
    ]
    assert "my-awesome-cron-image" in kubectl("get", "crontab", "-o", "wide").stdout
    assert f"crontab.stable.example.com/{NAME}" in kubectl("get", "all").stdout
    assert "When it runs." in kubectl("explain", "crontab.spec").stdout
    assert "Cron Spec:  * * * * */5" in kubectl("describe", "ct", NAME).stdout
    assert "unchanged" in kubectl("apply", "-f", "-", stdin=OBJECT).stdout
    kubectl("scale", f"ct/{NAME}", "--replicas=3")
    ready = {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    kubectl("patch", "ct", NAME, "--subresource=status", "--type=merge", "-p", json.dumps(ready))
    assert kubectl("get", "ct", "--no-headers").stdout.split()[-2:] == ["3", "True"]
    kubectl("wait", f"ct/{NAME}", "--for=condition=Ready", "--timeout=10s")


@pytest.mark.usefixtures("defined")
def test_mistakes_are_reported_as_kubernetes_does(kubectl: Kubectl) -> None:
    wrong = OBJECT.replace("* * * * */5", "x").replace("image: my", "replicas: 15, image: my")
    unknown = 'strict decoding error: unknown field "spec.imgae"'
    assert unknown in kubectl("create", "-f", "-", stdin=OBJECT.replace("image", "imgae"), code=1).stderr
    error = kubectl("create", "-f", "-", stdin=wrong, code=1).stderr
    assert f'The CronTab "{NAME}" is invalid' in error and "spec.cronSpec in body should match '^(" in error
    assert "spec.replicas: Invalid value: 15: spec.replicas in body should be less than or equal to 10" in error
    kubectl("create", "-f", "-", stdin=OBJECT)
    assert unknown in kubectl("apply", "-f", "-", stdin=OBJECT.replace("image", "imgae"), code=1).stderr
    misspelt = '[{"op":"add","path":"/spec/imgae","value":"x"}]'
    assert 'Warning: unknown field "spec.imgae"' in kubectl("patch", "ct", NAME, "--type=json", "-p", misspelt).stderr
    strategic = kubectl("patch", "ct", NAME, "-p", '{"spec":{"image":"x"}}', code=1).stderr
    assert "application/strategic-merge-patch+json is not supported by stable.example.com/v1" in strategic


def test_an_invalid_validation_rule_is_rejected(kubectl: Kubectl, ctl: Kubectl) -> None:
    odd = DEFINITION.replace("required: [cronSpec]", 'x-kubernetes-validations: [{rule: "nobody(self)"}]')
    for create in (ctl, kubectl):
        assert "undeclared reference to 'nobody'" in create("create", "-f", "-", stdin=odd, code=1).stderr


def test_a_deprecated_version_has_a_warning(kubectl: Kubectl) -> None:
    kubectl("create", "-f", "-", stdin=DEFINITION.replace("served: true", "served: true\n    deprecated: true"))
    assert "Warning: stable.example.com/v1 CronTab is deprecated" in kubectl("get", "ct").stderr
    kubectl("delete", "crd", "crontabs.stable.example.com")


@pytest.mark.usefixtures("defined")
def test_fields_have_owners(kubectl: Kubectl) -> None:
    apply = ("apply", "--server-side", "-f", "-")
    assert "serverside-applied" in kubectl(*apply, stdin=OBJECT).stdout
    kubectl("patch", "ct", NAME, "--type=merge", "-p", '{"spec":{"image":"x","replicas":2}}')
    assert 'conflict with "kubectl-patch"' in kubectl(*apply, stdin=OBJECT, code=1).stderr
    kubectl(*apply, stdin=OBJECT.replace("image: my-awesome-cron-image", ""))
    spec = json.loads(kubectl("get", "ct", NAME, "-o", "json").stdout)["spec"]
    assert spec == {"cronSpec": "* * * * */5", "image": "x", "replicas": 2}


@pytest.mark.usefixtures("defined")
def test_ctl_asks_the_server_for_unknown_kinds(kubectl: Kubectl, ctl: Kubectl) -> None:
    assert f"{NAME} created" in ctl("apply", "-f", "-", stdin=OBJECT).stdout
    assert "unchanged" in ctl("apply", "-f", "-", stdin=OBJECT).stdout
    assert (
        "spec.imgae: unknown field" in ctl("create", "-f", "-", stdin=OBJECT.replace("image", "imgae"), code=1).stderr
    )
    assert ctl("get", "ct").stdout == kubectl("get", "ct").stdout
    assert ctl("describe", "crontab", NAME).stdout == kubectl("describe", "crontab", NAME).stdout
    assert f"crontab.stable.example.com/{NAME}" in ctl("get", "all").stdout
    assert "cronSpec\t<string> -required-" in ctl("explain", "ct.spec").stdout
    ctl("patch", "ct", NAME, "-p", '{"spec":{"replicas":3}}')
    ctl("wait", f"ct/{NAME}", "--for=jsonpath={.spec.replicas}=3", "--timeout=10s")
    assert 'doesn\'t have a resource type "nope"' in ctl("get", "nope", code=1).stderr
    assert f'crontab.stable.example.com "{NAME}" deleted' in ctl("delete", "ct", "--all").stdout


def test_a_definition_and_its_objects_can_be_applied_in_one_manifest(ctl: Kubectl) -> None:
    both = f"{DEFINITION}---{OBJECT}"
    assert ctl("apply", "-f", "-", stdin=both).stdout.count("created") == 2
    ctl("delete", "--ignore-not-found", "-f", "-", stdin=both)  # the objects may have gone with their kind


def test_the_example_operator(ctl: Kubectl, addresses: tuple[str, str], workdir: Path) -> None:
    example = Path(__file__).parents[3] / "examples" / "operator"
    context = {"name": "c", "context": {"cluster": "c"}}
    config = {"clusters": [{"name": "c", "cluster": {"server": addresses[1]}}], "contexts": [context]}
    (workdir / "operator-config").write_text(json.dumps({**config, "current-context": "c"}))
    ctl("apply", "-f", str(example))
    operator = Popen([sys.executable, str(example / "crontabs.py"), str(workdir / "operator-config")])
    try:
        ctl("wait", "ct/hello", "--for=jsonpath={.status.job}=hello", "--timeout=30s")
        assert ctl("get", "cronjob", "hello", "-o", "jsonpath={.spec.schedule}").stdout == "* * * * *"
        ctl("patch", "ct", "hello", "-p", '{"spec":{"cronSpec":"1 * * * *"}}')
        ctl("wait", "cronjob/hello", "--for=jsonpath={.spec.schedule}=1 * * * *", "--timeout=30s")
    finally:
        operator.kill()
        operator.wait()
    ctl("delete", "--ignore-not-found", "-f", str(example))
    ctl("delete", "cronjob", "hello")


@pytest.mark.usefixtures("defined")
def test_wait_exits_like_kubectl(kubectl: Kubectl, ctl: Kubectl) -> None:
    kubectl("apply", "-f", "-", stdin=OBJECT)
    target = f"ct/{NAME}"
    kubectl("patch", target, "--type=merge", "-p", '{"spec": {"replicas": 2}}')  # generation 2
    generations = {"Ready": 1, "Current": 2}
    conditions = [{"type": name, "status": "True", "observedGeneration": n} for name, n in generations.items()]
    status = {"observedGeneration": 1, "conditions": [*conditions, {"type": "Plain", "status": "True"}]}
    kubectl("patch", target, "--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))
    for code, *words in (
        (0, target, "--for=condition=Current"),
        (1, target, "--for=condition=Ready"),
        (1, target, "--for=condition=Plain"),
        (1, target, "--for=jsonpath={.status.conditions[*].status}=True"),
        (1, target, "--for=jsonpath={.status.conditions[*].status}"),
        (1, target, "--for=jsonpath={.spec}=x"),
        (0, target, "--for=jsonpath=.spec.replicas='2'"),
        (0, "ct", "--selector=app=gone", "--for=delete"),
        (1, "ct", "--selector=app=gone", "--for=condition=Current"),
    ):
        kubectl("wait", "--timeout=0", *words, code=code)
        ctl("wait", "--timeout=0", *words, code=code)
    # kubectl before 1.36 uses only the last --for.
    ctl("wait", "--timeout=0", target, "--for=condition=Missing", "--for=condition=Current", code=1)
    assert ctl("wait", target, "--for=condition=Current", "--for=create").stdout.count("condition met") == 1
    kubectl("patch", target, "--subresource=status", "--type=merge", "-p", '{"status": {"observedGeneration": 2}}')
    assert "describes generation 1 instead of 2" in ctl("wait", "--timeout=0", target, "--for=ready", code=1).stderr


@pytest.mark.parametrize("verb", ["apply", "create"])
def test_ctl_writes_a_definition_before_its_objects_in_any_order_of_files(
    verb: str, ctl: Kubectl, kubectl: Kubectl, tmp_path: Path
) -> None:
    (tmp_path / "a.yaml").write_text("{apiVersion: v1, kind: ConfigMap, metadata: {name: first}}")
    (tmp_path / "b.yaml").write_text(OBJECT)
    (tmp_path / "c.yaml").write_text(DEFINITION)
    assert ctl(verb, "-f", str(tmp_path), "-o", "name").stdout.split() == [
        "configmap/first",
        "customresourcedefinition.apiextensions.k8s.io/crontabs.stable.example.com",
        f"crontab.stable.example.com/{NAME}",
    ]
    ctl("delete", "-f", str(tmp_path))
    kubectl("get", "crontabs", code=1)
