"""ctl on a cluster behind a gateway such as Rancher's: an address with a path, a token, and watches that are cut."""

import json
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support import preloaded
from support.reservations import free_port
from support.routing import certificate
from support.waiting import until

NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    log_format short '$request_uri $http_impersonate_uid $http_impersonate_extra_scopes';
    access_log requests short;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate gateway.pem; ssl_certificate_key gateway.pem;
        location / {{ return 404; }}
        location /k8s/clusters/c-m-1/ {{
            if ($http_authorization != "Bearer kubeconfig-u-1:secret") {{ return 401; }}
            if ($arg_watch) {{ return 200; }}
            proxy_set_header Authorization "";
            proxy_pass {upstream}/;
        }}
    }}
}}
"""
Ctl = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture(scope="module")
def behind(rest_url: str, workdir: Path) -> Iterator[Ctl]:
    """Runs ctl with a kubeconfig for the gateway. Keywords are fields of its user."""
    if not shutil.which("nginx"):
        pytest.skip("nginx is not installed")
    port = free_port()
    (workdir / "nginx.conf").write_text(NGINX.format(port=port, upstream=rest_url))
    (workdir / "gateway.pem").write_text(certificate("gateway.test"))
    cluster = {
        "server": f"https://127.0.0.1:{port}/k8s/clusters/c-m-1/",
        "certificate-authority": "gateway.pem",
        "tls-server-name": "gateway.test",
    }

    def run(*words: str, **user: Any) -> subprocess.CompletedProcess[str]:
        config = {
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": {"token": "kubeconfig-u-1:secret", **user}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "c",
        }
        (workdir / "gateway.json").write_text(json.dumps(config))
        return preloaded.run(["knarr.ctl", f"--config={workdir}/gateway.json", *words])

    with subprocess.Popen(["nginx", "-p", f"{workdir}/", "-c", "nginx.conf"]) as nginx:
        try:
            while nginx.poll() is None:
                with socket.socket() as probe:
                    if probe.connect_ex(("127.0.0.1", port)) == 0:
                        break
                time.sleep(0.05)
            yield run
        finally:
            nginx.terminate()


def test_commands_keep_the_path_of_the_server_url(behind: Ctl) -> None:
    assert behind("create", "configmap", "far", "--from-literal=a=b").stdout == "configmap/far created\n"
    assert behind("get", "configmap", "far", "-o", "jsonpath={.data.a}").stdout == "b"
    assert behind("wait", "configmap/far", "--for=jsonpath={.data.a}=b").returncode == 0
    assert "gitVersion" in behind("get", "--raw", "/version").stdout


def test_impersonation_comes_from_the_kubeconfig_and_flags_override_it(behind: Ctl, workdir: Path) -> None:
    user = {"as": "ann", "as-groups": ["staff"], "as-uid": "7", "as-user-extra": {"scopes": ["view"]}}
    assert "ann" in (output := behind("auth", "whoami", **user).stdout) and "staff" in output
    until(lambda: (workdir / "requests").read_text().endswith(" 7 view\n"))  # nginx logs after it has responded
    assert "bob" in (output := behind("auth", "whoami", "--as=bob", **user).stdout) and "staff" in output
    behind("get", "--raw", "/version", **user)
    until(lambda: "/version 7 view\n" in (workdir / "requests").read_text())
    assert "without a user: name one with --as" in behind("get", "pods", "--as-group=staff").stderr


def test_a_watch_that_is_closed_immediately_is_retried_with_backoff(behind: Ctl, workdir: Path) -> None:
    assert "timed out" in behind("wait", "namespace/default", "--for=delete", "--timeout=2s").stderr
    assert 1 <= (workdir / "requests").read_text().count("watch=true") <= 6


def test_the_output_of_a_failing_credential_plugin_is_shown(behind: Ctl) -> None:
    script = "echo your session has expired; echo run sso login >&2; exit 3"
    assert behind("get", "pods", token="", exec={"command": "sh", "args": ["-c", script]}).stderr == (
        "run sso login\nerror: the login failed: sh exited with code 3: your session has expired\n"
    )
