"""Tests the remaining commands of both etcdctl releases on our store, and checks that every command is covered."""

import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

Etcdctl = Callable[..., subprocess.CompletedProcess[str]]

NO_SERVER = {
    "completion bash": "prints a script",
    "completion fish": "prints a script",
    "completion powershell": "prints a script",
    "completion zsh": "prints a script",
    "help": "prints help",
    "migrate": "reads a data directory of etcd 2",
    "snapshot restore": "opens a bbolt file: docs/reference/etcd-differences.md",
    "snapshot status": "opens a bbolt file: docs/reference/etcd-differences.md",
}
"""Commands that never speak to a server of this version, or to none."""


def test_every_command_has_a_test(any_etcdctl: str) -> None:
    help_result = subprocess.run(
        [any_etcdctl, "--help"], env={"ETCDCTL_API": "3"}, capture_output=True, text=True, check=True
    )
    listed = re.findall(
        r"^\t(\S+(?: \S+)?)\t", help_result.stdout.partition("COMMANDS:")[2].partition("OPTIONS:")[0], re.M
    )
    assert len(listed) > 35
    sources = "".join(path.read_text() for path in Path(__file__).parent.glob("test_*.py"))
    tried = [command for command in listed if '"' + command.replace(" ", '", "') + '"' in sources]
    assert sorted({*listed} - {*tried} - {*NO_SERVER}) == []


def ok(done: subprocess.CompletedProcess[str]) -> str:
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def running(any_etcdctl: str, address: str, *words: str) -> Iterator[subprocess.Popen[str]]:
    command = [any_etcdctl, "--endpoints", address, *words]
    process = subprocess.Popen(command, env={"ETCDCTL_API": "3"}, stdout=subprocess.PIPE, text=True)
    try:
        yield process
    finally:
        process.terminate()  # not killed: who is elected resigns, so that nobody has to wait for its lease to end
        process.communicate()


def test_elections_have_one_leader_and_a_successor(any_etcdctl: str, etcdctl: Etcdctl, knarr_server: object) -> None:
    address = knarr_server.address  # type: ignore[attr-defined]
    with running(any_etcdctl, address, "elect", "race", "one") as first:
        assert first.stdout is not None
        assert first.stdout.readline().startswith("race/")
        assert first.stdout.readline() == "one\n"
        with running(any_etcdctl, address, "elect", "race", "two") as second:
            with running(any_etcdctl, address, "elect", "race", "--listen") as listener:
                assert listener.stdout is not None and second.stdout is not None
                assert listener.stdout.readline().startswith("race/")
                assert listener.stdout.readline() == "one\n"
                first.terminate()  # resigns
                while (line := listener.stdout.readline()) != "two\n":
                    assert line
            assert second.stdout.readline().startswith("race/")
            assert second.stdout.readline() == "two\n"


def test_a_password_is_changed(etcdctl: Etcdctl) -> None:
    ok(etcdctl("user", "add", "joe:old"))
    assert ok(etcdctl("user", "passwd", "joe", "--interactive=false", stdin="new\n")) == "Password updated\n"
    ok(etcdctl("user", "delete", "joe"))


def test_alarms_are_disarmed(etcdctl: Etcdctl) -> None:
    assert ok(etcdctl("alarm", "disarm")) == ""


def test_leadership_cannot_move_to_an_unknown_member(etcdctl: Etcdctl) -> None:
    assert "etcdserver: bad leader transferee" in etcdctl("move-leader", "1234").stderr


def test_the_performance_check_writes_its_load(any_etcdctl: str, etcdctl: Etcdctl, knarr_server: object) -> None:
    """The full check would run for a minute and measure the host more than the store."""
    count = ("get", "--prefix", "/etcdctl-check-perf/", "--keys-only", "--write-out=fields")
    with running(any_etcdctl, knarr_server.address, "check", "perf", "--load=s") as check:  # type: ignore[attr-defined]
        while int(ok(etcdctl(*count)).rpartition('"Count" : ')[2]) < 300:
            assert check.poll() is None
    ok(etcdctl("del", "--prefix", "/etcdctl-check-perf/"))


def test_the_memory_check_reads_metrics_on_the_client_port(etcdctl: Etcdctl) -> None:
    assert "PASS: Approximate system memory used" in ok(etcdctl("check", "datascale", "--load=s"))


def test_members_are_added_as_learners_and_removed(etcdctl: Etcdctl) -> None:
    add = ("member", "add", "m2", "--learner", "--peer-urls", "http://127.0.0.1:1")
    learner = re.search(r"Member\s+(\w+) added", ok(etcdctl(*add)))
    assert learner
    assert "can only promote a learner member which is in sync" in etcdctl("member", "promote", learner[1]).stderr
    ok(etcdctl("member", "update", learner[1], "--peer-urls", "http://127.0.0.1:2"))
    assert "http://127.0.0.1:2" in ok(etcdctl("member", "list"))
    assert "removed" in ok(etcdctl("member", "remove", learner[1]))
    assert "etcdserver: member not found" in etcdctl("member", "remove", learner[1]).stderr


def test_a_member_that_is_re_added_immediately_gets_a_new_id(etcdctl: Etcdctl) -> None:
    add = ("member", "add", "m2", "--learner", "--peer-urls", "http://127.0.0.1:1")
    seen = set()
    for _ in range(3):  # as in etcd, an ID derives from the URL and the second, but a removed ID is never reused
        learner = re.search(r"Member\s+(\w+) added", ok(etcdctl(*add)))
        assert learner
        assert learner[1] in ok(etcdctl("member", "list"))
        seen.add(learner[1])
        ok(etcdctl("member", "remove", learner[1]))
    assert len(seen) == 3
