"""``ctl why`` on a cluster with all the failures of ``broken_manifests.py`` at once."""

import json
import os
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from support.broken_manifests import IMAGE, THINGS, WAIT, Broken

from knarr.ctl.client.context import KUBECONFIG_VARIABLE

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
]
NODES, REST = 3, True
DEADLINE_S = 150
LOGIN = "Basic YW5uOnNlc2FtZQ=="  # ann:sesame
OTHER_ARCHITECTURE = b"\x7fELF\x02\x01\x01" + bytes(9) + b"\x02\x00\x16\x00" + bytes(100)
"""The ELF header of a program for IBM's s390x."""


@pytest.fixture(scope="module")
def private(cluster: Any) -> Iterator[str]:
    """The address of a registry that requires a login, and serves the images of the cluster's registry."""

    class Registry(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(307 if self.headers["Authorization"] == LOGIN else 401)
            self.send_header("Location", f"http://{registry_of(cluster)}{self.path}")
            self.send_header("WWW-Authenticate", 'Basic realm="private"')
            self.send_header("Content-Length", "0")
            self.end_headers()

        do_HEAD = do_GET

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def registry_of(cluster: Any) -> str:
    return str(re.findall(r"^registry .*?(127\.0\.0\.1:\d+)", cluster.ctl("status"), re.MULTILINE)[0])


@pytest.fixture(scope="module")
def fill(cluster: Any, private: str, tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], str]:
    """Create all broken objects. Return a function that fills in the placeholders in the advice of ``ctl why``."""
    scratch = tmp_path_factory.mktemp("scratch")
    registry = registry_of(cluster)
    (scratch / "program").write_bytes(OTHER_ARCHITECTURE)
    (scratch / "Dockerfile").write_text("FROM scratch\nCOPY --chmod=755 program /program\n")
    cluster.ctl("image", "build", "-t", "arm:v1", str(scratch))
    (scratch / "program").write_text(f"#!/bin/sh\n{WAIT}\n")
    (scratch / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY --chmod=755 program /program\n")
    cluster.ctl("image", "tag", IMAGE, f"{registry}/python:v1")
    cluster.ctl("image", "push", f"{registry}/python:v1")
    node = min(item["metadata"]["name"] for item in cluster.get("nodes")["items"])
    placeholders = {"REGISTRY": registry, "PRIVATE": private, "SCRATCH": scratch, "DIRECTORY": scratch, "NODE": node}
    placeholders |= {"IMAGE": IMAGE, "USER": "ann", "PASSWORD": "sesame", "PROGRAM": "python3", "PATH": "/"}
    placeholders["COPY"] = tmp_path_factory.mktemp("copy")

    def filled(text: str) -> str:
        return re.sub(rf"\b({'|'.join(placeholders)})\b", lambda word: str(placeholders[word[0]]), text)

    cluster.ctl("taint", "node", f"{node}-2", "gpu=only:NoSchedule")
    cluster.ctl("cordon", f"{node}-3")
    objects = [obj for thing in THINGS for obj in thing.objects]
    is_rule = ("Namespace", "ResourceQuota", "ValidatingWebhookConfiguration").__contains__
    for part in ([obj for obj in objects if is_rule(obj["kind"])], objects):
        cluster.ctl("apply", "-f", "-", stdin=filled("\n---\n".join(map(json.dumps, part))))
    return filled


def poll_explanations(
    cluster: Any, things: list[Broken], matches: Callable[[Broken, Any], Any]
) -> tuple[dict[str, Any], str]:
    """Poll until all explanations match. Return those that match by their arguments, and the text of the others."""
    matched = {}
    unmatched = {}
    deadline = time.monotonic() + DEADLINE_S
    while len(matched) < len(things) and time.monotonic() < deadline:
        time.sleep(2)
        unmatched.clear()
        for thing in (case for case in things if case.words not in matched):
            explanation = json.loads(cluster.ctl("why", *thing.words.split(), "-o", "json"))
            (matched if matches(thing, explanation) else unmatched)[thing.words] = explanation
    return matched, "\n".join(f"{words}: {result['summary']}" for words, result in unmatched.items())


def test_the_first_line_is_the_cause_and_the_first_step_helps(
    cluster: Any, fill: Callable[[str], str], tmp_path: Path
) -> None:
    def names_cause(thing: Broken, explanation: Any) -> Any:
        is_judged = explanation.get("isProblem", False) != thing.is_deliberate
        return is_judged and re.search(fill(thing.cause), explanation["summary"])

    def is_fixed(thing: Broken, explanation: Any) -> Any:
        return re.search("is running and ready|is ready [(]|has completed|sends requests", explanation["summary"]) and (
            not explanation.get("isProblem")
        )

    explained, unexplained = poll_explanations(cluster, THINGS, names_cause)
    overview = cluster.ctl("why")
    quiet = cluster.ctl("why", "-n", "kube-public")
    environment = {**os.environ, "KNARR_STATE_DIR": str(cluster.state_dir), KUBECONFIG_VARIABLE: "no"}
    environment["PATH"] += f":{Path(sys.executable).parent}"
    useless = []
    changed = []
    for thing in (case for case in THINGS if case.words in explained):
        step = fill(explained[thing.words]["next"][0]["command"])
        result = subprocess.run(
            ["bash", "-o", "pipefail", "-c", step], env=environment, cwd=tmp_path, capture_output=True, text=True
        )
        print(f"{explained[thing.words]['summary']}\n    {step}")
        if result.returncode or thing.shows not in result.stdout:
            useless.append(f"{step}: {result.stdout[-300:]}{result.stderr}")
        elif not thing.shows:
            changed.append(thing)
    fixed, unfixed = poll_explanations(cluster, changed, is_fixed)
    print(f"{len(explained) - len(useless) - len(changed) + len(fixed)} of {len(THINGS)}; {len(fixed)} are fixed")
    assert not any([unexplained, useless, unfixed]), "\n".join([unexplained, *useless, unfixed])

    names = [line.split()[0] for line in overview.splitlines()[1:] if line]
    assert {thing.words for thing in THINGS if " -n " not in thing.words and not thing.is_deliberate} <= set(names)
    assert names[0] == "node/silent" and names.index("deployment/crash") < names.index("deployment/apart")
    assert not {"deployment/web", "service/web"} & set(names)
    assert re.search("^deployment/crash .*DATABASE_URL is not set", overview, re.MULTILINE)
    assert "deployment/crash" not in quiet
