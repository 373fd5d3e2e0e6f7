"""Containers run in gVisor. CI only imitates it, with a seccomp filter against the calls that gVisor lacks."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.rootless_host import USER, Computer

pytestmark = [pytest.mark.root, pytest.mark.timeout(600), pytest.mark.needs("busybox")]

WITHOUT_NEW_CALLS = """
import errno, os, sys
from knarr.cri_runtime.linux import bpf, process
from knarr.linux.constants import PR_SET_NO_NEW_PRIVS
missing = "pidfd_open pidfd_send_signal pidfd_getfd openat2 open_tree clone3 landlock_create_ruleset".split()
profile = bpf.Profile(bpf.ALLOW, (bpf.Rule(tuple(missing), bpf.ERRNO | errno.ENOSYS),))
process.prctl(PR_SET_NO_NEW_PRIVS, 1)
process.install_filter(bpf.assemble(profile, os.uname().machine))
os.execvp(sys.argv[1], sys.argv[1:])
"""
SCRIPT = r"""
cd; trap 'ctl down --purge >&2' EXIT
run() { ctl container run --pull=never "$@"; }
ctl image from-host busybox --tag=box >&2
printf 'FROM box\nRUN ln -s /etc /link && chown -h 5:6 /link && ls /link/\n' | ctl image build --tag=built - >&2
run --rm --tty built sh -c 'test -t 0 && stat -c %u:%g /link >/dev/stdout' | tr -d '\r'
run --detach --name=web built sh -c 'trap "exit 42" TERM; httpd -h /etc; touch /ready; sleep 600 & wait' >&2
echo served >page
ctl container cp page web:/link/page
ctl container exec web sh -c 'until test -e /ready; do sleep 0.1; done; wget -qO- 127.0.0.1/page'
ctl container exec web sh -c 'exit 7' || echo $?
ctl container kill --signal=TERM web
ctl container wait web
run --rm --memory=20m box sh -c 'a=$(head -c 60000000 /dev/zero | tr "\0" a); sleep 100' || echo $?
"""
EXPECTED = ["5:6", "served", "7", "web", "42", "137"]


def test_containers_run_without_the_calls_that_gvisor_lacks():
    with Computer(has_ids=False, isolation="ptrace") as host:
        assert host.run("python", "-c", WITHOUT_NEW_CALLS, "sh", "-ec", SCRIPT).stdout.split() == EXPECTED


@pytest.mark.long
@pytest.mark.needs("runsc")
@pytest.mark.parametrize("user", [0, USER])
def test_containers_run_in_gvisor_without_a_setting(user):
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    # The sandbox sees the host's files through an overlay, and has its own /tmp.
    sandbox = ["unshare", "--net", "--mount", "runsc", "--ignore-cgroups", "--network=none", "do"]
    ids = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    argv = [*sandbox, *ids, "env", "-i", f"PATH={path}", "HOME=/tmp", "sh", "-ec", SCRIPT]
    with Computer() as host:  # its mounts let the user run a Python that is in root's home
        argv = ["nsenter", "-t", str(host.pid), "-m", *argv]
        result = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert result.stdout.split() == EXPECTED, result.stderr
    assert "isolates containers with ptrace" in result.stderr
