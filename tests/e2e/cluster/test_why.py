"""``ctl why`` on a cluster in which everything of ``brokenthings.py`` is wrong at once. ``make test-why`` runs it."""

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
from brokenthings import IMAGE, THINGS, WAIT, Broken

from ctl.client.context import KUBECONFIG_VARIABLE

pytestmark = [
    pytest.mark.skipif("KNARR_TEST_WHY" not in os.environ, reason="takes minutes: make test-why runs it"),
    pytest.mark.timeout(900),
]
NODES, REST = 3, True
DEADLINE_S = 150
LOGIN = "Basic YW5uOnNlc2FtZQ=="  # ann:sesame
OTHER_MACHINE = b"\x7fELF\x02\x01\x01" + bytes(9) + b"\x02\x00\x16\x00" + bytes(100)
"""The beginning of a program for IBM's s390x."""


@pytest.fixture(scope="module")
def private(cluster: Any) -> Iterator[str]:
    """The address of a registry that demands a login, and has the images of the cluster's own."""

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
    """Breaks everything. Returns the function that puts in what a user knows and ``ctl why`` cannot."""
    scratch, registry = tmp_path_factory.mktemp("scratch"), registry_of(cluster)
    (scratch / "program").write_bytes(OTHER_MACHINE)
    (scratch / "Dockerfile").write_text("FROM scratch\nCOPY --chmod=755 program /program\n")
    cluster.ctl("image", "build", "-t", "arm:v1", str(scratch))
    (scratch / "program").write_text(f"#!/bin/sh\n{WAIT}\n")
    (scratch / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY --chmod=755 program /program\n")
    cluster.ctl("image", "tag", IMAGE, f"{registry}/python:v1")
    cluster.ctl("image", "push", f"{registry}/python:v1")
    node = min(each["metadata"]["name"] for each in cluster.get("nodes")["items"])
    known = {"REGISTRY": registry, "PRIVATE": private, "SCRATCH": scratch, "DIRECTORY": scratch, "NODE": node}
    known |= {"IMAGE": IMAGE, "USER": "ann", "PASSWORD": "sesame", "PROGRAM": "python3", "PATH": "/"}
    known["COPY"] = tmp_path_factory.mktemp("copy")

    def filled(text: str) -> str:
        return re.sub(rf"\b({'|'.join(known)})\b", lambda word: str(known[word[0]]), text)

    cluster.ctl("taint", "node", f"{node}-2", "gpu=only:NoSchedule")
    cluster.ctl("cordon", f"{node}-3")
    objects = [each for thing in THINGS for each in thing.objects]
    is_rule = ("Namespace", "ResourceQuota", "ValidatingWebhookConfiguration").__contains__
    for part in ([each for each in objects if is_rule(each["kind"])], objects):
        cluster.ctl("apply", "-f", "-", stdin=filled("\n---\n".join(map(json.dumps, part))))
    return filled


def answers(cluster: Any, things: list[Broken], is_right: Callable[[Broken, Any], Any]) -> tuple[dict[str, Any], str]:
    """Ask until all answers are right. Returns the right ones by their words, and the text of the others."""
    right, wrong, ends_at = {}, {}, time.monotonic() + DEADLINE_S
    while len(right) < len(things) and time.monotonic() < ends_at:
        time.sleep(2)
        wrong.clear()
        for thing in (each for each in things if each.words not in right):
            answer = json.loads(cluster.ctl("why", *thing.words.split(), "-o", "json"))
            (right if is_right(thing, answer) else wrong)[thing.words] = answer
    return right, "\n".join(f"{words}: {answer['summary']}" for words, answer in wrong.items())


def test_the_first_line_is_the_cause_and_the_first_step_helps(
    cluster: Any, fill: Callable[[str], str], tmp_path: Path
) -> None:
    def names_cause(thing: Broken, answer: Any) -> Any:
        return answer.get("isProblem") and re.search(fill(thing.cause), answer["summary"])

    def is_mended(thing: Broken, answer: Any) -> Any:
        return re.search("is running and ready|is ready [(]|has completed|sends requests", answer["summary"]) and (
            not answer.get("isProblem")
        )

    explained, unexplained = answers(cluster, THINGS, names_cause)
    overview, quiet = cluster.ctl("why"), cluster.ctl("why", "-n", "kube-public")
    environment = {**os.environ, "KNARR_STATE_DIR": str(cluster.state_dir), KUBECONFIG_VARIABLE: "no"}
    environment["PATH"] += f":{Path(sys.executable).parent}"
    useless, changed = [], []
    for thing in (each for each in THINGS if each.words in explained):
        step = fill(explained[thing.words]["next"][0]["command"])
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", step], env=environment, cwd=tmp_path, capture_output=True, text=True
        )
        print(f"{explained[thing.words]['summary']}\n    {step}")
        if done.returncode or thing.shows not in done.stdout:
            useless.append(f"{step}: {done.stdout[-300:]}{done.stderr}")
        elif not thing.shows:
            changed.append(thing)
    mended, unmended = answers(cluster, changed, is_mended)
    print(f"{len(explained) - len(useless) - len(changed) + len(mended)} of {len(THINGS)}; {len(mended)} are mended")
    assert not any([unexplained, useless, unmended]), "\n".join([unexplained, *useless, unmended])

    listed = [line.split()[0] for line in overview.splitlines()[1:] if line]
    assert {thing.words for thing in THINGS if " -n " not in thing.words} <= set(listed)
    assert listed[0] == "node/silent" and listed.index("deployment/crash") < listed.index("deployment/apart")
    assert not {"deployment/web", "service/web"} & set(listed)
    assert re.search("^deployment/crash .*DATABASE_URL is not set", overview, re.MULTILINE)
    assert "deployment/crash" not in quiet
