"""Which processes count as a container's without cgroups. Each scenario has PID and mount namespaces of its own."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.root

SETUP = """
import os, signal, subprocess, sys
from knarr.cri_runtime.linux import container_pids
from knarr.cri_runtime.linux.namespace import setns
from knarr.linux import procfs

def start(script):
    command = ["unshare", "--mount", "sh", "-c", script]
    child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert child.stdout.readline()
    return child

def ask(child):
    child.stdin.write(b"\\n")
    child.stdin.flush()
    assert child.stdout.readline()

top = sys.argv[1]
subprocess.run(["mount", "-t", "tmpfs", "none", top], check=True)
os.chdir(top)
for name in ("lower/host", "c/upper", "c/work", "root"):
    os.makedirs(name)
for name in ("bin", "lib", "lib64", "sbin", "usr"):
    os.symlink(f"host/{name}", f"lower/{name}")
WAIT = "sh -c 'echo; read line'"
container = start(
    f"mount -t overlay -o lowerdir=lower,upperdir={top}/c/upper,workdir=c/work none root"
    f" && cd root && /sbin/pivot_root . host && exec {WAIT}"
)
ENTER = f"exec nsenter --mount -t {container.pid}"
"""

ENTERING = """
# The process with the lowest pid of a namespace enters the container just after its namespace was read.
entering = start(f"echo; read line; {ENTER} {WAIT}")
bystander = subprocess.Popen(["nsenter", "--mount", "-t", str(entering.pid), "cat"], stdin=-1, stdout=-1)
ask(bystander)
read_namespace, waiting = procfs.namespace, [entering]

def namespace(process, kind):
    if process == str(bystander.pid) and waiting:
        ask(waiting.pop())
    return read_namespace(process, kind)

procfs.namespace = namespace
container_pids.signal_all("c", signal.SIGKILL, container_pids.pids_by_container)
assert not waiting
bystander.communicate()
assert (container.wait(), entering.wait(), bystander.returncode) == (-9, -9, 0), bystander.returncode
"""

CHROOT = """
jailed = start(f"{ENTER} /usr/sbin/chroot /host {WAIT}")
assert container_pids.pids_by_container() == {"c": [container.pid, jailed.pid]}
"""

VISITOR = """
reader, writer = os.pipe()
if os.fork() == 0:
    setns(os.open(f"/proc/{container.pid}/ns/mnt", os.O_RDONLY))
    os.write(writer, b"x")
    signal.pause()
os.close(writer)
assert os.read(reader, 1)
assert container_pids.pids_by_container() == {"c": [container.pid]}
"""


@pytest.mark.parametrize("scenario", [ENTERING, CHROOT, VISITOR], ids=["entering", "chroot", "visitor"])
def test_a_container_has_its_own_processes_and_no_others(tmp_path, scenario):
    command = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc", sys.executable, "-c", SETUP + scenario]
    result = subprocess.run([*command, tmp_path], capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
