"""The web UI's actions and details panel in a real browser. The actions must do what the commands beside them do."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from support.browser import PROGRAM, Browser
from support.waiting import until_async

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="chromium is not installed: make test-long installs it")

REST = True  # the cluster issues tokens only with the HTTP API

SLEEP = ("python3", "-c", "import time; time.sleep(1e6)")
GADGETS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: gadgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Gadget, plural: gadgets}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""
OBJECTS = """
{apiVersion: v1, kind: ConfigMap, metadata: {name: kept, labels: {a: b}}, data: {a: b}, binaryData: {c: AAE=}}
---
{apiVersion: v1, kind: Secret, metadata: {name: kept}, type: example.com/key, immutable: true, data: {a: AAE=}}
---
{apiVersion: example.com/v1, kind: Gadget, metadata: {name: kept}, serial: 9007199254740993, status: {size: 1}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "a=b,c"}
rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]
"""


@pytest.fixture
async def browser(tmp_path: Path) -> AsyncIterator[Browser]:
    async with Browser(tmp_path / "profile") as browser:
        yield browser
        assert not [problem for problem in browser.problems if '"source": "network"' not in problem]


async def sign_in(browser: Browser, cluster: Any, *flags: str) -> None:
    await browser.sign_in(lambda: cluster.ctl("ui", "--no-browser", *flags).split()[0])
    await browser.run("document.getElementById('allow-changes').click()")


async def show(browser: Browser, route: str, text: str, selector: str = "#details") -> None:
    await browser.run(f"location.hash = {json.dumps('#/' + route)}")
    await browser.sees(text, selector)


async def click(browser: Browser, label: str, message: str, times: int = 1) -> None:
    """Click a button as soon as it exists, and wait for a message."""
    button = f"[...document.querySelectorAll('button')].find(button => button.textContent === {json.dumps(label)})"
    clicks = f"(button => button && Array.from({{length: {times}}}, () => button.click()))({button})"
    await until_async(lambda: browser.run(clicks), f"the button {label}")
    await browser.sees(message, "#toast")


async def test_the_actions_on_a_deployment_agree_with_ctl(cluster: Any, browser: Browser) -> None:
    cluster.ctl("create", "deployment", "web", "--image=python:host", "--replicas=1", "--", *SLEEP)
    await sign_in(browser, cluster)
    await show(browser, "deployments/default/web/yaml", "\n  replicas: 1\n  selector")
    cluster.ctl("scale", "deployment/web", "--replicas=0")
    await browser.sees("\n  replicas: 0\n", "#details pre:only-child")

    cluster.ctl("label", "deployment/web", "tier=front")
    await show(browser, "deployments/default/web", "Actions")
    await click(browser, "Undo", "Done: ctl undo deployment/web")
    undone = cluster.get("deployment", "web")
    assert ("tier" in undone["metadata"]["labels"], undone["spec"]["replicas"]) == (False, 0)
    await click(browser, "Revert", "Reverted:")
    assert cluster.get("deployment", "web")["metadata"]["labels"]["tier"] == "front"

    await click(browser, "Restart", "Done: ctl rollout restart", times=2)
    assert cluster.get("deployment", "web")["metadata"]["generation"] == undone["metadata"]["generation"] + 1
    await click(browser, "Revert", "Reverted:")
    assert cluster.get("deployment", "web")["spec"] == undone["spec"]

    await click(browser, "Delete", "(rollout history)", times=2)
    await click(browser, "Confirm", "Done: ctl delete", times=2)
    await click(browser, "Revert", "Only partly reverted. This did not come back: ReplicaSet web-")
    assert (await browser.run("toast.innerText")).count("ReplicaSet") == 1, "the current revision is back"
    cluster.ctl("rollout", "pause", "deployment/web")
    await click(browser, "Restart", "can't restart paused deployment")
    cluster.ctl("delete", "deployment", "web")


async def test_revert_restores_the_whole_object_or_delete_asks_first(cluster: Any, browser: Browser) -> None:
    def content(name: str) -> dict[str, Any]:
        obj = cluster.get(name)
        return {**obj, "metadata": obj["metadata"].get("labels")}

    cluster.ctl("apply", "-f", "-", stdin=GADGETS)
    cluster.ctl("wait", "--for=condition=Established", "crd/gadgets.example.com")
    cluster.ctl("create", "-f", "-", stdin=OBJECTS)
    cluster.ctl("create", "job", "once", "--image=python:host", "--", "sh", "-c", ":")
    cluster.ctl("run", "slow", "--image=python:host", "--restart=Never", "--command", "--", *SLEEP)
    await sign_in(browser, cluster)
    for name, route in {
        "configmap/kept": "configmaps/default/kept",
        "secret/kept": "secrets/default/kept",
        "gadget/kept": "gadgets.example.com/default/kept",
        "clusterrole/a=b,c": "clusterroles.rbac.authorization.k8s.io//a=b,c",
    }.items():
        before = content(name)
        await show(browser, route, f" delete {name}")
        is_custom = name.startswith("gadget")  # its operator could delete anything
        if is_custom:
            await click(browser, "Delete", "may also delete whatever a controller removes")
        await click(browser, "Confirm" if is_custom else "Delete", f"Done: ctl delete {name}")
        await browser.sees("The object was deleted.", "#details")
        await click(browser, "Revert", "back: whatever a controller" if is_custom else f"Reverted: ctl delete {name}")
        assert content(name) == before
    assert "a=b,c" in cluster.ctl("get", "clusterrole", "a=b,c")
    cluster.ctl("delete", "clusterrole", "a=b,c")

    await show(browser, "pods/default/slow", " delete pod/slow")
    cluster.ctl("wait", "--for=condition=Ready", "pod/slow")
    await click(browser, "Delete", "the logs and files of its containers")
    await click(browser, "Confirm", "Done: ctl delete pod/slow")
    await click(browser, "Revert", "Waiting for the old object")  # the program ignores SIGTERM, because it is PID 1
    cluster.ctl("delete", "pod", "slow", "--force", "--wait=false")
    await browser.sees("did not come back: the logs and files of its containers. ctl delete pod/slow", "#toast")
    cluster.ctl("delete", "pod", "slow", "--force")

    cluster.ctl("wait", "--for=condition=Complete", "job/once")
    pod = cluster.get("pods", "-l", "job-name=once")["items"][0]["metadata"]["name"]
    await show(browser, f"pods/default/{pod}", f" delete pod/{pod}")
    await click(browser, "Delete", "cannot be reverted, because it belongs to Job once")
    await click(browser, "Confirm", f"Done: ctl delete pod/{pod}")
    await show(browser, "jobs/default/once", " delete job/once")
    await click(browser, "Delete", "a recreated Job runs again")
    await click(browser, "Confirm", "Done: ctl delete job/once")
    await click(browser, "Revert", "did not come back: its progress (a recreated Job runs again). ctl delete job/once")
    cluster.ctl("delete", "job", "once")

    await show(browser, "customresourcedefinitions.apiextensions.k8s.io//gadgets.example.com", " delete custom")
    await click(browser, "Delete", "may also delete Gadget kept")
    await browser.press("Enter")
    assert await browser.run("toast.hidden") and cluster.get("gadget/kept")


async def test_an_action_that_deletes_data_asks_first(cluster: Any, browser: Browser) -> None:
    def create(kind: str, name: str, version: str = "v1", owners: Any = (), **fields: Any) -> None:
        obj = {"apiVersion": version, "kind": kind, "metadata": {"name": name, "ownerReferences": owners}, **fields}
        cluster.ctl("create", "-f", "-", stdin=json.dumps(obj))

    cluster.ctl("apply", "-f", "-", stdin=GADGETS)
    cluster.ctl("wait", "--for=condition=Established", "crd/gadgets.example.com")
    create("Gadget", "db", "example.com/v1")
    uid = cluster.get("gadget/db")["metadata"]["uid"]
    owners = [{"apiVersion": "example.com/v1", "kind": "Gadget", "name": "db", "uid": uid}]
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    create("Secret", "password", owners=owners)
    create("PersistentVolumeClaim", "data", owners=owners, spec=claim)
    pod = {"containers": [{"name": "a", "image": "python:host"}], "nodeSelector": {"no": "node"}}
    spec = {
        "selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"},
    }
    create("StatefulSet", "db", "apps/v1", spec=spec)
    await sign_in(browser, cluster)
    await show(browser, "gadgets.example.com/default/db", " delete gadget/db")
    await click(browser, "Delete", "PersistentVolumeClaim data, Secret password")
    assert cluster.get("secret/password")

    await show(browser, "statefulsets/default/db", " delete statefulset/db")
    await click(browser, "Scale to 2", "Done:")
    await click(browser, "Copy", "--context")
    await click(browser, "Revert “ctl scale statefulset/db -n default --replicas=2”", "claims of the removed pods")
    await click(browser, "Confirm", "Reverted:")
    await click(browser, "Scale to 0", "claims of the removed pods")
    assert cluster.get("statefulset/db")["spec"]["replicas"] == 1
    cluster.ctl("delete", "statefulset/db", "gadget/db")

    create("ServiceAccount", "robot")
    token = {"name": "robot-token", "annotations": {"kubernetes.io/service-account.name": "robot"}}
    create("Secret", "", metadata=token, type="kubernetes.io/service-account-token")
    cluster.ctl("wait", "--for=jsonpath={.data.token}", "secret/robot-token")
    await show(browser, "serviceaccounts/default/robot", " delete serviceaccount/robot")
    await click(browser, "Delete", "may also delete Secret robot-token, the tokens")
    await click(browser, "Confirm", "Done:")
    await click(browser, "Revert", "did not come back: Secret robot-token, the tokens")

    robot = {"apiVersion": "v1", "kind": "ServiceAccount", "name": "robot"}
    create("ConfigMap", "child", owners=[{**robot, "uid": cluster.get("sa/robot")["metadata"]["uid"]}])
    await show(browser, "configmaps/default/child", " delete configmap/child")
    await click(browser, "Delete", "Done: ctl delete configmap/child")
    cluster.ctl("delete", "sa/robot")
    await click(browser, "Revert", "did not come back: its reference to the owner ServiceAccount robot.")
    assert "ownerReferences" not in cluster.get("configmap/child")["metadata"]


async def test_a_copied_command_hits_its_object_in_any_terminal(cluster: Any, browser: Browser) -> None:
    cluster.ctl("create", "namespace", "dev")
    for namespace in ("default", "dev"):
        cluster.ctl("create", "configmap", "twin", "-n", namespace)
    await sign_in(browser, cluster)
    await show(browser, "configmaps/default/twin", " delete configmap/twin")
    _, *words = shlex.split(await browser.run("document.querySelector('[data-key=Delete] code').textContent"))
    assert str(cluster.state_dir) in words, "without this flag, the command would go to the default cluster"
    cluster.ctl("config", "set-context", "--current", "--namespace=dev")
    try:
        environment = os.environ | {"KNARR_STATE_DIR": str(cluster.state_dir / "other")}
        subprocess.run([Path(sys.executable).with_name("ctl"), *words], env=environment, check=True)  # noqa: ASYNC221
    finally:
        cluster.ctl("config", "set-context", "--current", "--namespace=default")
    twins = cluster.get("configmaps", "-A", "--field-selector=metadata.name=twin")["items"]
    assert [twin["metadata"]["namespace"] for twin in twins] == ["dev"]


async def test_a_change_whose_response_is_lost_has_not_failed(cluster: Any, browser: Browser) -> None:
    cluster.ctl("create", "configmap", "unsure")
    await sign_in(browser, cluster)
    await show(browser, "configmaps/default/unsure", " delete configmap/unsure")
    lose = "(response) => options.method === 'DELETE' ? Promise.reject(new TypeError()) : response"
    await browser.run(f"{{ const send = fetch; window.fetch = (path, options) => send(path, options).then({lose}) }}")
    await click(browser, "Delete", "may or may not have been made")


async def test_services_containers_and_missing_permissions(cluster: Any, browser: Browser) -> None:
    cluster.ctl("create", "deployment", "shop", "--image=python:host", "--", "python3", "-m", "http.server")
    cluster.ctl("expose", "deployment", "shop", "--port=8000")
    cluster.ctl("create", "deployment", "lost", "--image=Invalid:Name")
    cluster.ctl("expose", "deployment", "lost", "--port=80")
    cluster.ctl("container", "run", "-d", "--name=nap", "--stop-timeout=0", "python:host", *SLEEP)
    cluster.ctl("container", "pause", "nap")
    await sign_in(browser, cluster)
    await show(browser, "filter/is:failing", "lost", "#services:not(:has([data-health=ready]))")
    await show(browser, "docker//nap", " container unpause nap")
    await browser.sees(" container stop nap", "#details")
    cluster.ctl("container", "stop", "nap")
    await sign_in(browser, cluster, "-n", "kube-system")
    await show(browser, "services/default/shop", "shop.default")
    await browser.sees("pod", "#details .summary[data-health=ready]")

    cluster.ctl("create", "clusterrole", "read", "--verb=get,list,watch", "--resource=services,deployments,pods")
    cluster.ctl("create", "clusterrole", "scale", "--verb=patch", "--resource=deployments/scale")
    for role in ("read", "scale"):
        cluster.ctl("create", "rolebinding", role, f"--clusterrole={role}", "--user=ann")
    await sign_in(browser, cluster, "--as=ann", "-n", "default")
    await browser.sees('cannot list resource "endpointslices"', "#services")
    await show(browser, "services/default/shop", 'cannot list resource "endpointslices"')
    await show(browser, "pods/kube-system/any", 'cannot list resource "pods"')
    await show(browser, "deployments/default/lost", "Actions")
    await click(browser, "Scale to 0", "dependents that could not be listed")
    await click(browser, "Confirm", "Done: ctl scale")
    assert cluster.get("deployment", "lost")["spec"]["replicas"] == 0
    await click(browser, "Revert", "Only partly reverted.")
    assert cluster.get("deployment", "lost")["spec"]["replicas"] == 1
    await click(browser, "Restart", "Restart deployment/lost?")
    await click(browser, "Confirm", 'cannot patch resource "deployments"')

    cluster.ctl("create", "rolebinding", "view", "--clusterrole=view", "--user=ann")
    pod = cluster.get("pods", "-l", "app=shop")["items"][0]["metadata"]["name"]
    await show(browser, f"pods/default/{pod}", "CPU", "#details .chart")


async def test_a_sign_out_reaches_a_cluster_that_was_stopped(cluster: Any, browser: Browser) -> None:
    await sign_in(browser, cluster)
    ticket = await browser.run("JSON.parse(sessionStorage['knarr-session']).ticket")
    cluster.ctl("down")
    await browser.run("document.getElementById('sign-out').click()")
    await browser.sees("Keep this tab open", "#notice")
    cluster.up()
    await browser.sees("You have signed out.", "#notice")
    assert await browser.run(f"fetch('/ui/session', {{method: 'POST', body: '{ticket}'}}).then(r => r.status)") == 401
