"""``ctl dev`` with Helm 3 and 4: hooks, recovery, ownership, and what the last release has deployed."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from e2e import test_dev
from e2e.test_dev import TIMEOUT_S, Directory
from e2e.test_dev_services import expect_states
from support import charts, releases
from support.charts import BOTH_VERSIONS, PASSWORD, mainly_with
from support.emulated_terminal import in_terminal
from support.rootless_host import USER
from support.waiting import until

pytestmark = [*test_dev.pytestmark, pytest.mark.needs("helm"), pytest.mark.xdist_group("dev-charts")]
host = test_dev.host
app = test_dev.app
helm = charts.helm

CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
FAILED = "error: cannot deploy the Helm release shop: "


def manifest(kind: str, name: str, version: str = "v1", annotations: dict | None = None, **fields: object) -> str:
    metadata = {"name": name, "annotations": annotations or {}}
    return "---\n" + json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata, **fields}) + "\n"


def pod_spec(image: str = "shop", **fields: object) -> dict:
    container = {"name": "main", "image": image, "imagePullPolicy": "Always", **fields}
    return {"containers": [container], "terminationGracePeriodSeconds": 0}


def workload(name: str, kind: str = "Deployment", image: str = "shop", **spec: object) -> str:
    template = {"metadata": {"labels": {"app": name}}, "spec": pod_spec(image)}
    return manifest(
        kind, name, "apps/v1", spec={"selector": {"matchLabels": {"app": name}}, "template": template, **spec}
    )


def hook(name: str, events: str, code: str = "", policy: str = "before-hook-creation", **spec: object) -> str:
    """A Job that prints the page in its image, and then runs ``code``. A test is a Pod."""
    program = f"import time; print('{name} sees', open('/site/index.html').read(), flush=True); {code}"
    pod = pod_spec(command=["python3", "-c", program]) | {"restartPolicy": "Never"}
    annotations = {"helm.sh/hook": events, "helm.sh/hook-delete-policy": policy}
    if events == "test":
        return manifest("Pod", name, "v1", annotations, spec=pod)
    return manifest("Job", name, "batch/v1", annotations, spec={"backoffLimit": 0, "template": {"spec": pod}, **spec})


class Shop(Directory):
    """A project with a chart, in a namespace of its own."""

    def __init__(self, app: Directory) -> None:
        super().__init__(app.host, app.path)
        self.namespace = app.path.name
        self.dev = f"ctl dev -n {self.namespace}"

    def template(self, name: str, *documents: str) -> None:
        self.save(f"chart/templates/{name}.yaml", "".join(documents))

    def helm(self, words: str) -> str:
        return self.sh(f'eval "$(ctl env 2>/dev/null)" && helm -n {self.namespace} {words}')

    def get(self, target: str, path: str = ".metadata.uid") -> str:
        return self.sh(f"ctl get -n {self.namespace} {target} --ignore-not-found -o 'jsonpath={{{path}}}'")

    def history(self) -> list[str]:
        return [revision["status"] for revision in json.loads(self.helm("history shop -o json"))]


@pytest.fixture
def shop(app: Directory, helm: None) -> Iterator[Shop]:
    project = Shop(app)
    project.save("chart/Chart.yaml", charts.METADATA)
    project.template("login", PASSWORD)
    project.host.prepare("ctl up")
    yield project
    project.sh(f"{project.dev} --down --volumes")
    assert project.get("secrets,deployments,jobs", ".items[*].metadata.name") == ""


@mainly_with(4)
def test_hooks_and_tests_run_the_built_image_and_a_failed_install_is_repeated(shop: Shop) -> None:
    shop.template("app", workload("web"), hook("check", "test"), hook("migrate", "pre-upgrade"))
    shop.template("seed", hook("seed", "pre-install", "time.sleep(1); exit(1)", ttlSecondsAfterFinished=1))
    with shop.running(shop.dev) as output:
        output.expect(f"{FAILED}.*pre-install")
        expect_states(shop, web="failed")
        until(lambda: not shop.get("job/seed"), "the failed hook to expire", TIMEOUT_S)
        assert not shop.get("secret/login")
        shop.template("seed", hook("seed", "pre-install"))
        output.expect("(?s)job/seed has completed.*deployment/web is ready")
        password = shop.get("secret/login", ".data")
        shop.save("site/index.html", "two")
        output.expect("migrate sees two")
        output.expect("(?s)Helm release shop upgraded.*deployment/web is ready")
        output.expect("Warning: job/seed is only an install hook")
    assert shop.history() == ["superseded", "deployed"]
    assert "check sees two" in shop.helm("test shop --logs")
    assert ":dev-" in shop.get("pod/check", "..image") and shop.get("secret/login", ".data") == password


@mainly_with(4)
def test_optional_objects_are_omitted_until_their_kind_is_installed(shop: Shop) -> None:
    monitor = "apiVersion: monitoring.coreos.com/v1\nkind: ServiceMonitor\nmetadata: {name: web}\n"
    shop.template("app", workload("web"))
    shop.template("monitor", monitor)
    shop.save("extra/monitor.yaml", monitor.replace("web", "other"))
    command = f"{shop.dev} -f chart -f extra"
    with shop.running(command) as output:
        output.expect("runs without servicemonitor/other, servicemonitor/web, because")
        output.expect("deployment/web is ready")
        assert output.path.read_text().count("runs without") == 1
    definition = charts.definition("monitoring.coreos.com")
    shop.save("crd.yaml", definition.replace("Note", "ServiceMonitor").replace("notes", "servicemonitors"))
    shop.sh("ctl apply -f crd.yaml && ctl wait --for=condition=Established -f crd.yaml")
    with shop.running(command) as output:
        output.expect("Helm release shop upgraded")
        assert "runs without" not in output.path.read_text()
    assert shop.get("servicemonitors", ".items[*].metadata.name") == "other web"
    shop.sh(f"{shop.dev} --down && ctl delete -f crd.yaml")


@mainly_with(3)
def test_the_release_is_what_helm_installs(shop: Shop) -> None:
    texts = ["{{ .Values }} {{{", "a\n---\nb\n\n", "no", "y", "1e3", "0o17", "\U0001f600\x85\t ", "1_0", "wait...\n"]
    shop.save("dev.yaml", json.dumps({"texts": texts}, ensure_ascii=False).replace("\x85", "\\u0085"))
    shop.save("chart/templates/NOTES.txt", "Welcome to {{ .Release.Name }}: {{ first .Values.texts }}")
    shop.template(
        "seen",
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: seen}\ndata:\n  large: {{ repeat 300000 `x` }}\n",
        "  cluster: {{ .Capabilities.KubeVersion }} {{ .Capabilities.APIVersions.Has `apps/v1/Deployment` }}\n",
        "{{ range $i, $text := .Values.texts }}  text{{ $i }}: {{ quote $text }}\n{{ end }}",
    )
    (shop.path / "Dockerfile").unlink()

    def observe() -> list[str]:
        return [shop.get("configmap/seen", ".data"), shop.helm("get values shop"), shop.helm("get notes shop")]

    shop.helm("install shop ./chart --create-namespace --values dev.yaml")
    expected = observe()
    password = shop.get("secret/login", ".data")
    with shop.running(f"{shop.dev} --values dev.yaml") as output:
        remedy = output.expect(f"{FAILED}it already exists.* with its data: (.*)\n")[1]
        assert shop.history() == ["deployed"]
        shop.sh(remedy)
        shop.save("chart/crds/notes.yaml", charts.definition(group := f"{shop.namespace}.test"))
        shop.template("note", manifest("Note", "first", f"{group}/v1"))
        output.expect("Helm release shop upgraded")
        until(lambda: shop.get(f"notes.{group}/first"), "the object of the new kind", TIMEOUT_S)
    assert observe() == expected and shop.get("secret/login", ".data") == password
    assert "shop-1.2.3" in shop.helm("list")


@mainly_with(4)
@pytest.mark.parametrize(
    ("outcomes", "history"),
    [
        pytest.param({"install": "installed"}, ["deployed"], id="install"),
        pytest.param(
            {"install": "installed", "upgrade": "upgraded"},
            ["superseded", "failed", "deployed"],
            id="both",
            marks=pytest.mark.long,
        ),
    ],
)
def test_an_install_and_an_upgrade_recover_from_sigkill(
    shop: Shop, outcomes: dict[str, str], history: list[str]
) -> None:
    passwords = set()
    for operation, outcome in outcomes.items():
        stuck = hook(operation, f"post-{operation}", "time.sleep(999)", "hook-succeeded")
        shop.template("app", stuck, manifest("ConfigMap", "a", data={"old": "1"}), manifest("ConfigMap", "b"))
        with subprocess.Popen(
            [*shop.host.as_user, "env", f"--chdir={shop.path}", f"TMPDIR={shop.host.home}", *shop.dev.split()]
        ) as process:
            try:
                until(lambda name=operation: shop.get(f"job/{name}"), "the hook", TIMEOUT_S)
            finally:
                process.kill()
        until(lambda: f"--namespace={shop.namespace}" not in shop.sh("ps -eww -o args"), "helm to exit", TIMEOUT_S)
        assert shop.history()[-1] == f"pending-{operation}"
        passwords.add(shop.get("secret/login", ".data"))
        fixed = hook(operation, f"post-{operation}", "print('fixed'); time.sleep(1)", "hook-succeeded")
        shop.template("app", fixed, manifest("ConfigMap", "a", data={"new": "1"}))
        with shop.running(shop.dev) as output:
            output.expect(f"Helm release shop {outcome}")
        assert shop.get("configmap/a", ".data") == '{"new":"1"}' and not shop.get("configmap/b")
    assert passwords == {shop.get("secret/login", ".data")}
    assert shop.history() == history


@mainly_with(4)
def test_a_chart_of_the_last_release_is_adopted_and_keeps_its_data_through_a_move_and_down(shop: Shop) -> None:
    (release := Path(f"{shop.path}-release")).mkdir()
    releases.unpack(releases.WITH_SNAPSHOTS, release)
    database = workload("db", "StatefulSet", volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": CLAIM}])
    uploads = manifest(
        "PersistentVolumeClaim", "uploads", "v1", {"helm.sh/hook": "pre-install,pre-upgrade"}, spec=CLAIM
    )
    shop.template("db", database, uploads, manifest("PersistentVolumeClaim", "rows", spec=CLAIM))
    shop.template("seed", hook("seed", "pre-install"))
    shop.template("settings", manifest("ConfigMap", "a", data={"old": "1"}), manifest("ConfigMap", "b"))
    with shop.running(f"PYTHONPATH={release} PYTHONWARNINGS= python3 -m {shop.dev}") as output:
        output.expect("statefulset/db is ready")

    def claims() -> str:
        return shop.get("pvc", ".items[*].metadata['uid', 'deletionTimestamp']".replace("'", "'\\''"))

    data = claims()
    password = shop.get("secret/login", ".data")
    pod = shop.get("pod/db-0")
    seed = shop.get("job/seed")
    shop.template("settings", manifest("ConfigMap", "a", data={"new": "1"}))
    with shop.running(shop.dev) as output:
        output.expect("(?s)are now the Helm release shop.*statefulset/db is ready")
    assert (shop.get("pod/db-0"), shop.get("job/seed")) == (pod, seed)
    assert shop.get("configmap/a", ".data") == '{"new":"1"}' and not shop.get("configmap/b")
    shop.path = shop.path.rename(f"{shop.path}-moved")
    with shop.running(shop.dev) as output:
        output.expect("(?s)The project was moved.*Helm release shop upgraded")
    assert shop.get("secret/login", ".data") == password
    assert "statefulset/db deleted" in shop.sh(f"{shop.dev} --down")
    assert claims() == data and len(data.split()) == 3 and shop.helm("list -q") == ""


@pytest.mark.long
@BOTH_VERSIONS
def test_a_failed_build_and_a_selection_leave_the_other_workloads_alone(shop: Shop) -> None:
    random = manifest("Secret", "random", stringData={"password": "{{ randAlpha 9 }}"})
    shop.template("app", workload("web"), workload("api", image="api"), random)
    shop.save("api/Dockerfile", "FROM tools\nCOPY missing /\n")
    with shop.running(dev := f"{shop.dev} --image shop --image api=api") as output:
        output.expect("deployment/web is ready")
        password = shop.get("secret/random", ".data")
        assert not shop.get("deployment/api")
        shop.save("api/Dockerfile", 'FROM tools\nCMD ["python3", "-m", "http.server"]\n')
        output.expect("(?s)Warning: chart generates a new secret/random.*deployment/api is ready")
        assert shop.get("secret/random", ".data") == password
    shop.template("app", workload("web", replicas=2), workload("api", image="api", replicas=2))
    with shop.running(f"{dev} web") as output:
        output.expect("Helm release shop upgraded")
    assert shop.get("deployment api web", "..spec.replicas") == "1 2"


@pytest.mark.long
@BOTH_VERSIONS
def test_a_change_interrupts_a_stuck_hook_and_a_sync_needs_no_upgrade(shop: Shop) -> None:
    rule = {"path": "site", "action": "sync", "target": "/site"}
    shop.save(
        "compose.yaml", json.dumps({"services": {"web": {"image": "shop", "build": ".", "develop": {"watch": [rule]}}}})
    )
    shop.save("part/Chart.yaml", "{apiVersion: v2, name: part, version: 1.0.0}")
    shop.save("part/templates/web.yaml", workload("web"))
    dependency = "dependencies: [{name: part, version: 1.0.0, repository: 'file://../part'}]"
    shop.save("chart/Chart.yaml", charts.METADATA.replace("}", f", {dependency}}}"))
    shop.template("seed", hook("seed", "pre-install", "time.sleep(999)"), hook("farewell", "pre-delete", "exit(1)"))
    os.chown(shop.path / "chart", USER, USER)
    with shop.running(f"{shop.dev} -f chart") as output:
        output.expect("(?s)Packaging .*seed sees one")
    assert "is interrupted" in output.path.read_text() and shop.history() == ["failed"]
    with shop.running(f"{shop.dev} -f chart") as output:
        output.expect("Installing Helm release")
        shop.template("seed", hook("seed", "pre-install"), hook("farewell", "pre-delete", "exit(1)"))
        output.expect("deployment/web is ready")
        shop.save("site/index.html", "two")
        output.expect("Synced web")
        shop.template("broken", "{{ broken")
        output.expect("error: helm cannot render chart: .*broken.yaml")
    assert shop.history() == ["deployed"]
    assert re.search("(?s)cannot uninstall.*farewell.*deployment/web deleted", shop.sh(f"{shop.dev} --down"))


@pytest.mark.long
@BOTH_VERSIONS
def test_a_remote_chart_is_installed_in_its_namespace_although_another_release_fails(shop: Shop) -> None:
    shop.template("app", workload("web", image="{{ .Values.image }}"))
    shop.helm(f"package chart --destination {shop.host.home}")
    shop.helm(f"repo index {shop.host.home}")
    shop.template("app", workload("bad", replicas=-1))
    remote = {
        "remoteChart": "shop",
        "repo": "http://127.0.0.1:8765",
        "version": "1.2.3",
        "setValues": {"image": "shop"},
    }
    both = [{"name": "shop", "chartPath": "chart"}, {"name": "remote", "namespace": shop.namespace, **remote}]
    config = {"build": {"artifacts": [{"image": "shop"}]}, "deploy": {"helm": {"releases": both}}}
    shop.save("skaffold.yaml", json.dumps({"apiVersion": "skaffold/v4beta11", "kind": "Config", **config}))
    shop.dev = "ctl dev"
    server = ["python3", "-m", "http.server", "-b", "127.0.0.1", "-d", shop.host.home, "8765"]
    with subprocess.Popen([*shop.host.as_user, *server]) as process:
        try:
            shop.expect_page("127.0.0.1:8765/index.yaml", "shop")
            with shop.running(shop.dev) as output:
                output.expect(f"(?s){FAILED}.*Helm release remote installed.*deployment/web is ready")
        finally:
            process.kill()
    assert shop.helm("list --short") == "remote\n"


@pytest.mark.parametrize("directory", ["chart/templates", pytest.param("k8s", marks=pytest.mark.long)])
def test_a_first_run_gets_what_it_needs_and_each_printed_url_works(app: Directory, directory: str) -> None:
    """The workload has no image, and its namespace, its classes and its Secret do not exist."""
    namespace = app.path.name
    password = {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}}
    web = json.loads(workload("web", image="").removeprefix("---"))
    web["spec"]["template"]["spec"]["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    web["spec"]["template"]["spec"]["containers"][0]["env"] = [password]
    alone = json.loads(workload("alone", image=namespace).removeprefix("---"))
    alone["spec"]["template"]["spec"]["containers"][0]["ports"] = [{"containerPort": 8000}]
    backend = {"service": {"name": "web", "port": {"number": 8000}}}
    rule = {"host": f"{namespace}.test", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}
    objects = [
        f"---\n{json.dumps(web)}\n---\n{json.dumps(alone)}\n",
        manifest("PersistentVolumeClaim", "data", spec=CLAIM | {"storageClassName": namespace}),
        manifest("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 8000}]}),
        manifest("Ingress", "web", "networking.k8s.io/v1", spec={"ingressClassName": namespace, "rules": [rule]}),
    ]
    placed = re.sub(r'"metadata": \{(?="name")', f'"metadata": {{"namespace": "{namespace}-own", ', "".join(objects))
    app.save(f"{directory}/all.yaml", placed)
    app.save("chart/Chart.yaml", "{apiVersion: v2, name: needs, version: 1.0.0}")
    app.host.prepare("ctl up")
    read_secret = f"ctl get secret db -n {namespace}-own --ignore-not-found -o 'jsonpath={{.data.password}}'"

    with in_terminal([*app.host.as_user, "env", f"--chdir={app.path}", "ctl", "dev"]) as terminal:
        for prompt in ("Number [1]:", "password (Enter generates one):"):
            terminal.expect(prompt)
            terminal.press("\r")
        for text in ("ingress/web: http://", "of deployment/alone", "2 web    ready"):
            terminal.expect(text)
        for url in set(re.findall(r"https?://\S+", terminal.text())):
            app.expect_page(f"--insecure {url}", "one")
        assert f"ingressclass/{namespace} created" in terminal.text()
        terminal.press("q")
        terminal.process.wait(TIMEOUT_S)
    generated = app.sh(read_secret)
    assert "--image '<web>=Dockerfile'" in app.sh("ctl dev --dry-run")
    assert "secret/db kept" in app.sh("ctl dev --down")
    assert generated and app.sh(read_secret) == generated
    remedy = re.search("To delete it: (.*)", app.sh("ctl dev --down --volumes"))[1]
    assert app.sh(read_secret) == generated
    app.sh(remedy)
    assert not app.sh(read_secret)
    app.sh(f"ctl get ingressclass/{namespace} storageclass/{namespace} namespace/{namespace}-own")
