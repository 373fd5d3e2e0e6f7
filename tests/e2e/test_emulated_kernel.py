"""Programs get the kernel's results with a single ID and with ptrace. Subordinate IDs show what the kernel does."""

import os
import pty
import subprocess
import textwrap

import pytest
from support.rootless_host import USER, Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(120), pytest.mark.needs("busybox", "newuidmap")]

RUN = ("container", "run", "--pull=never", "--network=none")
IMAGE = """FROM tools
RUN mkdir -m 777 /data && echo original >/data/conf && chmod 666 /data/conf \\
    && printf '#!/bin/sh\\necho ran "$@"\\n' >/script && chmod 755 /script \\
    && for name in a b c d e f g; do mkdir -p /tree/$name/in && echo $name >/tree/$name/in/file; done \\
    && ln -s tree/a /link
"""
PRELUDE = """
import ctypes, errno, os, resource, signal, sys, threading, time
def attempt(action):
    try:
        action()
    except OSError as err:
        return errno.errorcode[err.errno]
    return "ok"
"""


class Host(Computer):
    def sh(self, script: str, *flags: str) -> str:
        return self.ctl(*RUN, "--rm", *flags, "box", "sh", "-c", f"exec 2>&1; {script}; true")

    def python(self, program: str, *flags: str) -> str:
        return self.ctl(*RUN, "--rm", *flags, "box", "python3", "-uc", PRELUDE + textwrap.dedent(program))


@pytest.fixture(scope="module", params=["subordinate IDs", "single ID", "ptrace"])
def host(request):
    isolation = "ptrace" if request.param == "ptrace" else "namespaces"
    with Host(has_ids=request.param == "subordinate IDs", isolation=isolation) as host:
        try:
            host.ctl("image", "from-host", "busybox", "python3", "--tag=tools")
            host.run("ctl", "image", "build", "--network=none", "--tag=box", "-", input=IMAGE)
            yield host
        finally:
            host.ctl("down", "--purge")


def test_an_open_without_a_free_descriptor_creates_nothing(host):
    program = """
        os.unlink("/data/conf")
        usual = resource.getrlimit(resource.RLIMIT_NOFILE)
        for path in ("/data/lock", "/data/conf", "/volume/lock"):
            resource.setrlimit(resource.RLIMIT_NOFILE, (3, usual[1]))
            print(attempt(lambda: os.open(path, os.O_CREAT | os.O_EXCL)), os.path.exists(path))
            resource.setrlimit(resource.RLIMIT_NOFILE, usual)
    """
    host.sh("chmod 777 /volume", "--volume=locks:/volume")
    assert host.python(program, "--user=1000", "--volume=locks:/volume") == "EMFILE False\n" * 3


def test_a_deleted_file_of_the_image_never_comes_back(host):
    program = """
        os.unlink("/data/conf")
        if not os.fork():
            for _ in range(300):
                open("/data/conf", "w").close()
                os.unlink("/data/conf")
            os._exit(0)
        texts = set()
        while not os.waitpid(-1, os.WNOHANG)[0]:
            attempt(lambda: texts.add(open("/data/conf").read()))
        print(texts <= {""})
    """
    assert host.python(program) == "True\n"


def test_a_file_of_the_image_that_was_looked_up_shows_every_change(host):
    program = """
        def describe(file):
            try:
                st = os.stat(file)
            except OSError as err:
                return errno.errorcode[err.errno]
            return f"{st.st_size}:{st.st_uid}:{st.st_mode & 0o777:o}"
        def show(file, change, *args):
            before = describe(file), describe(file)
            change(*args)
            print(*set(before), describe(file))
        def write(path):
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(path, "w") as file:
                file.write("longer")
        def point(target):
            os.symlink(target, "/new")
            os.rename("/new", "/link")
        show("/link/in/file", point, "tree")
        show("/link/a/in/file", os.unlink, "/link")
        show("/tree/a/in/file", write, "/tree/a/in/file")
        show("/tree/b/in/new/deep", write, "/tree/b/in/new/deep")
        show("/tree/c/in/file", os.unlink, "/tree/c/in/file")
        show(os.open("/tree/d/in/file", os.O_RDONLY), os.chown, "/tree/d/in/file", 7, 7)
        show("/tree/e/in", lambda: (os.unlink("/tree/e/in/file"), os.rmdir("/tree/e/in")))
        show("/script", os.chmod, "/script", 0o700)
        show("/missing", write, "/missing")
        os.symlink("/tree/f", "/volume/link")
        show("/volume/link/in/file", os.system, "ln -sfn /tree/none /volume/link")
        os.chdir("/tree/f/in")
        show("file", os.chdir, "/tree/f")
        def close():
            os.seteuid(0)
            os.chmod("/tree/f", 0o700)
            os.seteuid(7)
        os.seteuid(7)
        show("/tree/f/in/file", close)
        show("/tree/f/in/file", os.seteuid, 0)
        show("/tree/f/in/file", os.seteuid, 7)
        os.seteuid(0)
        show("/tree/g/in/file", os.chroot, "/tree")
    """
    lines = host.python(program, "--volume=/volume").splitlines()
    assert lines.pop(6).endswith(":0:755 ENOENT")  # the size of a directory depends on the file system
    assert lines == [
        "2:0:644 ENOENT",
        "2:0:644 ENOENT",
        "2:0:644 6:0:644",
        "ENOENT 6:0:644",
        "2:0:644 ENOENT",
        "2:0:644 2:7:644",
        "24:0:755 24:0:700",
        "ENOENT 6:0:644",
        "2:0:644 ENOENT",
        "2:0:644 ENOENT",
        "2:0:644 EACCES",
        "EACCES 2:0:644",
        "2:0:644 EACCES",
        "2:0:644 ENOENT",
    ]


def test_containers_that_compete_for_a_file_all_open_it(host):
    program = """
        open(f"/volume/{sys.argv[1]}", "w")
        while len(os.listdir("/volume")) < 2:
            time.sleep(0.01)
        results = set()
        for _ in range(1000):
            results.add(attempt(lambda: open("/volume/lock", "a").close()))
            attempt(lambda: os.unlink("/volume/lock"))
        print(*results)
    """
    host.sh("chmod 777 /volume", "--volume=race:/volume")
    command = [*RUN, "-d", "--user=1000", "--volume=race:/volume", "box", "python3", "-c"]
    names = [host.ctl(*command, PRELUDE + textwrap.dedent(program), name).strip() for name in "ab"]
    host.ctl("container", "wait", *names)
    assert [host.ctl("container", "logs", name) for name in names] == ["ok\n"] * 2


def test_a_child_has_its_parents_user_if_the_parent_exits_during_the_fork(host):
    program = """
        for round in range(40):
            if not (child := os.fork()):
                signal.pause()
            os.kill(child, signal.SIGKILL), os.waitpid(child, 0)
            if not (child := os.fork()):
                os.setuid(1000)
                while True:
                    if not os.fork():
                        os.getuid() == 1000 or os.write(1, b"root\\n")
                        os._exit(0)
            time.sleep(0.005 + round / 10000), os.kill(child, signal.SIGKILL), os.waitpid(child, 0)
        while attempt(os.wait) == "ok":
            pass
        print("end")
    """
    assert host.python(program) == "end\n"


def test_an_orphan_of_a_debugged_process_keeps_its_user(host):
    program = """
        if not os.fork():
            ctypes.CDLL(None).ptrace(0, 0, 0, 0)
            os.setuid(1000)
            parent = os.getpid()
            if not os.fork():
                while os.getppid() == parent:
                    time.sleep(0.01)
                print(os.getuid())
            os._exit(0)
        while attempt(os.wait) == "ok":
            pass
    """
    assert host.python(program) == "1000\n"


def test_every_busy_process_gets_its_turn(host):
    program = """
        reader, writer = os.pipe()
        for _ in range(40):
            if not os.fork():
                for _ in range(20):
                    os.stat("/data/conf")
                os.write(writer, b".")
                while True:
                    os.stat("/data/conf")
        print(len(b"".join(os.read(reader, 1) for _ in range(40))))
    """
    assert host.python(program) == "40\n"


@pytest.mark.parametrize("argument", ["a", "abc", "abcdefg"])
def test_init_starts_a_script(host, argument):
    assert host.ctl(*RUN, "--rm", "--init", "box", "/script", argument) == f"ran {argument}\n"


def test_a_walk_of_one_file_system_stays_out_of_mounts(host):
    script = "touch /data/x /data/volume/x /data/tmpfs/x; find /data -xdev -name x; find /dev -xdev -path '*shm/*'"
    assert host.sh(f"touch /dev/shm/x; {script}", "--volume=/data/volume", "--tmpfs=/data/tmpfs") == "/data/x\n"


def test_the_files_of_a_tmpfs_are_gone_after_the_exit(host):
    host.ctl(*RUN, "--name=keys", "--tmpfs=/keys", "box", "sh", "-c", "echo key-$((6 * 7)) | tee /keys/a /dev/shm/a")
    command = ["find", host.home, "-name", "a", "-type", "f", "-exec", "grep", "-lx", "key-42", "{}", "+"]
    until(lambda: not subprocess.run(command, capture_output=True, check=False).stdout)
    assert host.ctl("container", "start", "--attach", "keys") == "key-42\n"


def test_a_tmpfs_runs_programs_only_if_it_is_mounted_with_exec(host):
    program = """
        import mmap, shutil, subprocess
        for directory in ("/plain", "/dev/shm", "/exec"):
            copy = shutil.copy("/script", directory)
            mapped = attempt(lambda: mmap.mmap(os.open(copy, 0), 1, mmap.MAP_PRIVATE, mmap.PROT_EXEC))
            print(attempt(lambda: subprocess.check_output(copy)), mapped, os.access(copy, os.X_OK))
    """
    assert host.python(program, "--tmpfs=/plain", "--tmpfs=/exec:exec") == "EACCES EPERM False\n" * 2 + "ok ok True\n"


@pytest.mark.parametrize("flag", ["--tmpfs=/dev/shm:size=1m", "--shm-size=1m"])
def test_a_full_tmpfs_refuses_writes_until_there_is_space(host, flag):
    program = """
        def fill():
            with open("/dev/shm/big", "wb", buffering=0) as file:
                for _ in range(20_000):
                    file.write(bytes(4096)), time.sleep(0.001)
        print(attempt(fill), (usage := os.statvfs("/dev/shm")).f_blocks * usage.f_frsize, usage.f_bavail)
        os.unlink("/dev/shm/big")
        while attempt(lambda: os.write(os.open("/dev/shm/small", os.O_CREAT | os.O_WRONLY), b"x")) != "ok":
            time.sleep(0.01)
    """
    assert host.python(program, flag) == f"ENOSPC {1 << 20} 0\n"


def test_masked_paths_are_empty(host):
    script = "cat /proc/keys /proc/timer_list /proc/1/root/proc/keys 2>&-; ls /sys/firmware 2>&-"
    assert host.sh(script) == ""
    assert host.sh("head -c1 /proc/keys /proc/timer_list 2>&-; ls /sys/firmware", "--privileged")


def test_a_container_sees_only_its_own_terminals(host):
    program = """
        print(os.listdir("/dev/pts"), attempt(lambda: open({foreign!r}, "r+b", buffering=0)))
        master, slave = os.openpty()
        os.write(os.open(name := os.ttyname(slave), os.O_WRONLY | os.O_NOCTTY), b"own")
        print(os.read(master, 3), sorted(os.listdir("/dev/pts")) == [name.removeprefix("/dev/pts/"), "ptmx"])
    """
    master, slave = pty.openpty()
    try:
        os.fchown(slave, USER, USER)
        assert host.python(program.format(foreign=os.ttyname(slave))) == "['ptmx'] ENOENT\nb'own' True\n"
    finally:
        os.close(master), os.close(slave)
    assert host.sh("test -c $(tty) && echo seen", "--tty") == "seen\n"
