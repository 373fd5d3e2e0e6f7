"""``ctl config`` has the same output and effect as ``kubectl config`` on the same file."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from knarr.ctl.client.config import merge_config, render_config
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.main import run

KUBECTL = shutil.which("kubectl", path=f"{Path(sys.executable).parent}:{os.environ.get('PATH', '')}")
RENDERED = render_config("127.0.0.1:7443", Path("/pki/ca.crt"), Path("/pki/admin.crt"), Path("/pki/admin.key"))

LINES = """
    get-contexts
    current-context
    view -o jsonpath={.users[].name}
    set-context team --cluster=knarr --user=kubernetes-admin --namespace=team
    get-contexts
    use-context team
    set-context --current --namespace=other
    get-contexts -o name
    get-contexts team --no-headers
    view
    rename-context knarr first
    get-contexts
    set contexts.first.namespace a.b
    set-cluster other --server=https://127.0.0.1:2 --insecure-skip-tls-verify --proxy-url=http://127.0.0.1:3
    set clusters.other.insecure-skip-tls-verify true
    set-credentials a.b/c --username=ann --password=secret
    set users.a.b/c.username eve
    set-credentials a.b/c --token=secret
    set-credentials robot --exec-command=login --exec-arg=-x --exec-env=A=b --exec-api-version=a/v1
    get-clusters
    get-users
    view
    view --raw -o json
    view --minify
    view --minify --context=first -o jsonpath={..namespace}
    view -o jsonpath={.users[?(@.name=="a.b/c")].user.token}
    unset contexts.first.namespace
    unset users.robot
    delete-cluster other
    delete-user a.b/c
    delete-context first
    get-contexts
    unset current-context
    view -o yaml
"""


def sorted_lines(text: str) -> list[str]:
    """Return the lines, normalized so that their order does not matter."""
    return sorted(line.rstrip(",") for line in text.splitlines())


@pytest.mark.skipif(KUBECTL is None, reason="kubectl is not installed")
def test_ctl_config_does_the_same_as_kubectl_config(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    ctl_config = tmp_path / "ours"
    kubectl_config = tmp_path / "theirs"
    for path in (ctl_config, kubectl_config):
        path.write_text(json.dumps(RENDERED))
    for line in LINES.strip().splitlines():
        run([f"--config={ctl_config}", "config", *line.split()])
        result = subprocess.run(
            [str(KUBECTL), f"--kubeconfig={kubectl_config}", "config", *line.split()], capture_output=True, text=True
        )
        printed = capfd.readouterr().out, result.stdout.replace(str(kubectl_config), str(ctl_config))
        if "\n" in printed[0]:  # kubectl sorts the entries, which keep their order here
            assert sorted_lines(printed[0]) == sorted_lines(printed[1]), line
        else:
            assert printed[0] == printed[1], line
    with pytest.raises(CtlError, match='no context exists with the name: "nope"'):
        run([f"--config={ctl_config}", "config", "use-context", "nope"])


def test_user_added_entries_are_kept_when_the_cluster_restarts() -> None:
    ann = {"name": "ann", "context": {"cluster": "knarr", "user": "ann"}}
    team = {"name": "knarr", "context": {"cluster": "knarr", "user": "kubernetes-admin", "namespace": "team"}}
    old = {
        **RENDERED,
        "contexts": [team, ann],
        "current-context": "ann",
        "clusters": [{"name": "knarr", "cluster": {}}],
    }
    new = merge_config(RENDERED, old)
    assert new["current-context"] == "ann" and new["contexts"] == [team, ann]
    assert new["clusters"] == RENDERED["clusters"]
