"""Programs get the kernel's results with a single ID and with ptrace. Subordinate IDs show what the kernel does."""

import os
import pty
import subprocess
import textwrap
from contextlib import contextmanager
from pathlib import Path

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
    def _setup(self) -> str:
        return f"{super()._setup()}\nmount -t tmpfs -o size=256m shm /dev/shm"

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
    command = [
        "find",
        host.home,
        f"/proc/{host.pid}/root/dev/shm/",
        "-name",
        "a",
        "-type",
        "f",
        "-exec",
        "grep",
        "-lx",
        "key-42",
        "{}",
        "+",
    ]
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


def test_shared_memory_cannot_be_reserved_or_mapped_beyond_its_size(host):
    program = """
        import mmap
        fd = os.open("/dev/shm/file", os.O_CREAT | os.O_RDWR)
        print(*(attempt(lambda: os.posix_fallocate(fd, 0, size << 20)) for size in (9, 8, 8)))
        if not os.fork():
            os.ftruncate(fd, 64 << 20)
            mapping = mmap.mmap(fd, 0)
            for offset in range(0, len(mapping), 4096):
                mapping[offset] = 1
                time.sleep(0.001 if offset > 8 << 20 else 0)
            os._exit(0)
        print(os.WTERMSIG(os.wait()[1]) == signal.SIGBUS)
    """
    assert host.python(program, "--shm-size=8m") == "ENOSPC ok ok\nTrue\n"


@pytest.mark.parametrize(("size", "is_in_memory"), [("64m", True), ("100m", True), ("1g", False)])
def test_dev_shm_is_in_the_hosts_shared_memory_if_it_fits(host, size, is_in_memory):
    shared = Path(f"/proc/{host.pid}/root/dev/shm")
    host.ctl(*RUN, "--detach", "--name=loader", f"--shm-size={size}", "box", "sleep", "600")
    try:
        host.ctl("container", "exec", "loader", "touch", "/dev/shm/batch")
        assert len([*shared.glob("knarr-shm-*/shm/batch")]) == (is_in_memory and host.isolation == "ptrace")
        assert host.sh("ls /dev/shm", "--ipc=host") == ""
    finally:
        host.ctl("container", "rm", "--force", "loader")
    until(lambda: not [*shared.glob("*/shm/batch")])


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


def test_a_watcher_sees_what_happens_to_the_files_of_the_image(host):
    program = """
        import shutil, struct
        libc = ctypes.CDLL(None)
        kinds = {0x2: "modified", 0x40: "moved from", 0x80: "moved to", 0x100: "created", 0x200: "deleted"}
        fd = libc.inotify_init1(os.O_NONBLOCK)
        for directory in (b"/data", b"/tree", b"/tree/b/in", b"/tree/c/in"):
            libc.inotify_add_watch(fd, directory, sum(kinds))
        def show(action):
            action()
            data, events = os.read(fd, 4096), []
            while data:
                _, mask, _, size = struct.unpack_from("iIII", data)
                events.append(f"{kinds[mask & 0xFFF]} {data[16 : 16 + size].rstrip(bytes(1)).decode()}")
                data = data[16 + size :]
            print(*events, sep=", ")
        show(lambda: os.write(os.open("/data/conf", os.O_WRONLY), b"x"))
        show(lambda: os.unlink("/data/conf"))
        show(lambda: os.mkdir("/data/conf"))
        show(lambda: os.unlink("/tree/b/in/file"))
        show(lambda: os.rename("/tree/c/in/file", "/tree/c/in/new"))
        show(lambda: shutil.rmtree("/tree/d"))
        show(lambda: os.mkdir("/tree/d"))
        print(*map(os.listdir, ("/tree/b/in", "/tree/c/in", "/tree/d")))
    """
    assert host.python(program).splitlines() == [
        *("modified conf", "deleted conf", "created conf", "deleted file", "moved from file, moved to new"),
        *("deleted d", "created d", "[] ['new'] []"),
    ]


@pytest.mark.parametrize("top", ["/data", "/volume"])
def test_a_directory_may_be_deeper_than_the_longest_path(host, top):
    program = f"""
        import shutil
        os.chdir({top!r})
        path = {top!r}
        for _ in range(50):
            os.mkdir(name := "d" * 100)
            os.chdir(name)
            path += "/" + name
            with open("file", "w") as file:
                os.fchown(file.fileno(), 7, 8)
            assert os.stat("file").st_uid == 7 and "file" in os.listdir()
            longest = path + "/" + "f" * (4094 - len(path))
            if 3990 < len(path) < 4092:
                os.rename("file", longest)
                print(len(longest), os.stat(longest).st_gid, attempt(lambda: os.stat(longest + "f")))
        assert os.getcwd() == path
        os.chdir({top!r})
        shutil.rmtree(name)
        print(os.path.exists(name))
    """
    assert host.python(program, "--volume=/volume") == "4095 8 ENAMETOOLONG\nFalse\n"


def test_a_running_program_cannot_be_overwritten(host):
    script = "cp /bin/busybox /sleep; /sleep 60 & until [ $(readlink /proc/$!/exe) = /sleep ]; do :; done"
    assert "Text file busy\nok\n" in host.sh(f"{script}; (: >>/sleep); kill $!; wait; : >>/sleep && echo ok")


def test_system_v_objects_have_owners(host):
    program = """
        import struct
        libc = ctypes.CDLL(None, use_errno=True)
        def result(value):
            return errno.errorcode[ctypes.get_errno()] if value < 0 else "ok"
        status, message = ctypes.create_string_buffer(120), struct.pack("qc", 1, b"x")
        os.seteuid(5)
        queue = libc.msgget(42, 0o1640)
        libc.msgctl(queue, 2, status)
        print(*struct.unpack_from("6I", status))
        def try_as(uid):
            os.seteuid(0), os.seteuid(uid)
            calls = lambda: libc.msgget(42, 0o200), lambda: libc.msgsnd(queue, message, 1, 0)
            print(*(result(call()) for call in (*calls, lambda: libc.msgctl(queue, 1, status))))
        try_as(6)
        struct.pack_into("I", status, 4, 6)
        try_as(5)
        try_as(6)
        libc.msgctl(queue, 2, status)
        assert struct.unpack_from("I", status, 96) == (os.getpid(),)  # the last sender
        os.seteuid(0), os.seteuid(7)
        print(result(libc.msgctl(queue, 0, None)))
    """
    assert host.python(program).splitlines() == ["42 5 0 5 0 416", "EACCES EACCES EPERM", *["ok ok ok"] * 2, "EPERM"]


def test_a_container_has_its_own_posix_message_queues(host):
    program = """
        libc = ctypes.CDLL(None)
        queue = libc.mq_open(b"/jobs", os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o600, None)
        libc.mq_send(queue, b"job", 3, 0)
        buffer = ctypes.create_string_buffer(1 << 16)
        print(libc.mq_receive(libc.mq_open(b"/jobs", os.O_RDONLY), buffer, len(buffer), None), buffer.value)
    """
    assert [host.python(program) for _ in range(2)] == ["3 b'job'\n"] * 2


def test_only_its_own_user_changes_a_process(host):
    program = """
        parent = os.getpid()
        calls = lambda: os.setpriority(os.PRIO_PROCESS, parent, 5), lambda: os.sched_setaffinity(parent, {0})
        for uid in (5, 0):
            if not os.fork():
                os.seteuid(uid)
                print(*map(attempt, calls))
                os._exit(0)
            os.wait()
    """
    assert host.python(program) == "EPERM EPERM\nok ok\n"


def test_several_messages_pass_in_one_call(host):
    program = """
        import socket, struct
        libc = ctypes.CDLL(None)
        sender, receiver = socket.socketpair(type=socket.SOCK_DGRAM)
        def batch(*texts):
            buffers = [ctypes.create_string_buffer(text, len(text)) for text in texts]
            vectors = [(ctypes.c_size_t * 2)(ctypes.addressof(buffer), len(buffer)) for buffer in buffers]
            headers = b"".join(struct.pack("16xQQ32x", ctypes.addressof(vector), 1) for vector in vectors)
            return ctypes.create_string_buffer(headers), buffers, vectors
        sent, received = batch(b"one", b"two"), batch(b"---", b"---", b"---")
        print(libc.sendmmsg(sender.fileno(), sent[0], 2, 0), end=" ")
        print(libc.recvmmsg(receiver.fileno(), received[0], 3, 0x10000, None))  # MSG_WAITFORONE
        print(*(buffer.raw.decode() for buffer in received[1]))
    """
    assert host.python(program) == "2 2\none two ---\n"


def test_nothing_follows_a_senders_abstract_name(host):
    program = """
        import socket
        server, client = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in range(2))
        server.bind("\\0server"), client.bind("\\0client"), client.sendto(b"x", "\\0server")
        name, size = ctypes.create_string_buffer(110), ctypes.c_int(110)
        ctypes.CDLL(None).recvfrom(server.fileno(), ctypes.create_string_buffer(1), 1, 0, name, ctypes.byref(size))
        print(name.raw[3:].rstrip(bytes(1)), size.value)
    """
    assert host.python(program) == "b'client' 9\n"


def test_stat_stays_inside_the_threads_root(host):
    program = """
        os.symlink("/etc", "/data/absolute"), os.symlink("../../data", "/tree/up")
        print(os.stat("/data/absolute/passwd") == os.stat("/etc/passwd"))
        os.chroot("/tree")
        print(*(attempt(lambda: os.stat(path)) for path in ("/../data/conf", "/up/conf", "/../a")))
    """
    assert host.python(program) == "True\nENOENT ENOENT ok\n"


def has_single_id(host):
    return host.isolation == "namespaces" and not host._has_ids


@contextmanager
def observer(host, *flags):
    """Start a container, and yield a function that evaluates an expression there and returns its value or its error."""
    program = """
        def describe(path):
            st = os.stat(path)
            return f"{st.st_size}:{st.st_uid}:{st.st_mode & 0o777:o}"
        for line in sys.stdin:
            outcome = attempt(lambda: print(eval(line)))
            outcome == "ok" or print(outcome)
    """
    argv = [
        *host.as_user,
        "ctl",
        *RUN,
        "--rm",
        "-i",
        *flags,
        "box",
        "python3",
        "-uc",
        PRELUDE + textwrap.dedent(program),
    ]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def ask(expression):
            print(expression, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        yield ask


def test_a_change_on_the_host_shows_at_once(host):
    top = host.home / "shared"
    host.run("sh", "-ec", f"mkdir -p {top}/a/b; echo >{top}/a/b/file")
    with observer(host, f"--volume={top}:/mnt", "--workdir=/mnt/a") as ask:

        def after(script):
            """Return what an absolute and a relative path lead to. The lookups before the change fill the caches."""
            lookups = [f"os.stat({path!r}).st_size" for path in ("/mnt/a/b/file", "b/file")]
            for lookup in lookups * 2:
                ask(lookup)
            host.run("sh", "-ec", f"cd {top}; {script}")
            return " ".join(map(ask, lookups))

        assert after("echo more >a/b/file") == "5 5"
        assert after("mv a/b a/c") == "ENOENT ENOENT"
        assert after("mkdir a/b; touch a/b/file") == "0 0"
        assert after("rm -r a/b; ln -s /tree/a/in a/b") == "2 2"  # the link leads into the image
        assert after("rm a/b; mv a/c a/b") == "5 5"
        assert after(f"mv a/b a/c; ln -s {top}/a/c a/b") == "ENOENT ENOENT"  # the container lacks that path
        assert after("rm a/b; mv a/c a/b") == "5 5"
        assert after("mv a old; mkdir -p a/b; touch a/b/file") == "0 5"
        assert after("rm -r old") == "0 ENOENT"


def test_a_change_by_another_container_shows_at_once(host):
    with observer(host, "--volume=both:/v") as write, observer(host, "--volume=both:/v", "--user=7") as read:
        write("os.system('mkdir -p /v/a/b; cd /v/a/b; echo >file; echo >other; chown 5 file other')")
        # The owner of a file that has just changed is never remembered.
        until(lambda: read("time.time() - os.stat('/v/a/b/other').st_ctime > 3") == "True", "an old change time")

        def after(script, name="file"):
            lookup = f"describe('/v/a/b/{name}')"
            assert read(lookup) == read(lookup)
            assert write(f"os.system({script!r})") == "0"
            return read(lookup)

        assert after("chown 6 /v/a/b/file") == "1:6:644"
        assert after("cd /v/a/b; rm other; touch other", "other") == "0:0:644"  # ext4 reuses the inode number
        assert after("chmod 700 /v/a") == "EACCES"
        assert after("chown 7 /v/a") == "1:6:644"
        assert after("chown 8 /v/a") == "EACCES"


def test_a_signal_interrupts_only_a_call_that_waits(host):
    program = """
        libc = ctypes.CDLL(None, use_errno=True)
        os.mkfifo("/data/pipe")
        signal.signal(signal.SIGALRM, lambda *_: None)
        signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
        failures = 0
        for _ in range(500):
            for path, flags in ((b"/script", 0), (b"/proc/meminfo", 0), (b"/data/new", os.O_CREAT | os.O_EXCL)):
                failures += (libc.close(libc.open(path, flags, 0o600)), libc.access(path, 0)) != (0, 0)
            failures += libc.unlink(b"/data/new") != 0
        print(failures, libc.open(b"/data/pipe", 0), errno.errorcode[ctypes.get_errno()])
        signal.setitimer(signal.ITIMER_REAL, 0)
    """
    assert host.python(program) == "0 -1 EINTR\n"


def test_an_open_that_waits_for_a_lease_holds_up_no_other_call(host):
    program = """
        import fcntl
        os.close(os.open("/volume/file", os.O_CREAT))
        fd = os.open("/volume/file", os.O_RDONLY)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        print(attempt(lambda: os.open("/volume/file", os.O_WRONLY | os.O_NONBLOCK)))
        signal.sigwait([signal.SIGIO])
        writer = threading.Thread(target=lambda: print(attempt(lambda: os.open("/volume/file", os.O_WRONLY))))
        writer.start()
        writer.join(0.2)
        print(writer.is_alive(), os.path.exists("/script"))
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    """
    assert host.python(program, "--volume=/volume") == "EAGAIN\nTrue True\nok\n"


def test_an_opened_file_is_the_callers_alone(host):
    program = """
        import fcntl
        libc = ctypes.CDLL(None)
        for flags in (os.O_WRONLY | os.O_APPEND, os.O_NONBLOCK | os.O_CLOEXEC):
            fd = libc.open(b"/data/conf", flags)
            kept = fcntl.fcntl(fd, fcntl.F_GETFL) & (0o3 | os.O_APPEND | os.O_NONBLOCK)
            print(kept | (0 if os.get_inheritable(fd) else os.O_CLOEXEC) == flags)
        events = libc.inotify_init1(os.O_NONBLOCK)
        libc.inotify_add_watch(events, b"/data/conf", 0x18)  # reports each close
        print(*{attempt(lambda: (os.close(os.open("/data/conf", n % 2)), os.read(events, 99))) for n in range(200)})
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
        print(attempt(lambda: os.open("/data/conf", os.O_WRONLY | os.O_TRUNC)), os.stat("/data/conf").st_size)
        print(attempt(lambda: os.open("/script", 0)), attempt(lambda: os.open("/new", os.O_CREAT)))
        print(os.path.exists("/new"))
    """
    assert host.python(program) == "True\nTrue\nok\nEMFILE 9\nEMFILE EMFILE\nFalse\n"


def test_a_listing_goes_on_while_its_directory_changes_for_the_first_time(host):
    program = """
        libc, buffer = ctypes.CDLL(None), ctypes.create_string_buffer(32)
        def read(fd, count=99):
            names = []
            while len(names) < count and libc.getdents64(fd, buffer, 32) > 0:
                names.append(buffer.raw[19:].partition(b"\\0")[0].decode())
            return names
        fd = os.open("/tree", os.O_RDONLY)
        first = read(fd, 4)
        os.mkdir("/tree/x")
        print(*sorted(name for name in first + read(fd) if name != "x"))
        os.lseek(fd, 0, os.SEEK_SET)
        print(*sorted(read(fd, 4) + read(os.dup(fd))))
    """
    assert host.python(program) == ". .. a b c d e f g\n. .. a b c d e f g x\n"


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="has the numbers of x86-64")
def test_a_program_can_have_its_own_seccomp_listener(host):
    program = """
        import fcntl, struct
        libc = ctypes.CDLL(None, use_errno=True)
        results, is_done = set(), False
        def look():
            while not is_done:
                results.add(attempt(lambda: (os.stat("/script"), os.listdir("/"), os.listdir("/tree/a"))))
        (looker := threading.Thread(target=look)).start()
        rows = (0x20, 0, 0, 0), (0x15, 0, 1, 140), (6, 0, 0, 0x7FC00000), (6, 0, 0, 0x7FFF0000)  # for getpriority(2)
        code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *row) for row in rows))
        libc.prctl(38, 1, 0, 0, 0)
        if (listener := libc.syscall(317, 1, 8, struct.pack("=QQ", 4, ctypes.addressof(code)))) >= 0:
            (caller := threading.Thread(target=lambda: print(libc.syscall(140, 0, 0)))).start()
            fcntl.ioctl(listener, 0xC0502100, call := bytearray(80))
            fcntl.ioctl(listener, 0xC0182101, bytes(call[:8]) + struct.pack("=qQ", 42, 0))
            caller.join()
        else:
            print(errno.errorcode[ctypes.get_errno()])
        os.system("echo new >/data/new; cat /data/new /tree/a/in/file")
        is_done = True
        looker.join()
        print(*results)
    """
    is_taken = has_single_id(host)  # the emulator cannot do without its own listener
    assert host.python(program).split() == ["EBUSY" if is_taken else "42", "new", "a", "ok"]
