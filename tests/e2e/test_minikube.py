"""A script with the built-in ``minikube`` and ``kubectl``, on a host without namespaces that kills processes."""

import json
import os
import signal
import sys
from contextlib import suppress

import pytest
from support.rootless_host import Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600), pytest.mark.needs("busybox", "curl")]

SCRIPT = "#!{}\nfrom knarr.ctl.main import main\nmain({!r})\n"
DEPLOY = """
minikube start --driver=docker --addons=ingress
ctl --cluster minikube image from-host busybox --tag box:1
kubectl run web --image=box:1 --port=8000 -- busybox sh -c 'echo hi >/index.html; exec busybox httpd -f -p 8000 -h /'
kubectl expose pod web --type=NodePort
kubectl wait --for=condition=Ready pod/web --timeout=120s
kubectl debug web -q --image=box:1 -c extra -- busybox true
kubectl create role r -n new --verb=get --resource=pods --dry-run=client -o yaml | kubectl auth reconcile -f -
"""
PROXY = """
kubectl proxy -p 8011 >log &
until grep -q Starting log; do kill -0 $!; sleep 0.1; done
code() { curl -s -o /dev/null -w '%{http_code} ' "$@"; }
code localhost:8011/apis/rbac.authorization.k8s.io/v1/namespaces/new/roles/r
code localhost:8011/api/v1/namespaces/default/pods/web/exec
code -H 'Host: other.test' localhost:8011/version
kill $!
"""


def test_a_killed_cluster_is_revived_and_a_stopped_one_is_not():
    with Computer(isolation="ptrace") as host:
        (host.home / "bin").mkdir()
        for name in ("kubectl", "minikube"):
            (host.home / "bin" / name).write_text(SCRIPT.format(sys.executable, name))
            (host.home / "bin" / name).chmod(0o755)

        def shell(script, **options):
            return host.run("sh", "-ec", f"cd; export PATH=~/bin:$PATH KNARR_CLUSTERS_DIR=~/c\n{script}", **options)

        try:
            shell(DEPLOY)
            url = shell("minikube service web --url").stdout.strip()
            until(lambda: shell(f"curl -s {url}", check=False).stdout == "hi\n", timeout_s=60)
            names = "-o=jsonpath={.spec.ephemeralContainers[*].name}"
            assert shell(f"minikube kubectl -- get pod web --subresource=ephemeralcontainers {names}").stdout == "extra"
            assert shell(PROXY).stdout == "200 403 403 "

            run = host.home / "c/minikube/run"
            for path in (run / "supervisor.pid", *run.glob("*.pid")):
                with suppress(ProcessLookupError):
                    os.kill(json.loads(path.read_text())["pid"], signal.SIGKILL)
            until(lambda: "Healthy" not in shell("ctl --cluster minikube status", check=False).stdout, timeout_s=60)
            both = shell("kubectl get nodes -o name & kubectl get nodes -o name; wait $!")
            assert (both.stdout, both.stderr.count("was killed")) == ("node/minikube\n" * 2, 1)

            shell("kubectl delete pod web --now; minikube stop")
            assert "was stopped" in shell("kubectl get nodes", check=False).stderr
            assert shell("minikube status", check=False).returncode == 7
        finally:
            shell("minikube delete")
        assert not list((host.home / "c").iterdir())
