"""Every kind of credential is rejected by a server that repeats it, and appears in no status, event, log or message.

Each credential contains ``MARKER`` and its kind. The server is also the proxy, so no name is resolved.
"""

import base64
import json
import re
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

MARKER = "s3cr3t"
PROXY_LOGIN = f"me:a/b#{MARKER}-proxy"
"""It is not percent-encoded, as people often write it."""


class Repeater(BaseHTTPRequestHandler):
    """Rejects every request, and quotes its credentials in the reason and in the body."""

    server: Any

    def do_GET(self) -> None:
        sent = [
            self.headers.get(name, "").rpartition(" ")[2] for name in ("Authorization", "Proxy-Authorization", "X-Key")
        ]
        sent += [decode(word) for word in sent] + [self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()]
        self.server.received += sent
        text = " ".join(filter(None, sent))
        is_proxy = not self.path.startswith("/")
        body = {"token": f"{MARKER}-issued"} if self.path.startswith("/issue") else {"message": f"bad login {text}"}
        self.send_response(407 if is_proxy else 200 if "token" in body else 401, f"No {text}")
        service = {"bearer": "token", "issued": "issue"}.get(self.path.split("/")[2] if "/v2/" in self.path else "")
        self.send_header("WWW-Authenticate", f'Bearer realm="/{service}"' if service else 'Basic realm="r"')
        self.send_header("Content-Type", "text/plain")  # git shows such a body
        self.send_header("Content-Length", str(len(encoded := json.dumps(body).encode())))
        self.end_headers()
        self.wfile.write(encoded * (self.command != "HEAD"))

    do_HEAD = do_POST = do_CONNECT = do_GET

    def log_message(self, *_: Any) -> None:
        pass


def decode(word: str) -> str:
    with suppress(ValueError):
        return base64.b64decode(word, validate=True).decode()
    return ""


def leaks(text: str) -> list[str]:
    """The lines with a credential, in plain text or in base64."""
    return [
        line
        for line in text.splitlines()
        if MARKER in line or any(MARKER in decode(word) for word in re.findall(r"[A-Za-z0-9+/]{12,}=*", line))
    ]


@pytest.fixture(scope="module", autouse=True)
def server() -> Iterator[Any]:
    """It is the proxy of the cluster, which starts after it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Repeater) as instance, pytest.MonkeyPatch.context() as patch:
        instance.received, instance.address = [], f"127.0.0.1:{instance.server_port}"
        for name in ("https_proxy", "http_proxy"):
            patch.setenv(name, f"http://{PROXY_LOGIN}@{instance.address}")
        patch.setenv("no_proxy", "10.0.0.0/8")
        threading.Thread(target=instance.serve_forever, args=(0.05,)).start()
        yield instance
        instance.shutdown()


def assert_no_leak(cluster: Any, server: Any, outputs: list[str], sent: list[str]) -> None:
    for kind in sent:
        assert any(f"{MARKER}-{kind}" in word for word in server.received), f"{kind} was not used"
    outputs += [cluster.ctl("get", "pods,events,nodes", "-A", "-o", "json"), cluster.run("why").stdout]
    outputs += [path.read_text(errors="replace") for path in cluster.layout.logs.rglob("*") if path.is_file()]
    assert leaks("\n".join(outputs)) == []


def failure(cluster: Any, *words: str, stdin: str | None = None) -> str:
    done = cluster.run(*words, stdin=stdin)
    assert done.returncode and "Traceback" not in done.stderr, done
    return done.stdout + done.stderr


def test_the_credentials_of_pulls(cluster: Any, server: Any) -> None:
    host = server.address
    logins = {
        f"{host}/basic": {"username": "me", "password": f"{MARKER}-password"},
        f"{host}/bearer/password": {"auth": base64.b64encode(f"me:{MARKER}-auth".encode()).decode()},
        f"{host}/bearer/refresh": {"identitytoken": f"{MARKER}-refresh/+"},
        f"{host}/token": {"registrytoken": f"{MARKER}-registry"},
        f"{host}/newline": {"registrytoken": f"{MARKER}-newline\nx"},
        f"{host}/issued": {},
    }
    literal = f"--from-literal=.dockerconfigjson={json.dumps({'auths': logins})}"
    cluster.ctl("create", "secret", "generic", "logins", "--type=kubernetes.io/dockerconfigjson", literal)
    cluster.layout.registries.write_text(f'["mirrored.invalid"]\nmirrors = ["http://me:{MARKER}-mirror@{host}"]\n')
    hosts = cluster.layout.registries.with_name("certs.d") / "hosts.invalid" / "hosts.toml"
    hosts.parent.mkdir(parents=True)
    hosts.write_text(f'[host."http://me:{MARKER}-hosts@{host}"]\nheader = {{X-Key = "{MARKER}-header"}}\n')
    images = [*logins, "proxied.invalid/app", "mirrored.invalid/app", "hosts.invalid/app"]
    containers = [{"name": f"c{index}", "image": image} for index, image in enumerate(images)]
    spec = {"containers": containers, "imagePullSecrets": [{"name": "logins"}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pulls"}, "spec": spec}
    cluster.ctl("apply", "-f", "-", stdin=json.dumps(pod))

    def messages() -> list[str]:
        statuses = json.loads(cluster.ctl("get", "pod", "pulls", "-o", "json"))["status"].get("containerStatuses", ())
        texts = [status["state"]["waiting"].get("message") for status in statuses]
        return texts if all(texts) else []

    assert "bad login" in until(messages)[0]  # the rest of the registry's response stays
    outputs = [failure(cluster, "image", "pull", image) for image in images[-3:]]
    assert f"the proxy http://{host} rejected the login for proxied.invalid" in outputs[0]
    kinds = ["password", "auth", "refresh", "registry", "issued", "proxy", "mirror", "hosts", "header"]
    assert_no_leak(cluster, server, outputs, kinds)


def test_the_credentials_of_builds(cluster: Any, server: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host = server.address
    helper = tmp_path / "docker-credential-test"
    helper.write_text(f"""#!/bin/sh\necho '{{"Username": "me", "Secret": "{MARKER}-helper"}}'\n""")
    helper.chmod(0o755)
    (tmp_path / "config.json").write_text(json.dumps({"credHelpers": {host: "test"}}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("KEY", f"{MARKER}-secret")
    (context := tmp_path / "context").mkdir()
    outputs = []
    for dockerfile in (
        f"FROM {host}/basic",
        f"FROM scratch\nADD http://me:{MARKER}-add@{host}/file /",
        f"FROM scratch\nADD http://me:a/{MARKER}-git@{host}/app.git /",
        "FROM scratch\nADD https://proxied.invalid/file /",
        "FROM scratch\nADD https://proxied.invalid/app.git /",
        'FROM python:host\nRUN --mount=type=secret,id=key,env=KEY ["python3", "-c", "exit(3)"]',
    ):
        (context / "Dockerfile").write_text(dockerfile)
        outputs.append(failure(cluster, "image", "build", "--secret=id=key,env=KEY", str(context)))
    for url in (f"http://me:a/{MARKER}-context@{host}/app.tar", f"http://{MARKER}-repository@{host}/app.git"):
        outputs.append(failure(cluster, "image", "build", url))
    outputs.append(failure(cluster, "image", "login", host, "-u", "me", "--password-stdin", stdin=f"{MARKER}-login"))
    assert_no_leak(cluster, server, outputs, ["helper", "add", "git", "context", "repository", "login"])


def test_a_changed_proxy_is_passed_on_without_its_password(cluster: Any, server: Any) -> None:
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("https_proxy", f"http://me:{MARKER}@127.0.0.1:1")
            results = [cluster.run("up"), cluster.run("image", "pull", "proxied.invalid/app")]
    finally:
        cluster.run("image", "ls")  # it has the usual variables again
    outputs = [done.stdout + done.stderr for done in results]
    assert "the proxy 127.0.0.1:1" in outputs[1] and not any(map(leaks, outputs))


def test_the_credentials_of_commands(cluster: Any, server: Any, tmp_path: Path) -> None:
    host = server.address
    outputs = []
    plugin = {"command": "sh", "args": ["-c", f"""echo '{{"token": "{MARKER}"}}'; false"""]}
    for entry, user in (
        ({}, {"token": f"{MARKER}-first\nsecond"}),
        ({}, {"exec": plugin}),
        ({"server": f"http://me:{MARKER}@127.0.0.1:1"}, {}),
        ({"server": "https://api.invalid", "proxy-url": f"http://me:{MARKER}-kubeconfig@{host}"}, {}),
        ({"server": "https://api.invalid", "proxy-url": f"ftp://me:{MARKER}@{host}"}, {}),
        ({"server": "https://api.invalid"}, {}),
    ):
        config = {
            "clusters": [{"name": "a", "cluster": {"server": f"http://{host}", **entry}}],
            "users": [{"name": "a", "user": user}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
            "current-context": "a",
        }
        (tmp_path / "config").write_text(json.dumps(config))
        outputs.append(failure(cluster, "get", "pods", f"--kubeconfig={tmp_path}/config"))
    (tmp_path / "config").write_text(f"users:\n- user:\n    token: {MARKER}: x\n")
    for words in (
        ("get", "pods", f"--kubeconfig={tmp_path}/config"),
        ("config", "use-context", "a", f"--kubeconfig={tmp_path}/config"),
        ("apply", "-f", f"http://me:{MARKER}-manifest@{host}/app.yaml"),
        ("apply", "-f", "https://proxied.invalid/app.yaml"),
        ("token", "delete", f"abcdef{MARKER}0123456789"),
        ("join", host, "--token", f"abcdef.{MARKER}", "--ca-hash", "sha256:" + "0" * 64, f"--state-dir={tmp_path}/a"),
        ("up", f"--mirror=https://me:{MARKER}@mirror.invalid"),
    ):
        outputs.append(failure(cluster, *words))
    assert_no_leak(cluster, server, outputs, ["kubeconfig", "manifest", "proxy"])
