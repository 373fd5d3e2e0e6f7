"""A long command that is interrupted finishes or undoes its work, or else the next command names it and a remedy."""

import itertools
import json
import os
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from signal import Signals

import pytest
from support.host_shell import Shell, host_shell
from support.seeds import chosen_seed

pytestmark = [pytest.mark.root, pytest.mark.timeout(3600)]

INTERRUPT = Path(__file__).parents[1] / "support" / "interrupt.py"
HEALTHY = {"Healthy"}
STOPPED = {"Stopped"}
ABSENT = set()
ON_A, ON_B = "ctl lab run a --", "ctl lab run b --"
LAB = f"ctl lab up --machines 2 --control-planes 0; {ON_A} ctl up"
JOIN = f"$({ON_A} ctl token create | cut -d' ' -f2-)"
JOIN_AS_PLANE = f"$({ON_A} ctl token create --control-plane | cut -d' ' -f2-)"


@dataclass(frozen=True)
class Scenario:
    """``reset`` leads from the state ``after`` to ``before``. ``remedy`` follows the warning, and ``check`` proves that
    the work is done. ``where`` is the prefix of commands on the interrupted host."""

    words: str
    setup: str
    reset: str
    before: set[str]
    after: set[str]
    remedy: str = ""
    check: str = "true"
    where: str = ""
    outlives_terminal: bool = True
    """Whether it does so at every step, so that one run with a hangup at each of them is enough."""


SCENARIOS = {
    "up": Scenario("up", "true", "ctl down --purge", ABSENT, HEALTHY),
    "down": Scenario("down", "true", "ctl up", HEALTHY, STOPPED),
    "purge": Scenario("down --purge", "true", "ctl up", HEALTHY, ABSENT, check="test ! -e state"),
    "backup": Scenario("backup create b.tar", "ctl up", "rm -f b.tar", HEALTHY, HEALTHY, check="tar tf b.tar"),
    "full-backup": Scenario(
        "backup create --full saved",
        "ctl up; ctl container volume create data; mkdir saved",
        "rm -f saved/contents.json; rm -rf saved/*",
        HEALTHY,
        HEALTHY,
        remedy="ctl up; test -e saved/contents.json || ctl backup create --full saved",
        check="test -e saved/contents.json",
    ),
    "restore": Scenario(
        "backup restore saved",
        "ctl up; ctl container volume create data; ctl down; ctl backup create --full saved",
        "ctl down --purge",
        ABSENT,
        STOPPED,
        remedy="ctl backup restore saved || ctl down",
        check="test -d state/volumes/data/_data -a -d state/store/member",
    ),
    "snapshot-save": Scenario(
        "store snapshot save s.db", "ctl up", "rm -f s.db", HEALTHY, HEALTHY, check="ctl store snapshot status s.db"
    ),
    "snapshot-restore": Scenario(
        "store snapshot restore s.db --data-dir new",
        "ctl up; ctl store snapshot save s.db; ctl down --purge",
        "rm -rf new",
        ABSENT,
        ABSENT,
        remedy="test -e new || ctl store snapshot restore s.db --data-dir new",
        check="test -d new/member/wal",
    ),
    "upgrade": Scenario(
        "upgrade", "true", "ctl down; PYTHONPATH=/old ctl up", HEALTHY, HEALTHY, check="ctl upgrade | grep 'nothing to'"
    ),
    "new-keys": Scenario(
        "recover --new-keys", "ctl up", "cp state/pki/ca.crt .", HEALTHY, HEALTHY, check="! cmp state/pki/ca.crt ca.crt"
    ),
    "join": Scenario(
        JOIN,
        LAB,
        f"{ON_B} ctl leave || true",
        ABSENT,
        HEALTHY,
        remedy=f"{ON_B} sh -c 'test -e $KNARR_STATE_DIR/up.json && ctl up' || "
        f"({ON_A} ctl delete node b --ignore-not-found; {ON_B} ctl {JOIN} --again)",
        check=f"{ON_A} ctl get node b",
        where=ON_B,
    ),
    "leave": Scenario(
        "leave",
        LAB,
        f"{ON_A} ctl delete node b --ignore-not-found; {ON_B} ctl {JOIN}",
        HEALTHY,
        ABSENT,
        remedy=f"{ON_B} ctl leave || {ON_B} ctl down --purge",
        where=ON_B,
    ),
    "peers": Scenario(
        "token create --control-plane",
        "true",
        "ctl down --purge; ctl up",
        HEALTHY,
        HEALTHY,
        remedy="ctl up; ctl token create --control-plane",
        outlives_terminal=False,
    ),
    "recover": Scenario(
        "recover",
        "true",
        f"ctl lab down; {LAB}; {ON_B} ctl {JOIN_AS_PLANE}; ctl lab kill b",
        HEALTHY,
        HEALTHY,
        check=f"{ON_A} ctl get node a; ! {ON_A} ctl get node b",
        where=ON_A,
    ),
}
NEEDS_LAB = ("join", "leave", "recover")


@pytest.fixture
def sh(request: pytest.FixtureRequest) -> Iterator[Shell]:
    with host_shell(request.param) as shell:
        yield shell
        shell("test ! -e state-lab || ctl lab down")


@pytest.fixture
def steps(request: pytest.FixtureRequest, signal: str) -> Iterator[int]:
    """The steps to interrupt. In a short run, SIGTERM and SIGKILL with and without root each take a quarter."""
    if not os.environ.get("KNARR_TEST_SHORT"):
        return itertools.count()
    variant = 2 * (signal == "SIGKILL") + (request.node.callspec.params["sh"] == "root")
    return itertools.count((variant + chosen_seed(0)) % 4, 4)


def interrupt(sh: Shell, signal: str, step: int, words: str, where: str = "") -> dict[str, object]:
    return json.loads(sh(f"{where} python {INTERRUPT} {signal} {step} {words}"))


def observe(sh: Shell, where: str) -> tuple[set[str], bool]:
    """The states of the components, and whether ``ctl status`` warns of an interruption."""
    output = sh(f"{where} ctl status 2>&1 || true")
    table = output.partition("COMPONENT")[2].partition("\n\n")[0]
    return set(re.findall(r"^\S+ +(Healthy|Unhealthy|Stopped|BackOff)", table, re.M)), "was interrupted" in output


def interrupt_steps(sh: Shell, scenario: Scenario, signal: str, steps: Iterable[int]) -> None:
    sh(scenario.setup)
    for step in steps:
        sh(scenario.reset)
        result = interrupt(sh, signal, step, scenario.words, scenario.where)
        states, is_warned = observe(sh, scenario.where)
        print(signal, step, result["step"], result["code"], states, is_warned)
        assert result["code"] in (0, 143, -Signals[signal]), result["output"]
        if (signal == "SIGHUP" and scenario.outlives_terminal) or not result["step"]:
            assert (result["code"], states, is_warned) == (0, scenario.after, False), result
        assert is_warned or states in (scenario.before, scenario.after), result
        is_done = states == scenario.after and sh(f"if ({scenario.check}) >&2; then echo done; fi")
        if is_warned or not is_done:
            sh(scenario.remedy or f"{scenario.where} ctl {scenario.words}")
            assert observe(sh, scenario.where) == (scenario.after, False), result
            sh(scenario.check)
        if not result["step"]:
            assert step, "the command has no steps"
            return


@pytest.mark.long
@pytest.mark.parametrize("signal", ["SIGHUP", "SIGTERM", "SIGKILL"])
@pytest.mark.parametrize(
    ("sh", "name"),
    [*(("root", name) for name in SCENARIOS), *(("user", name) for name in SCENARIOS if name not in NEEDS_LAB)],
    indirect=["sh"],
)
def test_every_step_can_be_interrupted(sh: Shell, name: str, signal: str, steps: Iterator[int]) -> None:
    is_one_run = signal == "SIGHUP" and SCENARIOS[name].outlives_terminal
    interrupt_steps(sh, SCENARIOS[name], signal, [0] if is_one_run else steps)


@pytest.mark.long
@pytest.mark.parametrize("signal", ["SIGHUP", "SIGTERM", "SIGKILL"])
@pytest.mark.parametrize("verb", ["up", "down"])
@pytest.mark.parametrize("sh", ["root", "user"], indirect=True)
def test_every_step_of_a_lab_can_be_interrupted(sh: Shell, verb: str, signal: str, steps: Iterator[int]) -> None:
    up = "lab up --machines 1 --control-planes 0"
    count_machines = 'grep -lsa "machine.a.$HOME/state-la[b]/a" /proc/[0-9]*/cmdline | wc -l'
    for step in [0] if signal == "SIGHUP" else steps:
        sh("true" if verb == "up" else f"ctl {up}")
        result = interrupt(sh, signal, step, up if verb == "up" else "lab down")
        listed = sh("ctl lab list 2>&1 || true")
        print(signal, step, result["step"], result["code"], listed)
        assert signal != "SIGHUP" or result["code"] == 0, result
        assert re.search(f"'ctl lab {verb}' was interrupted|there is no lab| On", listed), result
        if verb == "up":
            sh(f"ctl {up}; {ON_A} true")
            assert sh(count_machines) == "2\n", "unshare and the init process"
        sh("ctl lab down; test ! -e state-lab")
        assert sh(count_machines) == "0\n"
        if not result["step"]:
            return


@pytest.mark.long
@pytest.mark.parametrize("component", ["cri_runtime", "store", "apiserver", "kubelet"])
@pytest.mark.parametrize("sh", ["root"], indirect=True)
def test_an_upgrade_continues_with_the_component_that_it_had_stopped(sh: Shell, component: str) -> None:
    sh("PYTHONPATH=/old ctl up")
    old = json.loads(sh(f"cat state/run/{component}.pid"))["pid"]
    sh(f"ctl upgrade >&2 & kill_at=/proc/{old}/cwd; while test -e $kill_at && kill -0 $!; do :; done; kill -9 $!; wait")
    assert observe(sh, "")[1]
    assert "upgraded to" in sh("ctl upgrade")
    assert observe(sh, "") == (HEALTHY, False)


@pytest.mark.parametrize("sh", ["user"], indirect=True)
def test_up_outlives_its_terminal_and_a_killed_backup_is_reported(sh: Shell) -> None:
    interrupt_steps(sh, SCENARIOS["up"], "SIGHUP", [0])
    sh("mkfifo out; ctl backup create --full saved >out & grep -q 'stopped kubelet' out; kill -9 $!; wait")
    for command in ("get nodes", "status", "why", "doctor", "dev", "up"):
        assert "'ctl backup create --full' was interrupted" in sh(f"ctl {command} 2>&1 || true")
    assert observe(sh, "") == (HEALTHY, False)


@pytest.mark.parametrize("sh", ["user"], indirect=True)
def test_without_root_the_store_restarts_for_peers_also_after_an_interruption(sh: Shell) -> None:
    """The port forwarder keeps the store's port on the host for a moment after the store has stopped."""
    sh("ctl up")
    result = interrupt(sh, "SIGTERM", 2, SCENARIOS["peers"].words)
    assert result["code"] == 143, result
    assert "--certificate-key" in sh(SCENARIOS["peers"].remedy)
    assert observe(sh, "") == (HEALTHY, False)
