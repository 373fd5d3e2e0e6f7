"""Each command that ``ctl dev`` suggests for a problem in the cluster makes that problem disappear.

All projects run with ``-n``, which a suggestion must not lose. Most have no pods, to keep the tests fast.
"""

import json
import re
import shutil

import pytest
from e2e import test_dev
from e2e.test_dev import TIMEOUT_S, Directory, Host
from support import charts
from support.dev_histories.projects import IMAGE, claim, job, manifest, password_from, pod_spec
from support.dev_histories.real import Loop
from support.waiting import until

pytestmark = [*test_dev.pytestmark, pytest.mark.xdist_group("dev-histories")]
host = test_dev.host

SERVICE = {"image": IMAGE, "command": ["sh", "-c", "trap exit TERM; sleep 999 & wait"]}


class Shop(Directory):
    """A project with a namespace of its own."""

    def __init__(self, host: Host, namespace: str) -> None:
        super().__init__(host, host.home / namespace / "shop")
        self.namespace = namespace
        self.dev = f"ctl dev -n {namespace}"

    def define(self, *documents: dict, file: str = "k8s/all.yaml") -> None:
        self.save(file, "\n---\n".join(map(json.dumps, documents)))

    def create(self, *documents: dict) -> None:
        text = "\n---\n".join(map(json.dumps, [manifest("Namespace", self.namespace), *documents]))
        self.host.run("ctl", "apply", "-n", self.namespace, "-f", "-", input=text)

    def start(self, command: str = "", last: str = "Watching for") -> str:
        """What ``ctl dev`` prints until it has deployed the project, or has failed to."""
        loop = Loop(self.host, self.path, (command or self.dev).split()[2:])
        try:
            until(lambda: last in loop.read() or loop.process.poll() is not None, last, TIMEOUT_S)
        finally:
            loop.close()
        return loop.output.replace("\r", "")

    def follow(self, pattern: str, command: str = "") -> None:
        """Run the suggestion that matches a pattern, and check that the project is deployed afterwards."""
        failure = self.start(command)
        assert "error: " in failure
        suggestion = re.search(pattern, failure)[0]
        if suggestion.startswith("ctl dev") and "--down" not in suggestion:
            command = suggestion
        else:
            self.sh(suggestion)
        assert "error: " not in self.start(command)


@pytest.fixture
def shop(host: Host, request: pytest.FixtureRequest) -> Shop:
    host.prepare("ctl up")
    host.prepare(f"ctl image from-host sh sleep --tag {IMAGE}")
    return Shop(host, re.sub(r"\W|_", "", request.node.name)[-40:].lower())


def idle_job(name: str, **pod: object) -> dict:
    document = job(name, pod_spec("true") | pod)
    document["spec"]["suspend"] = True
    return document


def test_missing_objects_and_keys(shop: Shop) -> None:
    def using_classes(name: str) -> list[dict]:
        spec = {"ingressClassName": "wanted", "defaultBackend": {"service": {"name": "a", "port": {"number": 80}}}}
        return [claim(name, "wanted"), manifest("Ingress", name, "networking.k8s.io/v1", spec=spec)]

    setting = {"name": "A", "valueFrom": {"configMapKeyRef": {"name": "partial", "key": "a"}}}
    pod = pod_spec("true", env=[password_from("absent"), password_from("partial") | {"name": "B"}, setting])
    pod["containers"][0]["envFrom"] = [{"configMapRef": {"name": "absent"}}]
    pod["volumes"] = [{"name": "a", "secret": {"secretName": "files", "items": [{"key": "a", "path": "a"}]}}]
    shop.define(idle_job("web", serviceAccountName="robot", **pod), *using_classes("own"))
    shop.create(manifest("Secret", "partial"), manifest("ConfigMap", "partial"), *using_classes("other"))
    shop.save("FILE", "A=1")
    with shop.running(shop.dev) as output:
        commands = re.findall(r"needs it.* [Rr]un: (.*)", output.expect("(?s).*Watching for")[0])
    assert len(commands) == 8
    shop.sh(" && ".join(commands))
    assert "needs" not in shop.start()


@pytest.mark.parametrize("pattern", ["ctl delete .*", "ctl dev -n .*"])
def test_an_object_of_the_user(shop: Shop, pattern: str) -> None:
    shop.create(idle_job("web"))
    shop.define(idle_job("web"))
    shop.follow(pattern)


@pytest.mark.needs("helm")
@pytest.mark.parametrize("pattern", ["ctl label .*", "ctl delete [^']*"])
def test_an_object_in_the_way_of_a_chart(shop: Shop, pattern: str) -> None:
    secret = manifest("Secret", "login")
    shop.create(secret)
    if "delete" in pattern:
        secret["metadata"]["annotations"] = {"helm.sh/hook": "pre-install"}
    shop.define(secret, idle_job("web"), file="chart/templates/all.yaml")
    shop.save("chart/Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0}")
    shop.sh(re.search(pattern, shop.start())[0])
    assert "error: " not in shop.start(last="Helm release shop installed")


@pytest.mark.parametrize("is_original_gone", [False, True])
def test_a_copy_of_a_project(shop: Shop, is_original_gone: bool) -> None:
    shop.define(idle_job("web"))
    shop.start()
    if is_original_gone:
        shutil.rmtree(shop.path)
    shop.path = shop.path.parent / f"copy{is_original_gone}" / "shop"
    shop.define(idle_job("web"))
    shop.follow(r"ctl dev -n \S+(?=\n)")
    shop.follow("ctl dev .* --take-over .*")


def test_a_claim_that_cannot_be_changed(shop: Shop) -> None:
    shop.define(idle_job("web"), claim("data", "standard"))
    shop.start()
    shop.define(idle_job("web"), claim("data", "faster"))
    shop.follow("ctl dev --down[^']*")
    shop.sh(re.search("kept: '(.*)'", shop.sh(f"{shop.dev} --down"))[1])
    until(lambda: "/data" not in shop.sh(f"ctl get pvc -o name -n {shop.namespace}"), "the deletion", TIMEOUT_S)


def test_a_project_on_the_engine(shop: Shop) -> None:
    volumes = {"own": {}, "outer": {"external": True}}
    shop.define(
        {"services": {"db": SERVICE | {"volumes": ["own:/a", "outer:/b"]}}, "volumes": volumes}, file="compose.yaml"
    )
    shop.sh(re.search("ctl container volume .*", shop.start())[0])
    shop.start(last="db is ready")
    shop.sh(re.search("Volume .* kept: '(.*)'", shop.sh(f"{shop.dev} --down"))[1])
    assert shop.namespace not in shop.sh("ctl container volume ls")


def test_a_service_that_is_stopped(shop: Shop) -> None:
    shop.define({"services": {"db": SERVICE}}, file="compose.yaml")
    execute = f"{shop.dev} --exec db -- sh -c true"
    start = re.search("start it with '(.*)'", shop.sh(execute, check=False))[1]
    shop.start(start, last="db is ready")
    until(lambda: shop.sh(f"{execute} && echo done"), "the container", TIMEOUT_S, retry_on=AssertionError)
    shop.sh(f"{shop.dev} --down")


def test_a_missing_crd_which_an_undo_then_keeps(shop: Shop) -> None:
    shop.define(idle_job("web"), manifest("Note", "first", "suggestions.test/v1"))
    shop.save("CRD_FILE", charts.definition("suggestions.test"))
    shop.follow("ctl apply .*")
    assert "/first would be deleted with it" in shop.sh("ctl undo crd/notes.suggestions.test --yes", check=False)
    shop.sh(f"ctl get notes.suggestions.test/first -n {shop.namespace}")
