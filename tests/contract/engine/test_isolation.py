"""Container isolation: writes below a read-only mount, and system calls that the seccomp profile denies."""

import json
import platform
import subprocess

import pytest
from docker.errors import APIError


def run(client, command, **options):
    """The exit code and the output of a container."""
    container = client.containers.run("busybox", command, network_mode="none", detach=True, **options)
    return container.wait()["StatusCode"], container.logs().decode()


@pytest.fixture
def source(tmp_path):
    """A directory with a mount below it, which has one file."""
    (tmp_path / "sub").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "inner", tmp_path / "sub"], check=True)
    (tmp_path / "sub/mounted").touch()
    yield tmp_path
    subprocess.run(["umount", tmp_path / "sub"], check=True)


@pytest.mark.fails_with_ptrace("a bind mount cannot hide its submounts")
def test_mounts_below_a_read_only_bind_mount(client, source):
    def bind(target, readonly=True, **options):
        return {"Type": "bind", "Source": str(source), "Target": target, "ReadOnly": readonly, "BindOptions": options}

    mounts = [
        bind("/m/default"),
        bind("/m/forced", ReadOnlyForceRecursive=True),
        bind("/m/slave", Propagation="rslave"),
        bind("/m/top-only/", ReadOnlyNonRecursive=True),
        bind("/m/without", NonRecursive=True),
        bind("/m/writable", readonly=False),
    ]
    script = "cd /m; ls */sub/mounted; for d in * */sub; do touch $d/new 2>&- && echo wrote $d; done"
    _, text = run(client, ["sh", "-c", script], mounts=mounts, volumes=[f"{source}:/m/short:ro"])
    assert text.splitlines() == [
        *(f"{name}/sub/mounted" for name in ("default", "forced", "short", "slave", "top-only", "writable")),
        *("wrote writable", "wrote top-only/sub", "wrote writable/sub"),
    ]
    with pytest.raises(APIError, match="conflict"):
        run(client, "true", mounts=[bind("/m", ReadOnlyNonRecursive=True, ReadOnlyForceRecursive=True)])


def test_a_rule_applies_only_with_the_capabilities_that_it_includes(client):
    rule = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "includes": {"caps": ["CAP_NET_ADMIN"]}}
    option = "seccomp=" + json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]})
    assert run(client, "mkdir /new", security_opt=[option])[0] == 0
    assert "not permitted" in run(client, "mkdir /new", security_opt=[option], cap_add=["NET_ADMIN"])[1]


I386_PROGRAM = """
    .globl _start
_start:
    mov ${number}, %eax
    mov ${argument}, %ebx
    int $0x80
    xor %ebx, %ebx
    test %eax, %eax
    jns 1f
    sub %eax, %ebx
1:  mov $1, %eax
    int $0x80
"""
"""Makes one system call, and exits with its errno."""


@pytest.mark.skipif(platform.machine() != "x86_64", reason="needs x86-64")
@pytest.mark.fails_with_ptrace("32-bit programs do not run")
def test_32_bit_programs_run_and_are_filtered(client, tmp_path):
    calls = {"future": (999, 0), "getuid32": (199, 0), "unshare": (310, 0x10000000), "vsock": (359, 40)}
    for name, (number, argument) in calls.items():
        text = I386_PROGRAM.format(number=number, argument=argument)
        subprocess.run(["as", "--32", "-o", tmp_path / "object.o"], input=text, text=True, check=True)
        subprocess.run(["ld", "-m", "elf_i386", "-o", tmp_path / name, tmp_path / "object.o"], check=True)
    try:
        subprocess.run([tmp_path / "getuid32"], check=True)
    except OSError:
        pytest.skip("this kernel does not run 32-bit programs")
    script = "".join(f"/programs/{name}; echo $?; " for name in calls)
    assert run(client, ["sh", "-c", script], volumes=[f"{tmp_path}:/programs:ro"])[1].split() == ["38", "0", "1", "1"]


@pytest.mark.fails_with_ptrace("every container has the tracer's seccomp filter")
def test_a_privileged_container_keeps_a_profile_that_the_user_has_provided(client):
    profile = json.dumps({"defaultAction": "SCMP_ACT_ALLOW"})
    command = ["grep", "Seccomp:", "/proc/self/status"]
    for options, mode in (([f"seccomp={profile}"], b"2"), ([], b"0")):
        status = client.containers.run("busybox", command, privileged=True, security_opt=options, network_mode="none")
        assert status.split()[1] == mode
