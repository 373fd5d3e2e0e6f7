"""The README's quick start on an emulated aarch64 machine, as a user without root or subordinate IDs.

The steps build on each other.
"""

import json
import re
import shlex
from collections.abc import Iterator

import pytest
from guest.aarch64 import BUSYBOX_32, HOME, PROJECT, UID, USER, prepare_aarch64
from guest.machine import Guest
from guest.shell import Shell
from support.manual_pages import steps

SECONDS = 5400

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(SECONDS),
    pytest.mark.long,
    pytest.mark.random_order(disabled=True),
]


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    # NoGuest is not turned into a skip, because the release check would then pass without having tested aarch64.
    parts = prepare_aarch64(tmp_path_factory.mktemp("aarch64") / "root")
    with Guest(parts, seconds=SECONDS) as guest:
        shell = Shell(guest)
        shell.types(f"ldconfig && install --directory --owner={USER} --group={USER} {HOME}")
        yield shell


def as_user(shell: Shell, script: str) -> str:
    """The output of a script that must succeed in the user's home directory."""
    login = f"setpriv --reuid={USER} --regid={USER} --init-groups --reset-env"
    status, output = shell.tries(f"cd {HOME} && {login} sh -ec {shlex.quote(script)}")
    if status:
        shell.tries(f"tail -n 15 {HOME}/.local/share/knarr/logs/*.log")
    assert status == 0, f"{script!r} ended with status {status}:\n{output}"
    return output


def test_a_user_follows_the_quick_start(shell: Shell) -> None:
    assert as_user(shell, "uname -m; id -u").split() == ["aarch64", str(UID)]
    outputs = [as_user(shell, step.command) for step in steps((PROJECT / "README.md").read_text())]
    response = re.search(r"^You've hit (web-\S+)$", outputs[-1], re.MULTILINE)
    assert response, outputs[-1]
    assert "Received request" in as_user(shell, f"ctl logs {response[1]}")


def test_a_build_step_runs_a_32_bit_program(shell: Shell) -> None:
    script = "/busybox chown 5 /busybox && echo computed $((6 * 7))"
    dockerfile = f'FROM scratch\nCOPY busybox /\nRUN ["/busybox", "sh", "-c", "{script}"]\n'
    as_user(shell, f"mkdir arm; cp /{BUSYBOX_32} arm; printf %s {shlex.quote(dockerfile)} >arm/Dockerfile")
    assert "computed 42" in as_user(shell, "ctl image build --platform linux/arm/v7 -t arm:v7 arm")


def test_a_build_records_owners_while_signals_arrive(shell: Shell) -> None:
    program = (PROJECT / "tests/support/chown_with_signals.py").read_text()
    dockerfile = f"""FROM tools
        RUN {json.dumps(["python3", "-c", program])}
        RUN mkdir -m 777 /a && chown 5:6 /a && setpriv --reuid 7 --regid 8 --clear-groups mkdir /a/b && cp -a /a /c
        RUN echo owners $(stat -c %u:%g /a /a/b /c /c/b /)"""
    as_user(shell, "ctl image from-host python3 sh mkdir chown setpriv cp stat --tag tools")
    output = as_user(shell, f"printf %s {shlex.quote(dockerfile)} | ctl image build - 2>&1")
    assert "failures: []" in output and "owners 5:6 7:8 5:6 7:8 0:0" in output


def test_modes_and_set_user_id_programs_apply_to_a_containers_users(shell: Shell) -> None:
    script = """
        cp "$(command -v stat)" /stat; python3 -c 'import os; os.chmod("/stat", 0o4755); os.mkdir("/secret", 0o700)'
        mkdir /secret/inner
        setpriv --reuid 7 --regid 8 --groups 9 sh -c 'mkdir /new; stat /secret/inner; /stat -c found=%u /secret/inner'
        setpriv --reuid 7 --regid 8 --groups 9 python3 -c 'import os; print("ids", os.getresuid(), os.getgroups())'"""
    output = as_user(shell, f"ctl container run --rm --pull=never tools sh -c {shlex.quote(script)} 2>&1")
    assert output.count("Permission denied") == 2 and "found=0" in output and "ids (7, 7, 7) [9]" in output


def test_a_container_runs_without_namespaces(shell: Shell) -> None:
    script = "mkdir /a && chown 5:6 /a && stat -c owner=%u:%g /a && echo piped | stat -L -c input=%F /dev/stdin"
    commands = f"""
        export KNARR_ISOLATION=ptrace KNARR_STATE_DIR={HOME}/traced
        trap 'ctl down --purge' EXIT
        ctl image from-host sh mkdir chown stat --tag small
        ctl container run --rm --pull=never small sh -c {shlex.quote(script)} 2>&1"""
    output = as_user(shell, commands)
    assert "owner=5:6" in output and "input=fifo" in output


def test_down_leaves_no_process(shell: Shell) -> None:
    shell.types(f"pgrep --uid {USER} --full app.py")
    as_user(shell, "ctl down")
    shell.waits_for(f"! pgrep --list-full --uid {USER}", 60)
