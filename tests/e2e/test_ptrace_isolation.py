"""A container without namespaces reaches nothing of its user's host, and sees what overlayfs would show it."""

import os
import random
import signal
import subprocess
from pathlib import Path

import pytest
from support.rootless_host import USER, Computer
from support.waiting import until

from knarr.cri_runtime.linux.container_pids import TRACER_NAME
from knarr.linux import procfs

pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.needs("busybox")]

RUN = ("container", "run", "--pull=never", "--network=none")
LAYERS = """FROM box
RUN mkdir -p /w/a/b /w/c /w/d && cd /w && for f in f a/f a/b/f c/f d/g; do echo $f >$f; done && ln -s a/b link
RUN cd /w && rm -r c a/f && mkdir c && echo new >c/g && echo more >>f && chmod 555 d && chmod 0 d/g
"""
NAMES = ("f", "g", "a", "a/f", "a/b", "a/b/f", "c", "c/f", "c/g", "d", "d/g", "link", "link/f", "link/../g")
COMMANDS = (
    *("rm {}", "rm -r {}", "rmdir {}", "mkdir {}", "echo x >>{}", "echo y >{}", "chmod 40 {}", "chown -h 5 {}"),
    *("mv -T {} {}", "ln -sn {} {}", "cp -a {} {}", "cat {}", "ls {}", "(cd {} && pwd -P)"),
)
LISTING = "find . | sort | xargs stat -c '%N %F %a %u'; find . -type f | sort | xargs -r cat"
CALLS = """
import ctypes, errno, os, resource, sys
outsider, supervisor = int(sys.argv[1]), int(open("/proc/self/stat").read().split()[3])
libc = ctypes.CDLL(None, use_errno=True)
def raw(number):
    libc.syscall(number, 0, 0, 0, 0)
    raise OSError(ctypes.get_errno(), "")
for attempt in (
    lambda: os.kill(outsider, 15), lambda: os.killpg(outsider, 15), lambda: os.kill(supervisor, 15),
    lambda: os.setpriority(os.PRIO_PROCESS, outsider, 5), lambda: os.sched_setaffinity(outsider, [0]),
    lambda: resource.prlimit(outsider, resource.RLIMIT_CORE), lambda: open(f"/proc/{outsider}/environ"),
    lambda: raw(437), lambda: raw(425),  # openat2, and io_uring_setup, which the default profile denies
):
    try:
        attempt()
    except OSError as err:
        print(errno.errorcode[err.errno])
"""
FORKS = """
import os, resource, sys, threading, time
def count(start):
    for number in range(30):
        try:
            start()
        except (BlockingIOError, RuntimeError):
            return number
def thread():
    threading.Thread(target=time.sleep, args=(60,), daemon=True).start()
def zombie():
    os.fork() or os._exit(0)
def limits():
    shown = [line.split()[2:4] for line in open("/proc/self/limits") if "processes" in line]
    return *resource.getrlimit(resource.RLIMIT_NPROC), *shown[0]
def burn():
    while time.process_time() < 0.5:
        pass
exec(sys.argv[1])
"""
SANITIZED = """
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>
pthread_barrier_t ready;
void *hold(void *spins) {
    void *volatile only_on_this_stack = malloc(100);
    pthread_barrier_wait(&ready);
    for (;;) spins ? access("/", F_OK) : pause();
}
void *leak(void *unused) { return malloc(77) == unused ? &ready : NULL; }
int main(int argc, char **argv) {
    pthread_t thread;
    pthread_barrier_init(&ready, NULL, 5);
    for (long i = 0; i < 4; i++) pthread_create(&thread, NULL, hold, (void *)(i % 2));
    pthread_barrier_wait(&ready);
    if (argc > 1) pthread_create(&thread, NULL, leak, NULL), pthread_join(thread, NULL);
}
"""


class Host(Computer):
    """A host whose user has a runtime, and the images ``box`` and ``layers``."""

    def sh(self, script: str, *flags: str, image: str = "box") -> str:
        return self.ctl(*RUN, "--rm", *flags, image, "sh", "-c", f"exec 2>/dev/null; {script}; true")

    def own_file(self, name: str) -> Path:
        (path := self.home / name).parent.mkdir(exist_ok=True)
        path.write_text("private\n")
        for owned in (path, path.parent):
            os.chown(owned, USER, USER)
        return path


def started(isolation: str):
    with Host(has_ids=False, isolation=isolation) as host:
        try:
            host.ctl("image", "from-host", "busybox", "python3", "--tag=box")
            host.run("ctl", "image", "build", "--network=none", "--tag=layers", "-", input=LAYERS)
            yield host
        finally:
            host.ctl("down", "--purge")


@pytest.fixture(scope="module")
def host():
    yield from started("ptrace")


@pytest.fixture(scope="module")
def overlay():
    yield from started("namespaces")


@pytest.mark.parametrize("seed", range(4))
def test_random_changes_give_what_overlayfs_gives_and_leave_the_image_alone(host, overlay, seed):
    generator = random.Random(seed)
    commands = [generator.choice(COMMANDS).format(*generator.sample(NAMES, 2)) for _ in range(40)]
    script = "cd /w; " + "".join(f"{command}; echo $?; " for command in commands) + LISTING
    before = overlay.sh(f"cd /w; {LISTING}", image="layers")
    assert host.sh(script, image="layers") == overlay.sh(script, image="layers")
    assert host.sh(f"cd /w; {LISTING}", image="layers") == before


def test_no_path_leads_to_the_hosts_files(host):
    secret = host.own_file("secret")
    shared = host.own_file("shared/file").parent
    ways = (secret, f"/../..{secret}", "/mnt/../secret", "/mnt/up/secret", "/out", f"/proc/self/root{secret}")
    ways += (f"/proc/1/root{secret}", "/proc/self/cwd/../secret", "/dev/fd/3/../secret")
    script = f"cd /mnt; exec 3</mnt; ln -s .. up; ln -s {secret} /out; cat file"
    script += "".join(f"; cat {way}; chmod 666 {way}; stat -L {way}" for way in ways)
    before = secret.stat()
    assert host.sh(script, f"--volume={shared}:/mnt") == "private\n"
    assert secret.stat().st_ctime_ns == before.st_ctime_ns


def test_a_read_only_mount_stays_unchanged(host):
    file = host.own_file("protected/file")
    before = file.stat().st_ctime_ns, file.parent.stat().st_ctime_ns
    changes = ("echo >>file", "chmod 600 file", "chown 5 file", "touch file", "rm file", "mv file other", "mkdir new")
    changes += ("ln file /link", "truncate -s0 file", "echo >/proc/self/fd/3", "chmod 600 /proc/self/fd/3")
    script = "cd /mnt; exec 3<file" + "".join(f"; {change} && echo '{change}'" for change in changes)
    assert host.sh(f"{script}; cat file", f"--volume={file.parent}:/mnt:ro") == "private\n"
    assert (file.stat().st_ctime_ns, file.parent.stat().st_ctime_ns) == before


def test_other_processes_and_unknown_calls_are_out_of_reach(host):
    with subprocess.Popen([*host.as_user, "cat"], stdin=subprocess.PIPE, process_group=0) as outsider:
        until(lambda: procfs.name(outsider.pid) == "cat")
        errors = host.ctl(*RUN, "--rm", "box", "python3", "-c", CALLS, str(outsider.pid)).split()
        assert errors == [*["ESRCH"] * 6, "ENOENT", "ENOSYS", "EPERM"]
        assert outsider.poll() is None
    assert host.sh("set -- /proc/[0-9]*; echo $#") == "1\n"


def test_a_program_finds_its_limits_where_it_finds_them_with_namespaces(host, overlay):
    files = "memory.max memory/memory.limit_in_bytes cpu.max cpu/cpu.cfs_quota_us"
    script = f"cut -d: -f3 /proc/self/cgroup | sort -u; cd /sys/fs/cgroup; cat {files}"
    seen = host.sh(script, "--memory=256m", "--cpus=0.5")
    assert seen == overlay.sh(script, "--memory=256m", "--cpus=0.5")
    assert seen.startswith(f"/\n{256 << 20}\n50000")


def test_a_container_above_its_memory_limit_is_reported_as_killed_for_that(host):
    greedy = ("python3", "-c", "import time; data = b'x' * 100_000_000; time.sleep(200)")
    result = host.run("ctl", *RUN, "--name=greedy", "--memory=48m", "box", *greedy, check=False)
    assert result.returncode == 137
    assert host.ctl("container", "inspect", "--format={{.State.OOMKilled}}", "greedy") == "true\n"


def test_a_mount_fails_with_an_error_that_names_the_isolation(host):
    result = host.run("ctl", *RUN, "--rm", "--privileged", "box", "mount", "-t", "tmpfs", "new", "/tmp", check=False)
    assert result.returncode
    assert "mount(2) is not available, because this node isolates containers with ptrace" in result.stderr


def test_a_bind_mount_that_must_hide_its_submounts_is_refused(host):
    mount = f"--mount=type=bind,src={host.own_file('top/file').parent},dst=/mnt,bind-recursive=disabled"
    result = host.run("ctl", *RUN, "--rm", mount, "box", "true", check=False)
    assert result.returncode and "isolates containers with ptrace" in result.stderr


def test_a_sysctl_without_an_effect_is_shown_but_gets_a_warning(host):
    result = host.run(
        "ctl", *RUN, "--rm", "--sysctl=net.core.somaxconn=9", "box", "cat", "/proc/sys/net/core/somaxconn"
    )
    assert result.stdout == "9\n"
    assert "net.core.somaxconn has no effect" in result.stderr


def test_the_first_process_is_not_protected_from_a_signal_that_it_raises(host):
    spared = "kill -TERM 1; kill -KILL 1; kill 0; (kill -TERM $$); echo alive"
    result = host.run("ctl", *RUN, "--rm", "box", "sh", "-c", f"{spared}; kill -TERM $$; echo immortal", check=False)
    assert (result.stdout, result.returncode) == ("alive\n", 128 + 15)
    script = "import signal; signal.raise_signal(signal.SIGHUP)"
    assert host.run("ctl", *RUN, "--rm", "box", "python3", "-c", script, check=False).returncode == 128 + 1


def test_the_init_process_has_dockers_name(host, overlay):
    assert [engine.sh("cat /proc/1/comm", "--init") for engine in (host, overlay)] == ["docker-init\n"] * 2


@pytest.mark.parametrize(
    ("flags", "script", "expected"),
    [
        ("--pids-limit=8", "print(count(zombie), os.wait()[1], count(thread))", "7 0 1"),
        ("--ulimit=nproc=5:9", "print(count(zombie), *limits()); os.setuid(7); print(count(thread))", "None 5 9 5 9 4"),
        ("--user=7", "resource.setrlimit(resource.RLIMIT_NPROC, (3, 4)); print(count(zombie), *limits())", "2 3 4 3 4"),
    ],
)
def test_process_limits_count_the_containers_own_threads(host, flags, script, expected):
    result = host.run("ctl", *RUN, "--rm", flags, "box", "python3", "-c", FORKS, script)
    assert (result.stdout.split(), result.stderr) == (expected.split(), "")


def test_the_cgroup_files_describe_the_container_and_follow_an_update(host):
    def read(*names: str) -> list[str]:
        return host.ctl("container", "exec", name, "sh", "-c", f"cd /sys/fs/cgroup; cat {' '.join(names)}; :").split()

    name = host.ctl(*RUN, "-d", "box", "sleep", "600").strip()
    host.ctl("container", "exec", name, "python3", "-c", FORKS, "burn()")
    assert 0 < int(read("memory.current", "memory/memory.usage_in_bytes")[0]) < 20 << 20
    first, second, *_ = read("cpuacct/cpuacct.usage", "cpu.stat", "pids/pids.max")
    assert 0.4 < (int(second) / 1e6 if first == "usage_usec" else int(first) / 1e9) < 5
    host.ctl("container", "update", "--pids-limit=6", name)
    assert read("pids.max", "pids.current", "pids/pids.max", "pids/pids.current") == ["6", "3"]
    assert host.ctl("container", "exec", name, "python3", "-c", FORKS, "print(count(thread))") == "4\n"
    host.ctl("container", "rm", "--force", name)


def test_privileges_without_an_effect_get_a_warning(host):
    flags = "--privileged", "--cap-add=NET_ADMIN", "--cap-add=CHOWN"
    warnings = host.run("ctl", *RUN, "--rm", *flags, "box", "true").stderr.splitlines()
    assert ["privileged" in line or "NET_ADMIN" in line for line in warnings if "ptrace" in line] == [True, True]


@pytest.mark.needs("cc")
def test_the_leak_check_of_a_sanitizer_stops_and_reads_all_threads(host):
    program = host.own_file("sanitized/program")
    subprocess.run(
        ["cc", "-fsanitize=address", "-pthread", "-xc", "-", "-o", program], input=SANITIZED, text=True, check=True
    )
    mounts = f"--volume={program}:/program", "--volume=/usr/lib:/usr/lib:ro"
    output = host.sh("exec 2>&1; /program; echo correct $?; /program leak; echo leaking $?", *mounts)
    assert output.startswith("correct 0\n") and output.endswith("leaking 1\n"), output
    assert "77 byte(s) leaked in 1 allocation(s)" in output


def test_the_first_process_adopts_orphans(host):
    script = "import os; os.system('(sleep 1; exit 7) &'); print(os.waitstatus_to_exitcode(os.wait()[1]))"
    assert host.ctl(*RUN, "--rm", "box", "python3", "-c", script) == "7\n"


def test_the_processes_of_a_container_die_with_its_tracer(host):
    name = host.ctl(*RUN, "-d", "box", "sh", "-c", "setsid sleep 600 & echo $!; wait").strip()
    pid = int(until(lambda: host.ctl("container", "logs", name)))
    tracer = int(procfs.status(pid)["TracerPid"])
    assert procfs.name(tracer) == TRACER_NAME
    os.kill(tracer, signal.SIGKILL)
    assert host.ctl("container", "wait", name) == "137\n"
    until(lambda: not Path(f"/proc/{pid}").exists())
    host.ctl("container", "rm", name)


@pytest.mark.parametrize("accident", ["a failing write", "a kill", "a commit"])
def test_a_file_of_the_image_stays_whole_if_its_copy_is_cut_short(host, accident):
    steps = "FROM box\nRUN truncate -s 100M /big && chown 1000 /big"
    host.run("ctl", "image", "build", "--network=none", "--tag=big", "-", input=steps)
    name = host.ctl(*RUN, "-d", "big", "sleep", "600").strip()
    tracer = int(procfs.status(int(host.ctl("container", "inspect", "--format={{.State.Pid}}", name)))["TracerPid"])
    home = Path(f"/proc/{tracer}/fd/0").readlink()
    look = ("stat", "-c", "%s %u", "/big")
    if accident == "a failing write":
        host.run("prlimit", f"--pid={tracer}", "--fsize=1000000")
        assert host.run("ctl", "container", "exec", name, "touch", "/big", check=False).returncode
    else:
        host.ctl("container", "exec", "-d", name, "touch", "/big")
        until(lambda: any(home.glob("work/new/*")) or (home / "upper/big").exists())
    if accident == "a kill":
        os.kill(tracer, signal.SIGKILL)
        host.ctl("container", "wait", name)
        host.ctl("container", "start", name)
    elif accident == "a commit":
        host.ctl("container", "commit", name, "committed")
        assert host.ctl(*RUN, "--rm", "committed", *look) == f"{100 << 20} 1000\n"
    assert host.ctl("container", "exec", name, *look) == f"{100 << 20} 1000\n"
    host.ctl("container", "rm", "--force", name)
