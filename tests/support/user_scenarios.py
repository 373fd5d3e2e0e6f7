"""Runs in a container, as root, and prints what its users may do: ``python3 -c SOURCE SCENARIO DIRECTORY``.

The output does not depend on the run, so that a test can compare emulated users with the kernel's.
"""

import ctypes
import errno
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS = 22, 38


def show(label, action, *arguments):
    try:
        result = action(*arguments)
    except OSError as err:
        result = errno.errorcode[err.errno]
    print(label, result, flush=True)


def become(uid, gid, *groups):
    os.setgroups(groups)
    os.setgid(gid)
    os.setuid(uid)


def as_user(ids, action):
    if not (pid := os.fork()):
        become(*ids)
        action()
        sys.stdout.flush()
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0


def idle(*ids):
    """Start a process of a user, and return its pid when its program runs."""
    reader, writer = os.pipe()
    if not (pid := os.fork()):
        become(*ids)
        os.dup2(writer, 1)
        os.execv(sys.executable, ["python3", "-c", "import signal; print(flush=True); signal.pause()"])
    os.close(writer)
    os.read(reader, 1)
    return pid


def make(name, owner, mode, create=Path.touch):
    create(Path(name))
    os.chown(name, *owner)
    Path(name).chmod(mode)


def describe(name):
    st = os.lstat(name)
    return st.st_uid, st.st_gid, oct(st.st_mode)


def modes():
    make("roots", (0, 0), 0o644)
    make("private", (5, 6), 0o600)
    make("team", (0, 9), 0o060)
    make("closed", (5, 6), 0o700, Path.mkdir)
    make("closed/file", (7, 8), 0o666)
    make("sticky", (0, 9), 0o3777, Path.mkdir)
    make("sticky/file", (5, 6), 0o666)

    def use():
        for name in ("roots", "private", "team", "closed/file", "sticky/file"):
            show(f"read {name}", Path(name).read_text)
            show(f"write {name}", Path(name).write_text, "")
            show(f"access {name}", os.access, name, os.W_OK)
            show(f"times {name}", os.utime, name, (1, 1))
            show(f"chgrp {name}", os.chown, name, -1, os.getgid())
            show(f"unlink {name}", os.unlink, name)
        show("chmod", os.chmod, "roots", 0o666)
        show("mkdir", os.mkdir, "new")
        Path(own := f"sticky/{os.getuid()}").touch()
        show("created", describe, own)
        show("give away", os.chown, own, 0, 0)

    for ids in ((7, 8), (10, 11, 9), (5, 6)):
        as_user(ids, use)


def owners():
    make("file", (5, 6), 0o640)
    make("shared", (0, 0), 0o777, Path.mkdir)
    Path("copy").touch()
    os.chown("copy", *Path("file").stat()[4:6])

    def create():
        Path("shared/link").symlink_to("nothing")
        os.mkfifo("shared/pipe")
        socket.socket(socket.AF_UNIX).bind("shared/socket")
        os.utime("shared/pipe", (1, 2))
        if sys.argv[2] != "/w":  # overlayfs has unnamed files only since Linux 6.10
            fd = os.open("shared", os.O_TMPFILE | os.O_WRONLY, 0o600)
            os.link(f"/proc/self/fd/{fd}", "unnamed", dst_dir_fd=os.open("shared", os.O_RDONLY))

    as_user((7, 8), create)
    for name in ("copy", *sorted(Path("shared").iterdir())):
        show(name, describe, name)
    print(subprocess.check_output(["stat", "-c", "%u:%g", "file", "shared/link"]), os.listxattr("file"))


def privileged_programs():
    report = "import os; print(os.getresuid(), os.getresgid(), os.access('secret', os.R_OK, effective_ids=True))"
    report += "; print(*(line for line in open('/proc/self/status') if line.startswith(('CapPrm', 'CapEff'))))"
    sudo = "import os; os.setgroups([]); os.setgid(0); os.setuid(0); os.execvp('sh', ['sh', '-c', 'echo >>secret'])"
    make("secret", (0, 9), 0o640)
    programs = {"plain": (0, 0o755), "setuid": (0, 0o4755), "other": (7, 0o4755), "setgid": (0, 0o2755)}
    for name, (uid, mode) in {**programs, "capable": (0, 0o755)}.items():
        make(name, (uid, 9), mode, lambda path: shutil.copy(sys.executable, path))
    os.setxattr("capable", "security.capability", struct.pack("<5I", 0x02000001, 0b10, 0, 0, 0))  # DAC_OVERRIDE

    def use():
        for _ in range(2):
            for name in (*programs, "capable"):
                subprocess.run([sys.executable, "-c", report], executable=f"./{name}", check=True)
            result = subprocess.run([sys.executable, "-c", sudo], executable="./setuid", stderr=subprocess.DEVNULL)
            print("sudo", result.returncode, flush=True)
            LIBC.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)

    as_user((5, 6), use)


def processes():
    others = {"root": idle(0, 0), "same": idle(5, 6), "other": idle(7, 8, 9, 10)}

    def use():
        for name, pid in others.items():
            status = Path(f"/proc/{pid}/status").read_text().splitlines()
            print(name, describe(f"/proc/{pid}"), [line for line in status if line.startswith(("Uid", "Gid", "Gro"))])
            show("environment", lambda pid=pid: bool(Path(f"/proc/{pid}/environ").read_bytes()))
            show("directory", os.readlink, f"/proc/{pid}/cwd")
            show("kill", os.kill, pid, signal.SIGTERM)

    as_user((5, 6), use)
    print(os.waitpid(others["same"], 0)[1], [os.waitpid(others[name], os.WNOHANG) for name in ("root", "other")])


def peer_of(sock):
    return struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1:]


def serve():
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("new")
        server.listen()
        Path("new").chmod(0o770)
        Path("new").rename("socket")
        with server.accept()[0] as connection:
            connection.sendall(f"client {peer_of(connection)}".encode())


def connect():
    while not Path("socket").exists():
        time.sleep(0.01)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect("socket")
        return "server", peer_of(client), client.recv(100)


def peers():
    Path().chmod(0o777)
    if not os.fork():
        become(5, 6)
        serve()
        os._exit(0)
    as_user((7, 8), lambda: show("outsider", connect))
    as_user((7, 8, 6), lambda: show("member", connect))


def long_lives():
    def check():
        for _ in range(11_000):
            os.getegid()
        show("thread", lambda: (os.getresuid(), os.getgroups()))
        show("root again", os.setuid, 0)
        show("create", Path("file").touch)

    as_user((5, 6, 7), lambda: (thread := threading.Thread(target=check), thread.start(), thread.join()))


def own_seccomp_filter():
    """The filter kills a process for the calls with which a tracer could read a record through that process."""
    getxattr = {"x86_64": 191, "aarch64": 8}[os.uname().machine]
    code = [
        (0x20, 0, 0, 0),
        (0x35, 0, 2, getxattr),
        (0x25, 1, 0, getxattr + 2),
        (6, 0, 0, 2**31),
        (6, 0, 0, 0x7FFF0000),
    ]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in code))
    make("file", (5, 6), 0o644)
    LIBC.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    assert LIBC.prctl(PR_SET_SECCOMP, 2, struct.pack("HP", len(code), ctypes.addressof(program)), 0, 0) == 0
    subprocess.run(["stat", "-c", "%u:%g", "file"], check=True)


def ignored_signals():
    """Process 1 ignores SIGSTOP from its own namespace, and an ignored signal does not interrupt epoll_wait(2)."""
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    if not (pid := os.fork()):
        for number in (signal.SIGUSR1, signal.SIGWINCH, signal.SIGSTOP) * 10:
            os.kill(1, number)
            time.sleep(0.01)
        os._exit(0)
    print(LIBC.epoll_wait(LIBC.epoll_create1(0), ctypes.create_string_buffer(16), 1, 500), os.waitpid(pid, 0)[1])


def interrupted_opens():
    """A signal interrupts each call that waits for the reader of a named pipe."""
    os.mkfifo("pipe")
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.2, 0.2)
    for call, argument in ((LIBC.open, os.O_WRONLY), (LIBC.creat, 0o644)):
        print(call(b"pipe", argument), errno.errorcode[ctypes.get_errno()])
    signal.setitimer(signal.ITIMER_REAL, 0)


def changed_root():
    """A working directory outside the new root has no path, even if its name begins with the name of that root."""
    directories = []
    for name in ("jail", "jail/inner", "jail2", "other"):
        Path(name).mkdir()
        directories.append(os.open(name, os.O_RDONLY))
    os.chroot("jail")
    for fd in directories:
        os.fchdir(fd)
        show("directory", Path.cwd)


def killed_parents():
    reader, writer = os.pipe()
    for delay in range(20):
        if not (pid := os.fork()):
            while os.fork():
                pass
            os._exit(0)
        time.sleep(delay / 2000)
        os.kill(pid, signal.SIGKILL)
    os.close(writer)
    print("all children have exited", os.read(reader, 1))


def concurrent_chown():
    for uid in range(1, 5):
        if not os.fork():
            for number in range(100):
                make(f"{uid}-{number}", (uid, number), 0o644)
            os._exit(0)
    print([os.wait()[1] for _ in range(4)], [describe(name)[:2] for name in sorted(Path().iterdir())])


if __name__ == "__main__":
    os.chdir(sys.argv[2])
    if sys.argv[1] not in ("serve", "connect"):
        Path("scenario").mkdir()
        os.chdir("scenario")
    show("done", globals()[sys.argv[1]])
