"""The executables of ``ctl envtest``, started as envtest starts them. Expected values are kube-apiserver 1.34's."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import jwt
import pytest
from support.envtest import ControlPlane, write_certificate
from support.waiting import until

from knarr.control.envtest import flags

CTL = (sys.executable, "-m", "knarr.ctl")
DEFAULT = "/api/v1/namespaces/default"
POD = {"containers": [{"name": "a", "image": "a:1"}]}
REQUIRED = ("--etcd-servers=http://127.0.0.1:1", "--cert-dir=certs", "--client-ca-file=ca.crt")


@pytest.fixture(scope="module")
def api(assets: Path) -> Iterator[ControlPlane]:
    more = ("--disable-admission-plugins=DefaultTolerationSeconds,PodSecurity", "--feature-gates=Some=true", "-v=2")
    with ControlPlane(assets, *more) as plane:
        yield plane


def names(api: ControlPlane, path: str) -> list[str]:
    return [item["metadata"]["name"] for item in api.call("GET", path)["items"]]


def create_orphan(api: ControlPlane) -> str:
    """A ConfigMap whose owner is gone. Returns its path."""
    owner = api.call("POST", f"{DEFAULT}/configmaps", {"metadata": {"name": "owner"}})["metadata"]
    reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["uid"]}
    api.call("POST", f"{DEFAULT}/configmaps", {"metadata": {"name": "owned", "ownerReferences": [reference]}})
    api.call("DELETE", f"{DEFAULT}/configmaps/owner")
    return f"{DEFAULT}/configmaps/owned"


def delete_namespace(api: ControlPlane) -> str:
    """Delete a namespace with an object in it. Returns its path."""
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "old"}})
    api.call("POST", "/api/v1/namespaces/old/secrets", {"metadata": {"name": "a"}})
    api.call("DELETE", "/api/v1/namespaces/old")
    return "/api/v1/namespaces/old"


@pytest.mark.slow
def test_controllers_run_only_in_the_suite_that_selects_them(api: ControlPlane, assets: Path) -> None:
    kept = create_orphan(api), delete_namespace(api)
    with ControlPlane(assets, KNARR_ENVTEST_CONTROLLERS="garbage-collector, namespace") as other:
        template = {"metadata": {"labels": {"a": "b"}}, "spec": POD}
        spec = {"selector": {"matchLabels": {"a": "b"}}, "template": template}
        other.call("POST", "/apis/apps/v1/namespaces/default/deployments", {"metadata": {"name": "a"}, "spec": spec})
        for path in (create_orphan(other), delete_namespace(other)):
            until(lambda path=path: other.request("GET", path)[0] == 404)
        assert names(other, "/apis/apps/v1/replicasets") == names(other, "/api/v1/serviceaccounts") == []
    assert [api.request("GET", path)[0] for path in kept] == [200, 200]
    assert names(api, "/api/v1/namespaces/old/secrets") == ["a"]
    assert names(api, f"{DEFAULT}/configmaps") == ["owned"]


def test_the_server_has_no_objects_that_belong_to_nodes(api: ControlPlane) -> None:
    assert names(api, "/api/v1/services") == ["kubernetes"]
    assert names(api, "/apis/storage.k8s.io/v1/storageclasses") == []
    assert names(api, "/apis/networking.k8s.io/v1/ingressclasses") == []


def test_disabled_admission_plugins_do_not_run(api: ControlPlane) -> None:
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "strict", "labels": labels}})
    spec = {
        **POD,
        "serviceAccountName": "missing",
        "volumes": [{"name": "a", "iscsi": {"targetPortal": "a", "iqn": "iqn.2001-04.com.example:a", "lun": 0}}],
    }
    code, pod, warnings = api.request(
        "POST", "/api/v1/namespaces/strict/pods", {"metadata": {"name": "a"}, "spec": spec}
    )
    assert (code, warnings) == (201, [])
    assert len(pod["spec"]["volumes"]) == 1 and "tolerations" not in pod["spec"]
    assert pod["spec"]["priority"] == 0


def test_watchers_see_a_pod_without_a_node_terminate_before_it_is_gone(api: ControlPlane) -> None:
    created = api.call("POST", f"{DEFAULT}/pods", {"metadata": {"name": "a"}, "spec": POD})["metadata"]
    api.call("DELETE", f"{DEFAULT}/pods/a")
    path = f"{DEFAULT}/pods?watch=true&timeoutSeconds=1&resourceVersion={created['resourceVersion']}"

    def events() -> list[tuple[str, bool]]:
        seen = [(event["type"], "deletionTimestamp" in event["object"]["metadata"]) for event in api.call("GET", path)]
        return seen if seen and seen[-1][0] == "DELETED" else []

    assert until(events) == [("MODIFIED", True), ("DELETED", True)]


def test_a_quota_is_in_force_once_it_has_a_status(api: ControlPlane) -> None:
    path = "/api/v1/namespaces/kube-public"
    hard = {"secrets": "0"}
    quota = api.call("POST", f"{path}/resourcequotas", {"metadata": {"name": "a"}, "spec": {"hard": hard}})
    assert api.request("POST", f"{path}/secrets?dryRun=All", {"metadata": {"name": "a"}})[0] == 201
    api.call("PUT", f"{path}/resourcequotas/a/status", {**quota, "status": {"hard": hard, "used": hard}})
    assert api.request("POST", f"{path}/secrets?dryRun=All", {"metadata": {"name": "a"}})[0] == 403


def test_tokens_are_signed_with_the_rsa_key_and_subject_to_rbac(api: ControlPlane) -> None:
    api.call("POST", f"{DEFAULT}/serviceaccounts", {"metadata": {"name": "a"}})
    token = api.call("POST", f"{DEFAULT}/serviceaccounts/a/token", {"spec": {}})["status"]["token"]
    (key,) = api.call("GET", "/openid/v1/jwks")["keys"]
    claims = jwt.decode(token, jwt.PyJWK(key).key, ["RS256"], audience=f"{api.url}/", issuer=f"{api.url}/")
    assert claims["sub"] == "system:serviceaccount:default:a"
    codes = [api.request("GET", path, token=token)[0] for path in ("/api", f"{DEFAULT}/secrets")]
    assert codes == [200, 403] and api.request("GET", "/api", token=f"{token}A")[0] == 401


def test_flags_without_effect_are_logged_and_the_store_offers_not_to_sync(api: ControlPlane) -> None:
    assert "--feature-gates=Some=true has no effect" in api.log("kube-apiserver")
    assert api.has_flag("etcd", "unsafe-no-fsync")


def write_kubeconfig(api: ControlPlane) -> str:
    config = {
        "clusters": [{"name": "a", "cluster": {"server": f"{api.url}/", "certificate-authority": str(api.ca)}}],
        "users": [{"name": "a", "user": {"client-certificate": str(api.admin[0]), "client-key": str(api.admin[1])}}],
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
    }
    (path := api.directory / "kubeconfig").write_text(json.dumps({**config, "current-context": "a"}))
    return f"--kubeconfig={path}"


def test_kubectl_works_without_an_installed_one(api: ControlPlane, assets: Path) -> None:
    argv = [assets / "kubectl", write_kubeconfig(api), "get", "services", "-o", "name"]
    assert subprocess.check_output(argv, text=True) == "service/kubernetes\n"


@pytest.mark.skipif(not shutil.which("kubectl"), reason="kubectl is not installed")
def test_kubectl_accepts_a_list_with_a_definition(api: ControlPlane) -> None:
    mode = {"type": "string", "default": "bake", "enum": ["bake"], "example": "bake"}
    schema = {"type": "object", "properties": {"mode": mode, "size": {"type": "integer", "default": 1}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    spec = {"group": "a.test", "scope": "Cluster", "names": {"plural": "ovens", "kind": "Oven"}, "versions": [version]}
    item = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": spec}
    text = json.dumps({"apiVersion": "v1", "kind": "List", "items": [{**item, "metadata": {"name": "ovens.a.test"}}]})
    argv = ["kubectl", write_kubeconfig(api), f"--cache-dir={api.directory}", "create", "-f", "-"]
    assert "ovens.a.test created" in subprocess.check_output(argv, input=text, text=True)


def test_an_unknown_controller_stops_the_start_with_one_line(assets: Path, tmp_path: Path) -> None:
    ca, _ = write_certificate(tmp_path / "apiserver", "CN=a")
    argv = [assets / "kube-apiserver", *REQUIRED, f"--cert-dir={tmp_path}", f"--client-ca-file={ca}"]
    variables = os.environ | {"KNARR_ENVTEST_CONTROLLERS": "gc"}
    result = subprocess.run(argv, env=variables, capture_output=True, text=True, check=False)
    (line,) = result.stderr.splitlines()
    assert result.returncode == 1 and line.startswith("error: $KNARR_ENVTEST_CONTROLLERS: there is no controller 'gc'")


def test_controllers_are_selected_as_in_the_controller_manager() -> None:
    known = ("garbage-collector", "namespace", "job")
    assert flags.select_controllers("garbagecollector,namespace-controller", known) == {*known[:2]}
    assert flags.select_controllers("-job,*", known) == {*known[:2]}
    with pytest.raises(ValueError, match="no controller 'gc'; choose from garbage-collector, job, namespace"):
        flags.select_controllers("gc", known)


MAKEFILE = """\
ENVTEST ?= bin/setup-envtest
.PHONY: test envtest
test: envtest
\t@echo "$(shell "$(ENVTEST)" use 1.37 --bin-dir bin -p path)"
envtest: $(ENVTEST)
$(ENVTEST): bin
\t@echo downloading; false
bin:
\t@mkdir bin
"""


@pytest.mark.skipif(not shutil.which("make"), reason="make is not installed")
def test_a_makefile_that_installs_setup_envtest_uses_ours(tmp_path: Path) -> None:
    (tmp_path / "Makefile").write_text(MAKEFILE)
    argv = [
        *CTL,
        "test-cluster",
        "--envtest",
        "--",
        "sh",
        "-c",
        'make -s; echo "$TEST_ASSET_ETCD$USE_EXISTING_CLUSTER"; exit 3',
    ]
    variables = os.environ | {"USE_EXISTING_CLUSTER": "true"}
    result = subprocess.run(argv, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    directory, etcd = result.stdout.splitlines()
    assert (etcd, result.returncode) == (f"{directory}/etcd", 3)
    assert not Path(directory).exists()
    assert "never started knarr's kube-apiserver" in result.stderr


def test_the_messages_that_envtest_hides_are_printed_after_the_command(tmp_path: Path) -> None:
    script = f'env -i "$TEST_ASSET_KUBE_APISERVER" {" ".join(REQUIRED)} --event-ttl=1s --profiling=false 2>/dev/null'
    argv = [*CTL, "test-cluster", "--envtest", "--", "sh", "-c", script]
    result = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    warning, error = result.stderr.splitlines()
    assert warning == "kube-apiserver: warning: --event-ttl=1s has no effect"
    assert error.startswith("kube-apiserver: error:") and "ca.crt" in error


def test_only_its_own_files_are_replaced(tmp_path: Path) -> None:
    argv = [*CTL, "envtest", "--dir", str(tmp_path)]
    variables = os.environ | {"PATH": str(tmp_path)}
    for _ in range(2):
        subprocess.run(argv, env=variables, check=True, capture_output=True)
    assert str(tmp_path) not in (tmp_path / "kubectl").read_text()
    (tmp_path / "etcd").write_text("another etcd")
    result = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert result.returncode == 1 and "etcd exists and is not knarr's" in result.stderr
    assert (tmp_path / "etcd").read_text() == "another etcd"
