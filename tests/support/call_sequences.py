"""A program for a container, which makes a seeded sequence of system calls in several processes and prints each result.

``python3 - SEED COUNT`` expects the files of ``IMAGE``, and a volume at /volume. It uses only the standard library.
"""
# ruff: noqa: PTH109, PTH116, PTH123, PTH208, SIM115 -- these are the system calls under test

import errno
import fcntl
import os
import pickle
import random
import socket
import stat
import sys

IMAGE = """FROM tools
RUN mkdir -p /image/d/d /image/e /volume && cd /image && echo first >a && echo second >d/a && echo third >d/b \\
    && ln -s d/a l && chmod -R a+rwX . /volume && chown 1000:1000 d/b e && chmod 1777 d
RUN cd /image && echo fourth >b && rm -r d/d && mkdir d/d && echo fifth >d/d/a
"""
USERS = 0, 0, 1000, 1001
SLOTS = 4
_OPENING = os.O_CREAT, os.O_CREAT, os.O_EXCL, os.O_TRUNC, os.O_APPEND, os.O_NOFOLLOW
files, sockets, pids = {}, {}, []


def describe(st):
    details = (st.st_size, st.st_nlink) if stat.S_ISREG(st.st_mode) else ()
    return stat.filemode(st.st_mode), st.st_uid, st.st_gid, *details


def open_file(slot, path, flags, mode):
    fd = os.open(path, flags | os.O_NONBLOCK, mode)
    if slot in files:
        os.close(files[slot])
    files[slot] = fd


def serve(slot, family, kind, address):
    if slot in sockets:
        sockets.pop(slot).close()
    sock = socket.socket(family, kind)
    sock.setblocking(False)
    sock.bind(address)
    if kind == socket.SOCK_STREAM:
        sock.listen(999)
    sockets[slot] = sock
    return sock.getsockname()


def reach(family, address):
    with socket.socket(family) as sock:
        sock.connect(address)
        return sock.getpeername() if family == socket.AF_INET else None


def on_file(action):
    return lambda slot, *args: action(files[slot], *args) if slot in files else "closed"


CALLS = {
    "open": open_file,
    "read": on_file(lambda fd: os.read(fd, 4)),
    "write": on_file(lambda fd: os.write(fd, b"text")),
    "fstat": on_file(lambda fd: describe(os.fstat(fd))),
    "fchmod": on_file(os.fchmod),
    "flock": on_file(fcntl.flock),
    "lockf": on_file(fcntl.lockf),
    "stat": lambda path: describe(os.stat(path)),
    "lstat": lambda path: describe(os.lstat(path)),
    "listdir": lambda path: sorted(os.listdir(path)),
    "chdir": lambda path: os.chdir(path) or os.getcwd(),
    "signal": lambda index: os.kill(pids[index % len(pids)], 0),
    "serve": serve,
    "reach": reach,
    **{
        name: getattr(os, name)
        for name in ["unlink", "mkdir", "rmdir", "rename", "link", "symlink", "readlink", "access"]
    },
    **{name: getattr(os, name) for name in ["access", "chmod", "chown", "truncate", "utime"]},
}


def generate(rng):
    """Return the name and the arguments of a call."""

    def path():
        top = rng.choice(("/image/", "/image/", "/image/", "/volume/", ""))
        return top + rng.choice(("", "", "", "d/", "d/", "e/", "d/d/", "d/../")) + rng.choice("aabbdelx")

    def address():
        if rng.random() < 0.4:
            return socket.AF_UNIX, rng.choice((path(), "\0name"))
        return socket.AF_INET, (rng.choice(("0.0.0.0", "127.0.0.1", "127.0.0.2")), rng.choice((7000, 7001)))

    slot, mode = rng.randrange(SLOTS), rng.choice((0o600, 0o644, 0o666, 0o755, 0o777, 0o777, 0o1777, 0o2775, 0o400))
    flags = rng.choice((os.O_RDONLY, os.O_RDONLY, os.O_RDWR)) | rng.choice((0, 0, 0, 0, *_OPENING))
    family, target = address()
    lock = rng.choice((fcntl.LOCK_SH, fcntl.LOCK_EX, fcntl.LOCK_UN)) | fcntl.LOCK_NB
    return rng.choice(
        [
            *[("open", slot, path(), flags, mode)] * 6,
            *((name, slot) for name in ("read", "read", "write", "fstat")),
            ("fchmod", slot, mode),
            ("flock", slot, lock),
            ("lockf", slot, fcntl.LOCK_UN if lock & fcntl.LOCK_UN else lock),
            *((name, path()) for name in ("stat", "lstat", "listdir", "chdir", "unlink", "rmdir", "readlink", "utime")),
            *((name, path(), path()) for name in ("rename", "link", "symlink")),
            *((name, path(), mode) for name in ("mkdir", "chmod")),
            ("access", path(), rng.randrange(8)),
            ("chown", path(), rng.choice((-1, *USERS)), rng.choice((-1, *USERS))),
            ("truncate", path(), rng.randrange(9)),
            ("signal", slot),
            ("serve", slot, family, rng.choice((socket.SOCK_STREAM, socket.SOCK_STREAM, socket.SOCK_DGRAM)), target),
            ("reach", family, target),
        ]
    )


def work(user, requests, answers):
    os.chdir("/image")
    os.setgid(user)
    os.setuid(user)
    while call := pickle.load(requests):
        try:
            result = CALLS[call[0]](*call[1:])
        except OSError as err:
            result = errno.errorcode[err.errno]
        pickle.dump(result, answers)
    os._exit(0)


def main(seed, count):
    rng, workers = random.Random(seed), []
    pids.append(os.getpid())
    for user in USERS:
        (requests, requesting), (answers, answering) = os.pipe(), os.pipe()
        if not (pid := os.fork()):
            work(user, open(requests, "rb"), open(answering, "wb", buffering=0))
        pids.append(pid)
        workers.append((open(requesting, "wb", buffering=0), open(answers, "rb")))
    for _ in range(count):
        index, call = rng.randrange(len(workers)), generate(rng)
        pickle.dump(call, workers[index][0])
        print(index, call, pickle.load(workers[index][1]))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
