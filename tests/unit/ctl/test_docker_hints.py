"""ctl names the replacement for each command or flag of docker that it lacks."""

import re

import pytest

from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.lib.parsing.docker_hints import BUILD, COMMANDS, RUN, advice
from knarr.ctl.lib.parsing.parser import UsageError
from knarr.ctl.main import ROOT, run

# The options of docker run, release 29, and of docker buildx build, release 0.30.
RUN_FLAGS = """
add-host annotation attach blkio-weight blkio-weight-device cap-add cap-drop cgroup-parent cgroupns cidfile cpu-count
cpu-percent cpu-period cpu-quota cpu-rt-period cpu-rt-runtime cpu-shares cpus cpuset-cpus cpuset-mems detach
detach-keys device device-cgroup-rule device-read-bps device-read-iops device-write-bps device-write-iops dns
dns-option dns-search domainname entrypoint env env-file expose gpus group-add health-cmd health-interval
health-retries health-start-interval health-start-period health-timeout hostname init interactive io-maxbandwidth
io-maxiops ip ip6 ipc isolation label label-file link link-local-ip log-driver log-opt mac-address memory
memory-reservation memory-swap memory-swappiness mount name network network-alias no-healthcheck oom-kill-disable
oom-score-adj pid pids-limit platform privileged publish publish-all pull quiet read-only restart rm runtime
security-opt shm-size sig-proxy stop-signal stop-timeout storage-opt sysctl tmpfs tty ulimit user userns uts volume
volume-driver volumes-from workdir
"""
BUILD_FLAGS = """
add-host allow annotation attest build-arg build-context builder cache-from cache-to call cgroup-parent check file
iidfile label load metadata-file network no-cache no-cache-filter output platform progress provenance pull push quiet
sbom secret shm-size ssh tag target ulimit
"""


def options_of(*path: str) -> set[str]:
    command: object = ROOT
    for word in path:
        assert isinstance(command, Group)
        command = command.find(word)
    return {name.partition("/")[0] for option in command.parameters for name in option.names}  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("path", "flags", "table"),
    [
        (("container", "run"), RUN_FLAGS, RUN),
        (("container", "create"), re.sub(r"\b(detach-keys|detach|sig-proxy)\b", "", RUN_FLAGS), RUN),
        (("image", "build"), BUILD_FLAGS, BUILD),
        (("image", "import"), "change message platform", {}),
    ],
)
def test_each_docker_flag_is_supported_or_has_a_hint(path: tuple[str, ...], flags: str, table: dict[str, str]) -> None:
    known = options_of(*path)
    assert {f"--{name}" for name in flags.split()} - known - table.keys() == set()


def test_supported_flags_have_no_hint() -> None:
    assert options_of("container", "run") & RUN.keys() <= {"--attach", "-a"}
    assert options_of("image", "build") & BUILD.keys() == set()
    assert ROOT.commands.keys() & COMMANDS.keys() == {
        "compose",
        "events",
        "history",
        "version",
    }  # not in 'ctl container'


def test_commands_named_in_hints_exist() -> None:
    for words in set(re.findall(r"'ctl ([a-z ]+)", " ".join([*COMMANDS.values(), *RUN.values(), *BUILD.values()]))):
        command: object = ROOT
        for word in words.split():
            command = command.find(word) if isinstance(command, Group) else command
            assert command is not None, words


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["build", "."], 'unknown command "build" for "ctl": use \'ctl image build\''),
        (["container", "images"], "use 'ctl image ls'"),
        (["container", "run", "--oom-kill-disable", "x"], "No such option '--oom-kill-disable': use --oom-score-adj"),
        (["compose", "up", "-f", "a.yaml"], "put it before the command, as in 'ctl compose -f ... up'"),
        (["image", "build", "-m", "1g", "."], "No such option '-m': RUN has no limits"),
        (["container", "info"], "use 'ctl container system info'"),
        (["image", "save", "--platform", "x", "y"], "'ctl image pull --platform'"),
        (["image", "build", "--no-cash", "."], "did you mean --no-cache"),
    ],
)
def test_the_error_suggests_a_replacement(words: list[str], says: str) -> None:
    with pytest.raises(UsageError, match=re.escape(says)):
        run(words)


def test_kubectl_style_commands_get_no_docker_hints() -> None:
    assert advice(["run"], "--oom-kill-disable") == advice(["get"], "images") == ""
