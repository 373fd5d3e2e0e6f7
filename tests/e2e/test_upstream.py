"""Apps and tools on one cluster of ``ctl up --kubernetes``, with two nodes, after the README's quick start.

``cluster/test_upstream_lifecycle.py`` tests the cluster's administration.
"""

import base64
import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from e2e import test_dev
from e2e.test_dev import TIMEOUT_S, Directory, Host
from support import gateway_api
from support.envtest import write_certificate
from support.manual_pages import Shell, check_page, write_files
from support.programs import require
from support.rootless_host import PROJECT
from support.waiting import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.serial,
    pytest.mark.timeout(900),
    pytest.mark.random_order(disabled=True),
    pytest.mark.needs("kube-apiserver", "newuidmap", "curl", "openssl"),
]

OLDEST = PROJECT / ".venv/kubernetes-oldest/bin/kube-apiserver"
CLUSTERS = [
    pytest.param((False, "kube-apiserver"), id="rootless"),
    pytest.param((True, "kube-apiserver"), id="root", marks=pytest.mark.long),
    pytest.param((True, str(OLDEST)), id="oldest", marks=pytest.mark.long),
]

EXTENSION = """
import http.server, json, ssl
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if not self.path.startswith("/apis/fleet.test/v1"):
            return self.send_error(404)
        user = self.headers["X-Remote-User"]
        self.reply(kind="APIResourceList", apiVersion="v1", groupVersion="fleet.test/v1", resources=[], user=user)
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.reply(**review, response={"uid": review["request"]["uid"], "status": {"message": "no contraband"}})
    def reply(self, **body):
        self.send_response(200), self.send_header("Content-Type", "application/json"), self.end_headers()
        self.wfile.write(json.dumps(body).encode())
server, tls = http.server.ThreadingHTTPServer(("", 8443), Handler), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/tls/tls.crt", "/tls/tls.key")
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""
"""An aggregated API server that names its caller, and a webhook that denies everything."""

BROWSER = """
import aiohttp, asyncio, base64, sys
async def main(origin, secret):
    pods = "/api/v1/namespaces/default/pods"
    async with aiohttp.ClientSession(origin) as http:
        for path in (pods, "/knarr/v1/why"):
            assert (await http.get(path)).status == 401
        token = (await (await http.post("/ui/session", data=secret.split("&")[0])).json())["token"]
        bearer = "base64url.bearer.authorization.k8s.io." + base64.urlsafe_b64encode(token.encode()).decode().strip("=")
        async with http.ws_connect(f"{pods}?watch=1&labelSelector=app=web", protocols=["v1.watch", bearer]) as watch:
            pod = (await watch.receive_json())["object"]["metadata"]["name"]
        command = f"{pods}/{pod}/exec?stdout=true&command=python3&command=-cprint(6*7)"
        async with http.ws_connect(command, protocols=["v5.channel.k8s.io", bearer]) as terminal:
            assert b"".join([message.data[1:] async for message in terminal if message.data[0] == 1]) == b"42\\n"
        http.headers["Authorization"] = f"Bearer {token}"
        for path in (f"{pods}/{pod}/log", "/knarr/v1/why?kind=deployments&namespace=default&name=web"):
            print(await (await http.get(path)).text())
asyncio.run(main(*sys.argv[1].split("/ui/#")))
"""
"""Makes the requests of the web UI."""

SUITE = """
import asyncio

def test_a_built_image_runs(knarr, knarr_session):
    for tag in ("localhost:1/first", "localhost:1/second"):  # without a tag, the pull policy is Always
        knarr.build(tag, knarr.ctl("example").strip())
    knarr.ctl("run", "web", "--image=localhost:1/first", "--restart=Never")
    knarr.wait("pod/web")

    async def version():
        async with knarr.client() as client:
            return (await client.version()).version

    assert asyncio.run(version()) == f"v{knarr_session.kubernetes_version}"
"""


class Home(Directory):
    """The home directory of the cluster's user."""

    def __init__(self, host: Host, programs: Path) -> None:
        super().__init__(host, host.home)
        self.programs = programs
        self.state_dir = host.directory / "s" if host.is_root else host.home / ".local/share/knarr"
        self.version = self.sh(f"{programs}/kube-apiserver --version").split()[1]

    def follow(self, page: str) -> None:
        check_page(Shell(self.path, self.state_dir, self.host.as_user), PROJECT / page)

    def apply(self, *objects: Any) -> None:
        self.host.run("ctl", "apply", "-f", "-", input="\n".join(map(json.dumps, objects)))

    def get(self, words: str) -> Any:
        return json.loads(self.host.ctl("get", *words.split(), "-o", "json"))

    def expect(self, command: str, text: str) -> None:
        def check() -> bool:
            assert text in (output := self.sh(command, check=False)), output
            return True

        until(check, f"{text!r} from {command}", TIMEOUT_S, retry_on=AssertionError)

    def expect_page_in_pod(self, url: str) -> None:
        fetch = f"import urllib.request as r; print(r.urlopen('{url}', timeout=5).read())"
        self.expect(f'ctl exec deployment/web -- python3 -c "{fetch}"', "hit web-")


@pytest.fixture(scope="module", params=CLUSTERS)
def home(request: pytest.FixtureRequest) -> Iterator[Home]:
    is_root, program = request.param
    require(program)
    with Host(is_root) as host:
        home = Home(host, Path(shutil.which(program)).parent)
        try:
            home.sh(f"ctl up --kubernetes {home.programs} --nodes 2")
            home.follow("README.md")
            home.sh("ctl rollout status deployment/web")
            yield home
        finally:
            host.run("ctl", "down", "--purge", check=False)


def test_both_nodes_have_the_servers_version_and_run_the_built_image(home: Home) -> None:
    nodes = home.get("nodes")["items"]
    assert [node["status"]["nodeInfo"]["kubeletVersion"] for node in nodes] == [f"{home.version}-knarr"] * 2
    assert len({pod["spec"]["nodeName"] for pod in home.get("pods -l app=web")["items"]}) == 2
    home.expect_page_in_pod("http://web:8080")


def test_ctl_recognizes_the_cluster_in_kubectls_config(home: Home) -> None:
    other_user = "env -u KNARR_STATE_DIR XDG_DATA_HOME=/nonexistent"
    for prefix in ("", other_user, f"KNARR_STATE_DIR={home.state_dir}"):
        assert home.sh(f"{prefix} KUBECONFIG=$HOME/.kube/config ctl get service web -o name") == "service/web\n"


def test_a_field_of_a_later_version_is_treated_as_by_kubectl(home: Home) -> None:
    spec = {"containers": [{"name": "a", "image": "a"}], "schedulingGroup": {"podGroupName": "a"}}  # new in 1.36
    home.save("new.json", json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec}))
    outputs = [home.sh(f"{client} apply --dry-run=server -f new.json", check=False) for client in ("ctl", "kubectl")]
    assert len({'unknown field "spec.schedulingGroup"' in output for output in outputs}) == 1, outputs


@pytest.mark.parametrize("client", ["ctl", "kubectl"])
def test_logs_exec_port_forward_and_top(home: Home, client: str) -> None:
    assert home.sh(f"{client} logs -l app=web --tail=-1").count("Kubia server starting") == 2
    script = "print(6 * 7); exit(3)"
    output = home.sh(f"echo '{script}' | {client} exec -i deployment/web -- python3 2>/dev/null; echo $?")
    assert output.split() == ["42", "3"]
    fetch = "curl -s --retry 60 --retry-delay 1 --retry-all-errors 127.0.0.1:18080"
    assert "hit web-" in home.sh(f"({client} port-forward service/web 18080:8080 & {fetch}; kill $!; wait)")
    home.expect(f"{client} top pods -l app=web --no-headers | grep -c Mi", "2")
    assert len(re.findall(r"\d+Mi", home.sh(f"{client} top nodes"))) == 2


def test_another_ingress_class_is_served_after_the_command_in_the_warning(home: Home) -> None:
    warning = home.sh("kubectl create ingress login --class=nginx --rule='login.localhost/*=web:8080'")
    home.sh(re.search("run: (ctl .*)", warning)[1])
    url = home.host.ctl("url", "ingress/login", "--timeout=2m").strip()
    assert url.startswith("http://login.localhost")
    home.expect_page(url, "hit web-")
    home.expect_page_in_pod(url)
    assert "Warning" not in home.sh("kubectl label ingress login again=true")


@pytest.mark.parametrize("name", [pytest.param("ingress", marks=pytest.mark.long), "storage", "network-policies"])
def test_a_guide_does_what_it_shows(home: Home, name: str) -> None:
    home.follow(f"docs/run/{name}.md")


def test_a_deleted_claim_frees_its_volume(home: Home) -> None:
    (path,) = (Path(volume["spec"]["local"]["path"]) for volume in home.get("pv")["items"])
    assert path.exists()
    home.sh("ctl delete -f db.yaml && ctl delete pvc --all")
    until(lambda: not path.exists() and not home.get("pv")["items"], "the volume to be deleted")


def test_a_gateway_serves_its_route(home: Home) -> None:
    route = gateway_api.route("web", {"backendRefs": [gateway_api.backend(port=8080)]}, hostnames=["gate.test"])
    home.apply(*gateway_api.crds(), gateway_api.gateway(gateway_api.listener(port=8090)), route)
    url = home.host.ctl("url", "gateway/main", "--timeout=2m").strip()
    home.expect_page(f"-H 'Host: gate.test' {url}", "hit web-")
    home.expect_page_in_pod("http://gate.test:8090")


def test_a_pod_serves_a_webhook_and_an_aggregated_api(home: Home) -> None:
    cert, key = write_certificate(home.path / "fleet", "CN=fleet", "fleet.default.svc")
    home.sh(f"ctl create secret tls fleet --cert={cert} --key={key}")
    container = {"name": "main", "image": "python:host", "command": ["python3", "-c", EXTENSION]}
    container["volumeMounts"] = [{"name": "tls", "mountPath": "/tls"}]
    spec = {"containers": [container], "volumes": [{"name": "tls", "secret": {"secretName": "fleet"}}]}
    metadata = {"name": "fleet", "labels": {"app": "fleet"}}
    home.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    home.sh("ctl expose pod fleet --port=443 --target-port=8443 && ctl wait pod/fleet --for=ready --timeout=2m")

    ca = base64.b64encode(cert.read_bytes()).decode()
    server = {"service": {"namespace": "default", "name": "fleet"}, "caBundle": ca}
    api = {"group": "fleet.test", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1, **server}
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]}
    hook = {"name": "deny.fleet.test", "clientConfig": server, "rules": [rule], "sideEffects": "None"}
    named = {"metadata": {"name": "v1.fleet.test"}}
    hooks = [{**hook, "admissionReviewVersions": ["v1"]}]
    kind = "ValidatingWebhookConfiguration"
    home.apply(
        {"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", **named, "spec": api},
        {"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, **named, "webhooks": hooks},
    )
    try:
        home.expect("kubectl create secret generic cargo --dry-run=server", "denied the request: no contraband")
        home.expect("kubectl get --raw /apis/fleet.test/v1", '"user": "kubernetes-admin"')
    finally:
        home.sh(f"kubectl delete apiservice,{kind} v1.fleet.test && kubectl delete pod,service fleet --now")


def test_why_knows_from_the_node_on_which_port_the_app_listens(home: Home) -> None:
    home.sh("ctl expose deployment web --name=typo --port=80 --target-port=8081")
    home.expect("ctl why service/typo", "listens on")
    assert "No problems found" in home.sh("ctl why service/web")


@pytest.mark.parametrize(
    "command", ["history", "undo", "trace deployment/web", "get pods --at=1m", "certificate revoke ann"]
)
def test_what_needs_knarrs_api_server_says_so_in_one_line(home: Home, command: str) -> None:
    result = home.host.run("ctl", *command.split(), check=False)
    (line,) = (result.stdout + result.stderr).splitlines()
    assert result.returncode == 1 and "needs knarr's API server" in line


def test_the_web_ui_relays_requests_watches_and_terminals(home: Home) -> None:
    with home.running("ctl ui --no-browser") as output:
        pages = home.host.run("python3", "-c", BROWSER, output.expect(r"(http://\S+)\n")[1]).stdout
    assert "Kubia server starting" in pages and "Deployment web is ready (2/2 pods)" in pages


def test_pruning_keeps_the_image_of_a_workload_without_pods(home: Home) -> None:
    for name in ("idle", "unused"):
        home.save(f"{name}/Dockerfile", f"FROM python:host\nLABEL prune={name}\n")
        home.sh(f"ctl image build -t {name}:v1 {name}")
    home.sh("ctl create deployment idle --image=idle:v1 --replicas=0")
    home.expect("ctl get configmap knarr-workload-images -n kube-system -o yaml", "idle:v1")
    images = home.sh("ctl image prune --all --force --filter label=prune >/dev/null && ctl image ls")
    assert "idle" in images and "unused" not in images


@pytest.mark.long
def test_dev_serves_a_change_and_explains_a_crash(home: Home) -> None:
    app = Directory(home.host, home.path / "app")
    dockerfile = test_dev.DOCKERFILE.replace("tools", "python:host")
    files = {"Dockerfile": dockerfile, "server.py": test_dev.SERVER, "site/index.html": "one"}
    for name, text in {**files, "k8s/web.yaml": test_dev.manifests()}.items():
        app.save(name, text)
    with app.running("ctl dev -n app") as output:
        app.expect_page(url := output.expect(r"service/web: (http\S+)")[1], "one")
        app.save("site/index.html", "two")
        app.expect_page(url, "two")
        app.save("server.py", "raise SystemExit(7)")
        output.expect("is crash-looping: container web exited with code 7")
    assert "deprecated" not in output.path.read_text()
    assert "deployment/web deleted" in app.sh("ctl dev --down -n app")


def test_no_component_was_denied_a_permission_for_good(home: Home) -> None:
    """The proxy gets its permissions for Secrets, pods and namespaces a moment after it needs them."""
    logs = [path for name in ("kubelet*", "addons", "proxy") for path in home.state_dir.glob(f"logs/{name}.log")]
    assert len(logs) == 4
    problems = re.findall(".*(?:forbidden: User|Traceback|field selector).*", "".join(map(Path.read_text, logs)))
    assert not [line for line in problems if not re.search("kind=(Secret|Pod|Namespace) .*system:kube-proxy", line)]


@pytest.mark.parametrize(
    "flag",
    [pytest.param("--knarr-no-containers", id="hollow"), pytest.param("", id="containers", marks=pytest.mark.long)],
)
def test_the_fixture_runs_a_suite_on_that_version(home: Home, flag: str) -> None:
    home.save("suite/test_app.py", SUITE)
    assert "1 passed" in home.sh(f"pytest -q -p no:cacheprovider suite --knarr-kubernetes={home.programs} {flag}")


@pytest.mark.long
def test_a_copy_of_a_test_cluster_has_its_version_and_its_volume(home: Home) -> None:
    write_files(PROJECT / "docs/run/storage.md", home.path)  # make test-long omits the test of that guide
    home.save("prepare.sh", 'ctl apply -f db.yaml && ctl rollout status statefulset/db && ctl exec db-0 -- "$@"')
    write, read = "open('/data/cargo', 'w').write('timber')", "print(open('/data/cargo').read())"
    home.sh(f'ctl test-cluster --kubernetes {home.programs} --save saved -- sh prepare.sh python3 -c "{write}"')
    home.save("check.sh", f'kubectl version && ctl exec db-0 -- python3 -c "{read}"')
    assert f"Server Version: {home.version}\ntimber" in home.sh("ctl test-cluster --snapshot saved -- sh check.sh")


@pytest.mark.long
def test_the_first_tutorial_does_what_it_shows(home: Home) -> None:
    home.sh("ctl delete service/web statefulset/db --ignore-not-found")  # it needs their port and their label
    test_dev.test_the_tutorial_does_what_it_shows(home.host)
