"""A stock kubectl against the REST gateway."""

import base64
import json
import re
import subprocess
from collections.abc import Callable

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

pytestmark = [pytest.mark.xdist_group("kubectl"), pytest.mark.quick]

Kubectl = Callable[..., subprocess.CompletedProcess[str]]

MANIFEST = """
apiVersion: v1
kind: ReplicationController
metadata: {name: kubia}
spec:
  replicas: 3
  template:
    metadata: {labels: {app: kubia}}
    spec:
      containers: [{name: kubia, image: kubia, ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: kubia}
spec: {selector: {app: kubia}, ports: [{port: 80, targetPort: 8080}], type: LoadBalancer}
"""


def test_kubectl_recognizes_the_cluster(kubectl: Kubectl) -> None:
    assert "Server Version: v1." in kubectl("version").stdout
    assert "Active" in kubectl("get", "namespaces").stdout
    resources = kubectl("api-resources", "--no-headers").stdout
    assert "deployments" in resources and "networkpolicies" in resources
    assert "FIELDS" in kubectl("explain", "pod.spec.containers").stdout


def test_apply_creates_updates_and_skips_unchanged_objects(kubectl: Kubectl) -> None:
    assert "service/kubia created" in kubectl("apply", "-f", "-", stdin=MANIFEST).stdout
    changed = MANIFEST.replace("replicas: 3", "replicas: 5")
    result = kubectl("apply", "-f", "-", stdin=changed)
    assert "replicationcontroller/kubia configured" in result.stdout and "service/kubia unchanged" in result.stdout
    assert "warning" not in result.stderr.lower()
    columns = kubectl("get", "rc", "kubia", "--no-headers").stdout.split()
    assert columns[:4] == ["kubia", "5", "0", "0"]
    assert "<pending>" in kubectl("get", "svc", "kubia").stdout
    assert kubectl("diff", "-f", "-", stdin=changed).stdout == ""
    kubectl("scale", "rc", "kubia", "--replicas=2")
    assert kubectl("get", "rc", "kubia", "-o", "jsonpath={.spec.replicas}").stdout == "2"
    assert "app=kubia" in kubectl("describe", "rc", "kubia").stdout
    kubectl("delete", "-f", "-", stdin=MANIFEST)
    kubectl("get", "rc", "kubia", code=1)


def test_typed_commands_send_protobuf_and_work(kubectl: Kubectl) -> None:
    kubectl("create", "deployment", "web", "--image=kubia")
    kubectl("set", "image", "deployment/web", "kubia=kubia:2")
    assert (
        kubectl("get", "deploy", "web", "-o", "jsonpath={.spec.template.spec.containers[0].image}").stdout == "kubia:2"
    )
    kubectl("create", "configmap", "c", "--from-literal=a=b")
    kubectl("label", "configmap", "c", "x=y")
    kubectl("annotate", "configmap", "c", "note=hello")
    kubectl("patch", "configmap", "c", "--type=json", "-p", '[{"op":"replace","path":"/data/a","value":"z"}]')
    stored = json.loads(kubectl("get", "configmap", "c", "-o", "json").stdout)
    assert (stored["data"], stored["metadata"]["labels"]) == ({"a": "z"}, {"x": "y"})
    kubectl("create", "secret", "generic", "s", "--from-literal=k=v")
    kubectl("create", "namespace", "blue")
    kubectl("delete", "namespace", "blue")
    kubectl("delete", "deployment/web", "configmap/c", "secret/s")


def test_pods_are_run_listed_and_deleted(kubectl: Kubectl) -> None:
    kubectl("run", "web", "--image=kubia", "--port=8080")
    assert kubectl("get", "pods", "--no-headers").stdout.split()[:4] == ["web", "0/1", "Pending", "0"]
    assert "web" in kubectl("get", "all").stdout
    assert "Containers:" in kubectl("describe", "pod", "web").stdout
    kubectl("wait", "--for=jsonpath={.status.phase}=Pending", "pod/web", "--timeout=10s")
    assert "deleted" in kubectl("delete", "pod", "web").stdout
    kubectl("wait", "--for=delete", "pod/web", "--timeout=10s")


def test_errors_are_reported(kubectl: Kubectl) -> None:
    assert 'pods "nope" not found' in kubectl("get", "pod", "nope", code=1).stderr
    unknown = kubectl("create", "-f", "-", stdin=MANIFEST.replace("replicas", "replicsa"), code=1)
    assert 'unknown field "spec.replicsa"' in unknown.stderr
    kubectl("delete", "service", "kubia")
    invalid = kubectl("run", "Bad_Name", "--image=x", code=1)
    assert "metadata.name" in invalid.stderr or "Invalid value" in invalid.stderr
    assert "may not be deleted" in kubectl("delete", "namespace", "default", code=1).stderr


def test_a_write_with_suspicious_settings_gets_a_warning(kubectl: Kubectl, ctl: Kubectl) -> None:
    env = [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]
    container = {"name": "c", "image": "i", "env": env, "resources": {"requests": {"memory": "100m"}}}
    for name, command in (("warned-a", kubectl), ("warned-b", ctl)):
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}}
        result = command("apply", "-f", "-", stdin=json.dumps(pod))
        assert result.stdout == f"pod/{name} created\n"
        fraction, hidden = result.stderr.splitlines()
        assert fraction.startswith("Warning: spec.containers[0].resources.requests[memory]: fractional byte value")
        assert hidden.startswith('Warning: spec.containers[0].env[1]: hides previous definition of "A"')
        command("delete", "pod", name, "--force", "--grace-period=0")


CRONTAB = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: crontabs.stable.example.com}
spec:
  group: stable.example.com
  scope: Namespaced
  names: {plural: crontabs, kind: CronTab}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Runs a program again and again.
        properties: {spec: {type: object, properties: {when: {type: string, description: The minutes and hours.}}}}
"""


def test_kubectl_and_ctl_explain_built_in_kinds_alike(kubectl: Kubectl, ctl: Kubectl) -> None:
    for path in ("deployment", "pod.spec.containers", "pod.spec.containers.resources", "service.spec.ports.targetPort"):
        assert kubectl("explain", path).stdout.split() == ctl("explain", path).stdout.split()
    limited = ("explain", "deployment.spec", "-R", "--max-depth=2")
    assert kubectl(*limited).stdout.split() == ctl(*limited).stdout.split()
    older = " ".join(kubectl("explain", "--output=plaintext-openapiv2", "service.spec.ports").stdout.split())
    assert "port <integer> -required- The port number on the service's address." in older
    assert "targetPort <string> The port of the pods" in older


@pytest.mark.slow
def test_openapi_v2_describes_kinds(kubectl: Kubectl) -> None:
    """``/openapi/v2``, which older versions of kubectl and ``--output`` here read."""
    old = ("explain", "--output=plaintext-openapiv2")
    assert "imagePullPolicy\t<string>" in kubectl(*old, "pod.spec.containers").stdout
    kubectl("apply", "-f", "-", stdin=CRONTAB)
    kubectl("wait", "--for=condition=Established", "crd/crontabs.stable.example.com", "--timeout=10s")
    for command in (old, ("explain",)):
        assert re.search("again.*apiVersion.*<string>.*APIVersion defines", kubectl(*command, "crontab").stdout, re.S)
        output = kubectl(*command, "crontab.metadata").stdout
        assert re.search(
            "Standard object's metadata.*creationTimestamp.*CreationTimestamp is a timestamp", output, re.S
        )
    output = kubectl(*old, "crontab.spec").stdout
    assert "when\t<string>" in output and "The minutes and hours." in output
    kubectl("delete", "-f", "-", stdin=CRONTAB)
    assert "CronTab" in kubectl(*old, "crontab", code=1).stderr


def test_kinds_are_listed_in_their_preferred_version(kubectl: Kubectl, ctl: Kubectl) -> None:
    for command in (kubectl, ctl):
        rows = [line.split() for line in command("api-resources", "--no-headers").stdout.splitlines()]
        assert [row[-3] for row in rows if row[0] == "horizontalpodautoscalers"] == ["autoscaling/v2"]
        assert {row[-3] for row in rows if row[0] == "events"} == {"v1", "events.k8s.io/v1"}
    kubectl("create", "deployment", "web", "--image=kubia")
    kubectl("autoscale", "deployment", "web", "--max=3", "--cpu-percent=50")
    assert "<unknown>/50%" in kubectl("get", "horizontalpodautoscalers.v1.autoscaling", "web").stdout
    kubectl("delete", "deployment/web", "hpa/web")


def certificate_request(name: str) -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    csr = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, hashes.SHA256())
    pem = base64.b64encode(csr.public_bytes(serialization.Encoding.PEM)).decode()
    spec = {"request": pem, "signerName": "example.com/ours", "usages": ["client auth"]}
    head = {"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": name}}
    return json.dumps({**head, "spec": spec})


@pytest.mark.slow
def test_certificate_signing_requests_are_approved_or_denied(kubectl: Kubectl, ctl: Kubectl) -> None:
    resource = "certificatesigningrequest.certificates.k8s.io"
    for command, name in ((kubectl, "a"), (ctl, "b")):
        kubectl("create", "-f", "-", stdin=certificate_request(name))
        assert command("certificate", "approve", name).stdout == f"{resource}/{name} approved\n"
        assert command("get", "csr", name, "--no-headers").stdout.split()[2:] == [
            *("example.com/ours", "system:local", "<none>", "Approved")
        ]
        assert f'request "{name}" is already Approved' in command("certificate", "deny", name, code=1).stderr
    kubectl("delete", "csr", "a", "b")
