"""The parts of the demo that need no cluster: leak detection, the terminal session and the traffic generator."""

import http.server
import os
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.ctl.demo import command, leaks
from knarr.ctl.demo.leaks import HostSnapshot, Markers, find_leaks
from knarr.ctl.demo.runner import DemoRun, StepFailed, expect
from knarr.ctl.demo.steps import Step
from knarr.ctl.demo.terminal import TerminalSession
from knarr.ctl.demo.traffic import Traffic, http_get
from knarr.ctl.lib.errors import Failure
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.network.kernel_addresses import Addresses

LAYOUT = Layout(Path("/tmp/state"))


@pytest.fixture
def marks() -> Markers:
    instance = Markers()
    instance.of(LocalCluster(LAYOUT, Settings("node", "192.0.2.7", network=3)))
    instance.texts |= {"0123456789a", "a-pods-uid"}
    return instance


def leaks_among(marks: Markers, *new: leaks.Resource, strict: bool = False) -> list[leaks.Resource]:
    before = HostSnapshot(frozenset({("mount", "/proc (proc, mount 1)")}))
    return find_leaks(before, HostSnapshot(before.resources | set(new)), marks, strict)[0]


def test_an_unchanged_host_has_no_leaks(marks: Markers) -> None:
    assert leaks_among(marks, strict=True) == []


@pytest.mark.parametrize(
    "thing",
    [
        ("process", "7 (since tick 9) python3: python3 -m knarr.cri_runtime --root=/tmp/state/cri"),
        ("process", "7 (since tick 9) pod:0123456789a: python3 shim 0::/"),
        ("process", "7 (since tick 9) python3: python3 /app.py 0::/kubepods/besteffort/poda-pods-uid/c"),
        ("mount", "/tmp/state/run/cri/pods/x/shm (tmpfs, mount 99)"),
        ("link", "knarr3 (9)"),
        ("link", "veth0123456789a (10)"),
        ("route", "10.103.0.0/16 table 255 type 2 oif 1"),
        ("route", "10.247.0.0/24 table 254 type 1 oif 9"),
        ("nftables table", "table inet knarr_knarr3"),
        ("cgroup", "/sys/fs/cgroup/pids/kubepods/besteffort/poda-pods-uid"),
        ("process", "7 (since tick 9) sleep: sleep 9 KNARR_STATE_DIR=/tmp/state 0::/"),
    ],
    ids=lambda thing: thing[1],
)
def test_a_resource_with_a_marker_of_the_cluster_is_a_leak(marks: Markers, thing: leaks.Resource) -> None:
    assert leaks_among(marks, thing) == [thing]


@pytest.mark.parametrize(
    "thing",
    [
        ("process", "9 (since tick 9) bash: bash 0::/user.slice"),
        ("network namespace", "net:[4026]"),
        ("process", "9 (since tick 9) python3: python3 -m knarr.cri_runtime --root=/tmp/state-2/cri"),
        ("process", "9 (since tick 9) python3: python3 -m knarr.cri_runtime --root=/var/tmp/state/cri"),
        (
            "process",
            "9 (since tick 9) python3: python3 -m knarr.cri_runtime --bridge knarr3 --pod-cidr 10.247.0.0/24 0::/",
        ),
        ("nftables table", "table inet knarr_knarr31"),
        ("route", "110.247.0.0/24 table 254 type 1 oif 9"),
        ("link", "knarr31 (9)"),
        ("link", "vethffff (10)"),
        ("nftables table", "table inet filter"),
        ("file", "/tmp/other"),
    ],
    ids=lambda thing: thing[1],
)
def test_unrelated_resources_are_leaks_only_in_strict_mode(marks: Markers, thing: leaks.Resource) -> None:
    assert leaks_among(marks, thing) == []
    assert leaks_among(marks, thing, strict=True) == [thing]


@pytest.mark.slow
def test_a_snapshot_contains_every_kind_of_resource(tmp_path: Path) -> None:
    snapshot = leaks.take_snapshot(tmp_path)
    counts = snapshot.counts()
    assert all(counts[kind] > 0 for kind in ("process", "mount", "network namespace", "link", "file"))
    assert any(str(os.getpid()) == name.split()[0] for kind, name in snapshot.resources if kind == "process")


def test_expect_fails_a_step_with_its_message() -> None:
    expect(1, "never said")
    with pytest.raises(StepFailed, match="what was seen"):
        expect([], "what was seen")


def test_the_cause_of_a_failed_step_is_printed_after_the_logs(tmp_path, capfd, monkeypatch) -> None:
    stage = DemoRun(tmp_path, 0, strict=False)
    monkeypatch.setattr(stage, "argv", lambda *words: ["true"])
    stage.layout.logs.mkdir()
    stage.layout.log("store").write_text("a log line\n")
    with pytest.raises(Failure):
        command._run_step(stage, 2, 3, Step("a title", lambda stage: expect(False, "the cause")))
    assert capfd.readouterr().err.endswith("a log line\n\nFAILED: step 2 of 3 (a title): the cause\n")


def test_a_terminal_session_types_reads_and_resizes() -> None:
    script = (
        "import os\n"
        "input(f'columns {os.get_terminal_size().columns}? ')\n"
        "raise SystemExit(int(input(f'now {os.get_terminal_size().columns}, code? ')))\n"
    )
    with TerminalSession([sys.executable, "-c", script], os.environ, width=70) as session:
        assert session.read_until(r"columns (\d+)\? ")[1] == "70"
        session.resize(100, 30)
        session.type("\n")
        assert session.read_until(r"now (\d+), code\? ")[1] == "100"
        session.type("5\n")
        assert session.exit_code() == 5


@pytest.fixture
def service() -> Iterator[int]:
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", "3")
            self.end_headers()
            self.wfile.write(b"hit")

        def log_message(self, format: str, *args: object) -> None:
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


def test_traffic_counts_responses_and_failures(service: int) -> None:
    assert http_get(Addresses(), "127.0.0.1", service) == "hit"
    with Traffic(Addresses(), "127.0.0.1", service) as traffic:
        assert traffic.settle(5)
    assert traffic.responses["hit"] >= 5 and not traffic.failures
    with Traffic(Addresses(), "127.0.0.1", 1) as refused:
        assert refused.settle(2)
    assert refused.failures and "Connection refused" in refused.failures[0]
