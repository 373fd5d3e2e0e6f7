"""AppArmor profiles: default, localhost and unconfined. Runs in a guest (``tests/guest``) if the kernel lacks it."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

PROFILES = Path("/sys/kernel/security/apparmor/profiles")
PARSER = shutil.which("apparmor_parser", path="/usr/local/sbin:/usr/sbin:/sbin")
pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(not PROFILES.exists(), reason="this kernel has no AppArmor"),
    pytest.mark.skipif(PARSER is None, reason="there is no apparmor_parser"),
]
Profile = cri.SecurityProfile
Change = Callable[[cri.ContainerConfig], None]

READ_ONLY = """
profile knarr-test-read-only flags=(attach_disconnected) {
  file,
  capability,
  network,
  signal,
  deny /** w,
}
"""


@pytest.fixture
def read_only() -> Iterator[str]:
    """A localhost profile that denies writes."""
    subprocess.run([PARSER, "--replace", "--skip-cache"], input=READ_ONLY.encode(), check=True, capture_output=True)
    yield "knarr-test-read-only"
    subprocess.run([PARSER, "--remove"], input=READ_ONLY.encode(), check=True, capture_output=True)


def under(profile: cri.SecurityProfile | None = None, old: str = "", **security: Any) -> Change:
    def change(config: cri.ContainerConfig) -> None:
        context = config.linux.security_context
        context.MergeFrom(cri.LinuxContainerSecurityContext(apparmor_profile=old, **security))
        if profile is not None:
            context.apparmor.CopyFrom(profile)

    return change


def confinement(runtime: Any, container: str) -> str:
    label: str = runtime.sh(container, "cat /proc/self/attr/current")
    return label


def node(name: str) -> cri.SecurityProfile:
    return Profile(profile_type=Profile.Localhost, localhost_ref=name)


DEFAULTS = [under(), under(Profile(profile_type=Profile.RuntimeDefault)), under(old="runtime/default")]


@pytest.mark.parametrize("change", DEFAULTS, ids=["nothing given", "field", "deprecated string"])
def test_the_default_profile_applies_to_the_first_process_and_to_execs(
    runtime: Any, sandbox: Any, change: Change
) -> None:
    script = "cat /proc/self/attr/current; exec sleep 100000"
    container = runtime.run(sandbox, "sh", "-c", script, change=change)
    until(lambda: runtime.log_of(container), "output")
    assert "knarr-default (enforce)" in runtime.log_of(container)
    assert confinement(runtime, container) == "knarr-default (enforce)"
    assert "knarr-default (enforce)" in PROFILES.read_text()


UNCONFINED = [
    under(Profile(profile_type=Profile.Unconfined)),
    under(old="unconfined"),
    under(Profile(profile_type=Profile.Unconfined), old="runtime/default"),
]


@pytest.mark.parametrize("change", UNCONFINED, ids=["field", "deprecated string", "field before string"])
def test_unconfined(runtime: Any, sandbox: Any, change: Change) -> None:
    container = runtime.run(sandbox, change=change)
    assert confinement(runtime, container) == "unconfined"


def test_a_privileged_container_skips_the_default_profile_but_not_a_named_one(runtime: Any, read_only: str) -> None:
    config = runtime.sandbox_config()
    config.linux.security_context.privileged = True
    sandbox = runtime.run_sandbox(config)
    free = runtime.run(sandbox, name="free", change=under(privileged=True))
    assert confinement(runtime, free) == "unconfined"
    bound = runtime.run(sandbox, name="bound", change=under(node(read_only), privileged=True))
    assert confinement(runtime, bound) == f"{read_only} (enforce)"


@pytest.mark.parametrize("form", ["field", "field with prefix", "deprecated string", "no new privileges", "user"])
def test_a_localhost_profile_is_enforced(runtime: Any, sandbox: Any, read_only: str, form: str) -> None:
    change = {
        "field": under(node(read_only)),
        "field with prefix": under(node(f"localhost/{read_only}")),
        "deprecated string": under(old=f"localhost/{read_only}"),
        "no new privileges": under(node(read_only), no_new_privs=True),
        "user": under(node(read_only), old="localhost/nonsense", run_as_user=cri.Int64Value(value=1000)),
    }[form]
    container = runtime.run(sandbox, change=change)
    assert confinement(runtime, container) == f"{read_only} (enforce)"
    refused = runtime.exec(container, "touch", "/tmp/file")
    assert refused.exit_code != 0 and b"denied" in refused.stderr.lower()


@pytest.mark.parametrize("form", ["field", "string", "empty", "nonsense"])
def test_a_profile_that_is_not_loaded_is_refused(runtime: Any, sandbox: Any, form: str) -> None:
    change = {
        "field": under(node("knarr-not-there")),
        "string": under(old="localhost/knarr-not-there"),
        "empty": under(node("")),
        "nonsense": under(old="strict"),
    }[form]
    config = runtime.container_config("sleep", "1000")
    change(config)
    with pytest.raises(grpc.RpcError) as caught:
        runtime.create(sandbox, config)
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT and "apparmor" in caught.value.details()


def test_a_profile_unloaded_before_the_start_fails_the_start(runtime: Any, sandbox: Any, read_only: str) -> None:
    config = runtime.container_config("sleep", "1000")
    under(node(read_only))(config)
    container = runtime.create(sandbox, config)
    subprocess.run([PARSER, "--remove"], input=READ_ONLY.encode(), check=True, capture_output=True)
    try:
        with pytest.raises(grpc.RpcError) as caught:
            runtime.start_container(container)
    finally:
        subprocess.run([PARSER, "--replace", "--skip-cache"], input=READ_ONLY.encode(), check=True, capture_output=True)
    assert "AppArmor" in caught.value.details() and read_only in caught.value.details()


ATTEMPTS = {
    "mount": "mount -t tmpfs none /tmp",
    "remount": "mount -o remount,rw /",
    "unmount": "umount -l /dev/shm",
    "sysrq": ": > /proc/sysrq-trigger",
    "core pattern": ": > /proc/sys/kernel/core_pattern",
    "modprobe": ": > /proc/sys/kernel/modprobe",
    "network setting": ": > /proc/sys/net/core/somaxconn",
    "interrupts": ": > /proc/irq/default_smp_affinity",
    "kernel crypto": "python3 -c 'import socket; socket.socket(socket.AF_ALG, socket.SOCK_SEQPACKET)'",
    "another profile": "echo 'exec unconfined' > /proc/self/attr/exec",
}


def test_the_default_profile_confines_a_container_with_all_capabilities(runtime: Any, sandbox: Any) -> None:
    """With all capabilities, no seccomp filter, and no masked or read-only paths, only AppArmor confines it."""

    def bare(config: cri.ContainerConfig) -> None:
        context = config.linux.security_context
        context.capabilities.add_capabilities.append("ALL")
        context.masked_paths.append("/proc/none")
        context.readonly_paths.append("/proc/none")

    def bare_and_unconfined(config: cri.ContainerConfig) -> None:
        bare(config)
        config.linux.security_context.apparmor.profile_type = Profile.Unconfined

    confined = runtime.run(sandbox, name="confined", change=bare)
    free = runtime.run(sandbox, name="free", change=bare_and_unconfined)
    runtime.sh(confined, "touch /file; sleep 100 & kill $!")  # ordinary operations are allowed
    refused = {name for name, script in ATTEMPTS.items() if runtime.exec(confined, "sh", "-c", script).exit_code != 0}
    assert refused == set(ATTEMPTS)
    assert [name for name, script in ATTEMPTS.items() if runtime.exec(free, "sh", "-c", script).exit_code != 0] == []


EDITOR = "profile knarr-test-editor flags=(attach_disconnected) { file, capability, signal, ptrace, }"
RELEASED = "profile knarr-default flags=(attach_disconnected) { file, signal (receive) peer=unconfined, }"
"""Like the default profile of earlier releases, it accepts no signal from a process with a label."""


def test_a_process_with_a_label_can_inspect_and_stop_a_container(own_runtime: Any) -> None:
    """A runtime that was started in VS Code's terminal has one. The runtime replaces a profile that is loaded."""
    profiles = f"{EDITOR}\n{RELEASED}".encode()
    subprocess.run([PARSER, "--replace", "--skip-cache"], input=profiles, check=True, capture_output=True)
    try:
        container = own_runtime.run(own_runtime.run_sandbox(own_runtime.sandbox_config()))
        reported = own_runtime.cri.ContainerStatus(cri.ContainerStatusRequest(container_id=container, verbose=True))
        pid = json.loads(reported.info["info"])["pid"]
        script = f"echo changeprofile knarr-test-editor >/proc/self/attr/current; ls /proc/{pid}/root/; kill -9 {pid}"
        subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.DEVNULL)
        until(lambda: own_runtime.status(container).exit_code == 137)
    finally:
        subprocess.run([PARSER, "--remove"], input=EDITOR.encode(), check=True, capture_output=True)


def test_the_default_profile_allows_unix_sockets_and_no_signals_to_the_host(runtime: Any) -> None:
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.pid = cri.NODE
    change = under(namespace_options=cri.NamespaceOption(pid=cri.NODE))
    container = runtime.run(runtime.run_sandbox(config), change=change)
    runtime.sh(container, "python3 -Sc 'import _socket; a, b = _socket.socketpair(); a.send(b\"x\"); b.recv(1)'")
    assert b"denied" in runtime.exec(container, "sh", "-c", f"kill -0 {os.getpid()}").stderr.lower()


def test_a_container_whose_profile_refuses_signals_can_be_stopped(runtime: Any, sandbox: Any) -> None:
    """A profile of the host does so if the runtime has a label."""
    profile = b"profile knarr-test-deaf flags=(attach_disconnected) { file, capability, deny signal, }"
    subprocess.run([PARSER, "--replace", "--skip-cache"], input=profile, check=True, capture_output=True)
    try:
        container = runtime.run(sandbox, change=under(node("knarr-test-deaf")))
        runtime.cri.StopContainer(cri.StopContainerRequest(container_id=container, timeout=3600))
        assert runtime.status(container).exit_code == 137
    finally:
        subprocess.run([PARSER, "--remove"], input=profile, check=True, capture_output=True)


def test_status_reports_apparmor_support(runtime: Any) -> None:
    assert '"apparmor": "on"' in runtime.cri.Status(cri.StatusRequest(verbose=True)).info["config"]
