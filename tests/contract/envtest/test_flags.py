"""The command lines of kube-apiserver and setup-envtest. Expected values are those of the real programs."""

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
from support.envtest import ControlPlane
from support.waiting import until

from knarr.control.apiserver.admission import plugins
from knarr.control.envtest import flags, unimplemented
from knarr.installation.release import KUBERNETES_MINOR
from knarr.linux.architecture import architecture

pytestmark = pytest.mark.quick

REQUIRED = ("--etcd-servers=http://127.0.0.1:1", "--cert-dir=certs", "--client-ca-file=ca.crt")
TEAM = "/api/v1/namespaces/team"
RBAC = "/apis/rbac.authorization.k8s.io/v1/namespaces/team"
PATCH = "application/strategic-merge-patch+json"


@pytest.mark.needs("kube-apiserver")
def test_every_flag_and_plugin_of_kube_apiserver_is_classified_and_every_default_accepted() -> None:
    text = subprocess.check_output(["kube-apiserver", "--help"], text=True)
    names = set(re.findall(r"(?m)^ {2,6}(?:-\w, )?(--[\w-]+)", text))
    assert len(names) > 150 and names - flags._parser()._option_string_actions.keys() == set()
    defaults = re.findall(r'(?m)^ {6}(--[\w-]+) .*\(default ["[]?(.*?)["\]]?\)$', text)
    assert len(defaults) > 50 and flags.parse([*map("=".join, defaults), *REQUIRED])[1] == []
    ((enabled, known),) = re.findall(r"--enable-admission-plugins s.*\((.*)\).* plugins: ([\w, ]+)", text)
    known, enabled = (set(words.split(", ")) - unimplemented.INERT_PLUGINS for words in (known, enabled))
    assert known - plugins.IMPLEMENTED == unimplemented.REFUSED_PLUGINS
    assert enabled == plugins.KUBERNETES_DEFAULT & known


def test_values_are_read_as_go_reads_them() -> None:
    words = ["--allow_privileged", "--anonymous-auth=T", "", "--event-ttl", "60m", "--audit-log-path="]
    args, warnings = flags.parse([*REQUIRED, *words, "--admission-control=Priority"])
    assert (warnings, args.audit_log_path, args.admission_plugins) == ([], None, {"Priority"})
    assert flags.select_gates(["kube:A=True", "B=false"], ("A", "B", "C")) == ({"A"}, [])
    assert flags.select_gates(["B=false", "AllAlpha=true"], ("A", "B"))[0] == {"A"}


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("--oidc-issuer-url=https://a.test", "does not support --oidc-issuer-url"),
        ("--secure=1", "unknown flag: --secure;"),
        ("--anonymous-auth=false", "does not support --anonymous-auth=false"),
        ("--authorization-mode=RBAC,Webhook", "--authorization-mode=Webhook is not supported"),
        ("--enable-admission-plugins=EventRateLimit", "does not implement the admission plugin EventRateLimit"),
        ("--enable-admission-plugins=Other", "unknown admission plugin Other"),
        ("--service-node-port-range=2-1", "not a range of ports"),
    ],
)
def test_other_flags_are_refused(flag: str, message: str) -> None:
    with pytest.raises(SystemExit, match=message):
        flags.parse([*REQUIRED, flag])


@pytest.mark.parametrize("server", ["knarr", pytest.param("kubernetes", marks=pytest.mark.needs("kube-apiserver"))])
@pytest.mark.slow
def test_optional_plugins_and_flags_take_effect(server: str, assets: Path, tmp_path: Path) -> None:
    program = assets / "kube-apiserver" if server == "knarr" else shutil.which("kube-apiserver")
    (tmp_path / "etcd").symlink_to(assets / "etcd")
    (tmp_path / "kube-apiserver").symlink_to(program)
    optional = ",".join(plugins.IMPLEMENTED - plugins.KUBERNETES_DEFAULT - plugins.IN_CLUSTER)
    more = ("--service-node-port-range=2000-2000", "--api-audiences=a,b", "--etcd-prefix=/other")
    offline = ("--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none")
    with ControlPlane(tmp_path, f"--enable-admission-plugins={optional}", *more, *offline) as api:
        annotations = {"scheduler.alpha.kubernetes.io/node-selector": "zone=a"}
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "team", "annotations": annotations}})
        check_pods_and_services(api)
        check_owner_references(api)
        if int(api.call("GET", "/version")["minor"].rstrip("+") or 0) >= 36:
            check_resize(api)


def create(api: ControlPlane, path: str, **fields: Any) -> Any:
    return api.request("POST", path, {"metadata": {"name": "a"}, **fields})[1]


def check_pods_and_services(api: ControlPlane) -> None:
    def pod(**spec: Any) -> Any:
        container = {"name": "a", "image": "a:1", "resources": {"limits": {"a.test/gpu": "1", "cpu": "1"}}}
        return create(api, f"{TEAM}/pods", spec={"containers": [container], "nodeName": "a", **spec})

    assert "conflicts with its namespace" in pod(nodeSelector={"zone": "b"})["message"]
    terms = {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}
    assert "has TopologyKey zone but only" in pod(affinity={"podAntiAffinity": terms})["message"]
    spec = pod(volumes=[{"name": "a", "emptyDir": {}}])["spec"]
    assert (spec["nodeSelector"], spec["containers"][0]["imagePullPolicy"]) == ({"zone": "a"}, "Always")
    assert spec["tolerations"][2:] == [{"key": "a.test/gpu", "operator": "Exists", "effect": "NoSchedule"}]
    service = {"type": "NodePort", "ports": [{"port": 80}]}
    assert create(api, f"{TEAM}/services?dryRun=All", spec={**service, "externalIPs": ["192.0.2.1"]})["code"] == 403
    assert create(api, f"{TEAM}/services", spec=service)["spec"]["ports"][0]["nodePort"] == 2000


def check_owner_references(api: ControlPlane) -> None:
    create(api, f"{TEAM}/serviceaccounts")
    rule = {"apiGroups": [""], "resources": ["configmaps", "pods/finalizers"], "verbs": ["create", "update"]}
    create(api, f"{RBAC}/roles", rules=[rule])
    subject = {"kind": "ServiceAccount", "name": "a"}
    create(api, f"{RBAC}/rolebindings", roleRef={"kind": "Role", "name": "a"}, subjects=[subject])
    issued = create(api, f"{TEAM}/serviceaccounts/a/token", spec={})
    assert issued["spec"]["audiences"] == ["a", "b"]

    def error(method: str, path: str, kind: str) -> str:
        owner = {"apiVersion": "v1", "kind": kind, "name": "a", "uid": kind, "blockOwnerDeletion": True}
        body = {"metadata": {"name": "a", "ownerReferences": [owner]}}
        return api.request(method, f"{TEAM}/{path}", body, token=issued["status"]["token"])[1].get("message", "")

    until(lambda: error("POST", "configmaps", "Secret").endswith("you can't set finalizers on: , <nil>"))
    assert error("POST", "configmaps", "Oven").endswith('Kind Oven: no matches for kind "Oven" in version "v1"')
    assert error("POST", "configmaps", "Pod") == error("PUT", "configmaps/a", "Pod") == ""
    assert error("PUT", "configmaps/a", "Secret").endswith("on a resource you can't delete: , <nil>")


def check_resize(api: ControlPlane) -> None:
    def error(cpu: str) -> str:
        container = {"name": "a", "resources": {"limits": {"cpu": cpu}, "requests": {"cpu": cpu}}}
        _, body, _ = api.request("PATCH", f"{TEAM}/pods/a/resize", {"spec": {"containers": [container]}}, PATCH)
        return body.get("message", "")

    assert error("2").endswith('node "a" not found')
    create(api, "/api/v1/nodes", status={"allocatable": {"cpu": "2"}})
    until(lambda: error("3").endswith("allocatable resources: cpu, requested: 3000, allocatable: 2000"))
    assert error("2") == ""


@pytest.mark.parametrize(
    ("line", "code", "output"),
    [
        ("--arch=amd64 use {minor} -p path", 0, "{path}"),
        ("use --bin-dir bin --verify=false -p=path {minor}.x!", 0, "{path}"),
        ("-ip env use --use-env ~{minor}.0", 0, "export KUBEBUILDER_ASSETS='{path}'\n"),
        ("use", 0, "Version: {minor}.0\nOS/Arch: linux/{arch}\nPath: {path}\n"),
        ("list -i", 0, "(installed)  v{minor}.0  linux/{arch}\n"),
        ("list 1.20", 0, ""),
        ("cleanup 1.20", 0, ""),
        ("use v{minor}", 1, ""),
        ("use -p x", 2, ""),
    ],
)
def test_setup_envtest(line: str, code: int, output: str, assets: Path) -> None:
    words = line.format(minor=KUBERNETES_MINOR).split()
    expected = output.format(path=assets, arch=architecture(), minor=KUBERNETES_MINOR)
    result = subprocess.run([assets / "setup-envtest", *words], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (code, expected)
    assert bool(result.stderr) == bool(code)


def test_setup_envtest_warns_that_it_has_another_version(assets: Path) -> None:
    result = subprocess.run([assets / "setup-envtest", "use", "1.31.0"], capture_output=True, text=True, check=True)
    assert "1.31.0 was requested" in result.stderr
