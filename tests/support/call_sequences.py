"""A program for a container, which makes a seeded sequence of system calls in several processes and prints each result.

``python3 - SEED COUNT`` expects the files of ``IMAGE``, and a volume at /volume. It uses only the standard library.
``python3 -c PROGRAM VOLUME`` instead makes the calls that it reads from stdin, and also works on the host.
"""
# ruff: noqa: PTH103, PTH104, PTH109, PTH116, PTH123, PTH208, SIM115 -- these are the system calls under test

import ast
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
_DIRECTORIES = "d", "e", "d/d"
_USABLE_MODES = 0o700, 0o755, 0o777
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


def replace(path, size):
    with open(f"{path}.new", "wb") as file:
        file.write(bytes(size))
    os.rename(f"{path}.new", path)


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
    "replace": replace,
    "cat": lambda path: open(path, "rb").read(),
    "makedirs": lambda path: os.makedirs(path, exist_ok=True),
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


def generate_with_writer(rng, count, has_owners):
    """Yield ``count`` rounds of calls, each with the index of its worker, or None if the outside writer makes it.

    In each round, a worker repeats a lookup in /volume before and after the writer changes something on its path. The
    writer's paths are relative to the volume. Without ``has_owners``, only root works, and keeps access to every file.
    """

    def name():
        return rng.choice((*_DIRECTORIES, *(f"{directory}/a" for directory in _DIRECTORIES), "a", "x"))

    for _ in range(count):
        directory = rng.choice(_DIRECTORIES)
        file = f"{directory}/a"
        if rng.random() < 0.6:  # most lookups must succeed at first
            yield from ((None, call) for call in (("unlink", directory), ("makedirs", directory), ("replace", file, 1)))
        index = rng.randrange(len(USERS)) if has_owners else 0
        top = rng.choice(("/volume/", "/volume/", ""))
        if not top:
            yield index, ("chdir", "/volume/" + rng.choice(("", "", "d")))
        lookups = [(call, top + file) for call in ("stat", "lstat", "cat")]
        lookup = rng.choice([*lookups, ("listdir", top + directory), ("access", top + file, os.R_OK)])
        changed = rng.choice((file, directory, directory, directory[0]))
        changes = [
            [("replace", file, rng.randrange(2, 9))],
            [("unlink", file), ("rmdir", directory)],
            [("rename", changed, name())],
            [("rename", changed, f"old{rng.random()}"), ("rename", name(), changed)],
            [("rename", changed, f"old{rng.random()}"), ("symlink", rng.choice((name(), "/image/d")), changed)],
            [("link", file, name())],
            [("chmod", changed, rng.choice(_USABLE_MODES))],
        ]
        if has_owners:
            changes += [[("chmod", changed, 0o700)], [("chown", changed, rng.choice(USERS), -1)]] * 2
        yield from [(index, lookup)] * 2
        yield from ((None, call) for call in rng.choice(changes))
        yield index, lookup


def attempt(call):
    try:
        return CALLS[call[0]](*call[1:])
    except OSError as err:
        return errno.errorcode[err.errno]


def work(user, requests, answers):
    os.chdir("/image")
    os.setgid(user)
    os.setuid(user)
    while call := pickle.load(requests):
        pickle.dump(attempt(call), answers)
    os._exit(0)


def start_workers():
    """Start a process for each of USERS, and return a function that has one of them make a call."""
    workers = []
    pids.append(os.getpid())
    for user in USERS:
        (requests, requesting), (answers, answering) = os.pipe(), os.pipe()
        if not (pid := os.fork()):
            work(user, open(requests, "rb"), open(answering, "wb", buffering=0))
        pids.append(pid)
        workers.append((open(requesting, "wb", buffering=0), open(answers, "rb")))

    def ask(index, call):
        pickle.dump(call, workers[index][0])
        return pickle.load(workers[index][1])

    return ask


def main(seed, count):
    rng, ask = random.Random(seed), start_workers()
    for _ in range(count):
        index, call = rng.randrange(len(USERS)), generate(rng)
        print(index, call, ask(index, call))


def obey(volume):
    """Make the calls of :func:`generate_with_writer`, which arrive on stdin."""
    os.chdir(volume)
    os.umask(0o022)
    ask = None
    for index, call in map(ast.literal_eval, sys.stdin):
        if index is not None and ask is None:
            ask = start_workers()
        print(index, call, attempt(call) if index is None else ask(index, call), flush=True)


if __name__ == "__main__":
    obey(sys.argv[1]) if len(sys.argv) == 2 else main(*map(int, sys.argv[1:]))
