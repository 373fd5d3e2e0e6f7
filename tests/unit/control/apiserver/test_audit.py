"""The audit log: one line per gRPC or HTTP request, according to the audit policy."""

import argparse
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.apiserver.options import add_arguments, options_of
from knarr.control.apiserver.requests.audit import Auditor, PolicyError, log_file, read_policy
from knarr.control.client import Client, errors
from knarr.control.client.http.login import Login
from knarr.protos.k8s import core_v1_pb2 as core

POLICY = """
apiVersion: audit.k8s.io/v1
kind: Policy
omitManagedFields: true
rules:
- {level: RequestResponse, omitManagedFields: false, resources: [{group: "", resources: [podtemplates]}]}
- {level: None, verbs: [get], resources: [{group: "", resources: [secrets]}]}
- {level: Metadata, resources: [{group: "", resources: [secrets, "*/status"]}]}
- {level: Request, verbs: [patch]}
- {level: RequestResponse, namespaces: [default], resources: [{group: "", resources: [configmaps]}]}
- {level: None, userGroups: ["system:masters"]}
"""


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture(params=["gRPC", "HTTP"])
async def client(request: pytest.FixtureRequest, server: Any, free_port: int) -> AsyncIterator[Client]:
    login = Login(f"http://127.0.0.1:{free_port}") if request.param == "HTTP" else None
    async with Client(server.address, login=login) as connected:
        yield connected


@pytest.fixture
async def server(store: Any, make_server: Any, free_port: int, tmp_path: Path) -> AsyncIterator[Any]:
    (tmp_path / "policy").write_text(POLICY)
    auditor = Auditor(log_file(tmp_path / "log", 1 << 20, 1), read_policy(tmp_path / "policy"))
    instance = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}", auditor=auditor)
    await instance.start()
    yield instance
    await instance.stop()


async def test_admission_policies_annotate_the_log(client: Client, tmp_path: Path) -> None:
    rule = {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}
    policy = {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "true"}, {"expression": "has(object.data)", "message": "empty"}],
        "auditAnnotations": [{"key": "name", "valueExpression": "string(object.metadata.name)"}],
    }
    binding = {"policyName": "p", "validationActions": ["Audit"]}
    head = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": "p"}}
    await client.create(from_json({**head, "kind": "ValidatingAdmissionPolicy", "spec": policy}))
    await client.create(from_json({**head, "kind": "ValidatingAdmissionPolicyBinding", "spec": binding}))
    await client.create(core.ConfigMap(metadata={"name": "a", "namespace": "default"}))
    annotations = json.loads((tmp_path / "log").read_text().splitlines()[-1])["annotations"]
    (failure,) = json.loads(annotations["validation.policy.admission.k8s.io/validation_failure"])
    assert (annotations["p/name"], failure["message"], failure["expressionIndex"]) == ("a", "empty", 1)


async def test_each_request_is_logged_according_to_the_policy(client: Client, tmp_path: Path) -> None:
    metadata = {"name": "a", "namespace": "default"}
    await client.create(core.Secret(metadata=metadata, data={"p": b"hidden"}))
    await client.get(core.Secret, "a", "default")
    await client.create(core.ConfigMap(metadata=metadata, data={"k": "v"}))
    await client.patch(core.ConfigMap, "a", {"data": {"k": "w"}}, "default")
    with pytest.raises(errors.NotFound):
        await client.patch(core.ConfigMap, "b", {"data": {}}, "default")
    await client.list(core.Node)
    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    summary = [(line["verb"], line["level"], line["responseStatus"]["code"]) for line in lines]
    assert summary == [
        ("create", "Metadata", 201),
        ("create", "RequestResponse", 201),
        ("patch", "Request", 200),
        ("patch", "Request", 404),
    ]
    secret, created, patched, _ = lines
    assert secret["user"]["username"] == "system:local" and secret["sourceIPs"] == ["127.0.0.1"]
    assert secret["objectRef"]["resource"] == "secrets" and "hidden" not in str(lines)
    assert (created["requestObject"]["data"], created["responseObject"]["metadata"]["name"]) == ({"k": "v"}, "a")
    assert patched["requestObject"] == {"data": {"k": "w"}} and "responseObject" not in patched
    assert patched["objectRef"]["name"] == "a"


async def test_a_rule_can_keep_the_managed_fields_that_its_policy_omits(client: Client, tmp_path: Path) -> None:
    metadata = {"name": "a", "namespace": "default"}
    spec = {"containers": [{"name": "c", "image": "i"}]}
    await client.create(core.ConfigMap(metadata=metadata, data={"k": "v"}))
    await client.create(core.PodTemplate(metadata=metadata, template={"spec": spec}))
    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert ["managedFields" in line["responseObject"]["metadata"] for line in lines] == [False, True]


async def test_an_apply_that_creates_is_logged_as_a_patch(client: Client, tmp_path: Path) -> None:
    new = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "default"}}
    await client.patch(core.ConfigMap, "a", new, "default", patch_type="apply", field_manager="me")
    [line] = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert (line["verb"], line["level"]) == ("patch", "Request")


async def test_the_log_records_impersonation(server: Any, tmp_path: Path) -> None:
    async with Client(server.address, act_as=("ann", ["developers"])) as client:
        with pytest.raises(errors.Forbidden):
            await client.create(core.ConfigMap(metadata={"name": "x", "namespace": "default"}))
    [line] = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert (line["user"]["username"], line["impersonatedUser"]["username"]) == ("system:local", "ann")
    assert line["responseStatus"]["code"] == 403


def test_a_full_log_is_rotated_and_private(tmp_path: Path) -> None:
    write = log_file(tmp_path / "log", 100, 2)
    for number in range(20):
        write(f"line {number} of a log")
    files = sorted(tmp_path.iterdir())
    assert [file.name for file in files] == ["log", "log.1", "log.2"]
    assert all(file.stat().st_mode & 0o777 == 0o600 for file in files)
    assert files[0].read_text().endswith("line 19 of a log\n")


def test_invalid_flags_and_policies_are_rejected_with_a_reason(tmp_path: Path) -> None:
    for text, message in (
        ("kind: Pod", "kind is not Policy"),
        ("kind: Policy\nrules: [{level: All}]", "use one of None,"),
        ("kind: Policy\nrules: []", "at least one rule"),
        ("kind: Policy\nrules: [{level: None, user: [ann]}]", "unknown field 'user'"),
        ("kind: Policy\nrules: [{level: None, verbs: get}]", "not a list of strings"),
        ("kind: Policy\nrules: [{level: None, resources: [pods]}]", "not a mapping"),
    ):
        (tmp_path / "policy").write_text(text)
        with pytest.raises(PolicyError, match=message):
            read_policy(tmp_path / "policy")
    parser = argparse.ArgumentParser()
    add_arguments(parser)
    argv = ["--store-endpoints=x", f"--audit-log-path={tmp_path}/log", f"--audit-policy-file={tmp_path}/missing"]
    with pytest.raises(SystemExit, match=r"the audit log cannot be written: .*missing"):
        options_of(parser.parse_args(argv))
