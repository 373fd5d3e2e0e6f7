"""The model gives the kernel's results for random calls. Each comparison runs as real root in a forked child."""

import ctypes
import errno
import itertools
import json
import os
import random
import re
import shutil
import signal
import stat
import struct
import tempfile
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.forked import in_child

from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import (
    ALL_CAPABILITIES,
    UNCHANGED,
    Credentials,
    Program,
    mask_of,
)
from knarr.linux import constants as linux
from knarr.linux import procfs
from knarr.linux.privileges import PRIVILEGES

pytestmark = [pytest.mark.root, pytest.mark.skipif(PRIVILEGES.is_confined, reason="does not apply: needs all IDs")]

LIBC = ctypes.CDLL(None, use_errno=True)
SEEDS = range(int(os.environ.get("MODEL_SEEDS", "100")))
IDS = (0, 0, 5, 6)
NAMES = ("CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP")
PR_GET_SECUREBITS, PR_SET_SECUREBITS = 27, 28
AT_SECURE = 23
KERNEL = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
SETS = {
    "CapInh": "inheritable",
    "CapPrm": "permitted",
    "CapEff": "effective",
    "CapBnd": "bounding",
    "CapAmb": "ambient",
}


def call(name, *arguments):
    if getattr(LIBC, name)(*arguments) == -1:
        raise OSError(ctypes.get_errno(), name)


def prctl(*numbers):
    call("prctl", *map(ctypes.c_ulong, (*numbers, 0, 0, 0)))


def capset(*sets):
    halves = [mask >> shift & 0xFFFFFFFF for shift in (0, 32) for mask in sets]
    call("capset", struct.pack("Ii", 0x20080522, 0), struct.pack("6I", *halves))


def attempt(action):
    """Return the result of ``action`` and "", or None and the name of its error."""
    try:
        return action(), ""
    except OSError as err:
        return None, errno.errorcode[err.errno]


def credentials_of(pid, securebits):
    status = procfs.status(pid)
    ids = {name: tuple(map(int, status[key].split())) for name, key in (("uids", "Uid"), ("gids", "Gid"))}
    who = Credentials(0, 0, tuple(map(int, status["Groups"].split())))
    sets = {name: int(status[key], 16) & ALL_CAPABILITIES for key, name in SETS.items()}
    return who.changed(**ids, **sets, securebits=securebits, no_new_privs=status["NoNewPrivs"] == "1")


def own_credentials():
    return credentials_of("self", LIBC.prctl(PR_GET_SECUREBITS, 0, 0, 0, 0))


def some(rng, mask):
    """Return ``mask``, perhaps without some capabilities."""
    return mask & ~mask_of(*rng.sample(NAMES, rng.choice((0, 0, 1, 4))))


def random_change(rng, who):
    """Return a function that makes a random call, and one that applies that call to the model."""
    count = rng.randint(1, 3)
    ids = [rng.choice((*IDS, UNCHANGED)) for _ in range(count)]
    prefix = ("set", "setre", "setres")[count - 1]
    groups = tuple(rng.sample((0, 5, 6, 7), count - 1))
    permitted = some(rng, rng.choice((who.permitted,) * 5 + (mask_of(*NAMES),)))
    sets = some(rng, permitted), permitted, some(rng, rng.choice((0, mask_of(*NAMES))))
    number = linux.CAPABILITIES.index(rng.choice(NAMES))
    bits = rng.getrandbits(8) & rng.getrandbits(8)
    ambient = linux.PR_CAP_AMBIENT, linux.PR_CAP_AMBIENT_RAISE, number
    changes = [
        *[(partial(call, f"{prefix}uid", *ids), partial(who.set_uids, *ids))] * 3,
        *[(partial(call, f"{prefix}gid", *ids), partial(who.set_gids, *ids))] * 2,
        (partial(LIBC.setfsuid, ids[0]), partial(who.set_file_uid, ids[0])),
        (partial(LIBC.setfsgid, ids[0]), partial(who.set_file_gid, ids[0])),
        (partial(os.setgroups, groups), partial(who.set_groups, groups)),
        *[(partial(capset, *sets), partial(who.set_capabilities, *sets))] * 2,
        (partial(prctl, linux.PR_CAPBSET_DROP, number), partial(who.drop_from_bounding_set, number)),
        *[(partial(prctl, *ambient), partial(who.raise_ambient, number))] * 2,
        (partial(prctl, PR_SET_SECUREBITS, bits), partial(who.set_securebits, bits)),
        (partial(prctl, linux.PR_SET_KEEPCAPS, count - 1), partial(who.keep_capabilities, count - 1)),
    ]
    if rng.random() < 0.03:
        return partial(prctl, linux.PR_SET_NO_NEW_PRIVS, 1), partial(who.changed, no_new_privs=True)
    return rng.choice(changes)


def change_randomly(seed):
    """Make random calls, check that the model follows them, and return the resulting credentials."""
    rng = random.Random(seed)
    if seed % 2:  # random calls rarely lead to an ambient capability
        capset(held := own_credentials().permitted, held, mask_of("CHOWN"))
        prctl(linux.PR_CAP_AMBIENT, linux.PR_CAP_AMBIENT_RAISE, linux.CAPABILITIES.index("CHOWN"))
    who = own_credentials()
    for _ in range(rng.randint(1, 15)):
        in_kernel, in_model = random_change(rng, who)
        new, error = attempt(in_model)
        assert attempt(in_kernel)[1] == error, (seed, in_kernel, vars(who))
        assert vars(new or who) == vars(own_credentials()), (seed, in_kernel, vars(who))
        who = new or who
    return who


@pytest.fixture
def directory():
    """A directory that every user can reach, unlike ``tmp_path``."""
    with tempfile.TemporaryDirectory(prefix="knarr-model-", dir="/tmp") as path:
        Path(path).chmod(0o711)
        yield Path(path)


def test_calls_change_the_credentials_as_in_the_kernel():
    for seed in SEEDS:
        in_child(partial(change_randomly, seed))


def test_a_program_gets_the_credentials_that_the_kernel_gives_it(directory):
    if os.statvfs(directory).f_flag & (os.ST_NOSUID | os.ST_NOEXEC) or own_credentials().no_new_privs:
        pytest.skip("does not apply: set-user-ID programs have no effect here")
    path = directory / "program"
    shutil.copy(shutil.which("cat"), path)
    for seed in SEEDS:
        rng = random.Random(-seed)
        owner = rng.choice(IDS), rng.choice(IDS)
        mode = rng.choice((0o755, 0o755, 0o4755, 0o2755, 0o6755))
        sets = some(rng, mask_of(*rng.sample(NAMES, 2))), mask_of(*rng.sample(NAMES, 2))
        capabilities = struct.pack("<5I", 0x02000000 | rng.getrandbits(1), *sets, 0, 0) * (rng.random() < 0.4)
        os.chown(path, *owner)  # this removes the capabilities
        path.chmod(mode)
        if capabilities:
            os.setxattr(path, "security.capability", capabilities)
        compare_execution(seed, path, Program(mode, owner, capabilities))


def compare_execution(seed, path, program):
    """Let a child with random credentials run ``path``, a copy of cat, and inspect it while it waits for input."""
    (report, report_end), (input_end, lines) = os.pipe(), os.pipe()
    if not (pid := os.fork()):
        try:
            os.dup2(input_end, 0)
            os.dup2(report_end, 1)
            os.write(1, json.dumps(vars(change_randomly(seed))).encode() + b"\n")
            os.write(1, attempt(partial(os.execv, path, ["cat"]))[1].encode() + b"\n")
        finally:
            os._exit(0)
    os.close(report_end)
    os.write(lines, b"\n")  # cat repeats this empty line, in place of an error
    try:
        with os.fdopen(report) as reader:
            fields = json.loads(reader.readline())
            error = reader.readline().strip()
        who = Credentials(0, 0).changed(**{k: tuple(v) if isinstance(v, list) else v for k, v in fields.items()})
        result, expected_error = attempt(partial(who.execute, program))
        assert error == expected_error, (seed, fields, vars(program))
        if result:
            actual = credentials_of(pid, result[0].securebits)
            is_secure = dict(struct.iter_unpack("LL", Path(f"/proc/{pid}/auxv").read_bytes()))[AT_SECURE]
            # Linux 6.17 has redefined when execve(2) changes the IDs of a process that has several.
            if KERNEL >= (6, 17) or (len({*who.uids}) == len({*who.gids, *who.groups}) == 1):
                assert (vars(result[0]), result[1]) == (vars(actual), is_secure), (seed, fields, vars(program))
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        os.close(input_end)
        os.close(lines)


def inode(path):
    st = path.lstat()
    return SimpleNamespace(mode=st.st_mode, owner=(st.st_uid, st.st_gid), acl=b"")


def attributes(path_or_fd):
    st = os.stat(path_or_fd)  # noqa: PTH116 (a descriptor)
    return (st.st_uid, st.st_gid), stat.S_IMODE(st.st_mode)


def compare_operation(seed, parent, protections):
    rng = random.Random(seed)
    permitted = own_credentials().permitted
    capset(permitted, permitted, 0)
    file = parent / "file"
    parent.mkdir()
    is_directory = rng.random() < 0.25
    (file.mkdir if is_directory else file.touch)()
    for path, extra in ((file, 0), (parent, rng.choice((0, 0o111, 0o333, 0o333)))):
        os.chown(path, rng.choice(IDS), rng.choice(IDS))
        path.chmod(rng.getrandbits(12) | extra)
    above, node = inode(parent), inode(file)
    fd = os.open(file, os.O_RDONLY)

    os.setgroups(rng.sample((0, 5, 6), rng.randint(0, 1)))
    os.setgid(rng.choice(IDS))
    os.setuid(rng.choice(IDS))
    held = mask_of(*rng.sample((*NAMES[:4], "DAC_READ_SEARCH"), rng.choice((0, 0, 1, 2))))
    capset(held & permitted, permitted, 0)
    who = own_credentials()

    wanted, mode = rng.randint(1, 7), rng.getrandbits(12)
    ids = rng.choice((*IDS, UNCHANGED)), rng.choice((*IDS, UNCHANGED))
    times = rng.choice((None, (1, 2)))

    def access():
        call("faccessat", -100, bytes(file), wanted, 0x200)  # AT_EACCESS

    def link():
        permissions.check_linking(who, node, protections)
        permissions.check_access(who, above, permissions.WRITE | permissions.EXECUTE)

    operations = {
        "access": (access, lambda: permissions.check_access(who, node, wanted)),
        "chmod": (
            lambda: file.chmod(mode) or attributes(fd),
            lambda: (node.owner, permissions.new_mode(who, node, mode)),
        ),
        "chown": (
            lambda: call("chown", bytes(file), *ids) or attributes(fd),
            lambda: permissions.new_owner(who, node, *ids),
        ),
        "create": (
            lambda: os.close(os.open(parent / "new", os.O_CREAT, mode)) or attributes(parent / "new"),
            lambda: permissions.new_file(who, above, mode),
        ),
        "remove": (file.rmdir if is_directory else file.unlink, lambda: permissions.check_removal(who, above, node)),
        "times": (lambda: os.utime(file, times), lambda: permissions.check_new_times(who, node, times is None)),
        "xattr": (
            lambda: os.setxattr(file, "user.note", b""),
            lambda: permissions.check_xattr(who, node, b"user.note", permissions.WRITE),
        ),
    }
    if not is_directory:
        operations["link"] = lambda: os.link(file, parent / "new"), link
    name = rng.choice([*operations, "chown"])
    in_kernel, in_model = operations[name]
    expected = attempt(lambda: permissions.check_access(who, above, permissions.EXECUTE) or in_model())
    assert attempt(in_kernel) == expected, (seed, name, vars(who), above, node, wanted, oct(mode), ids)
    os.close(fd)


def test_files_allow_what_the_kernel_allows(directory):
    if attempt(partial(os.setxattr, directory, "user.note", b""))[1]:
        pytest.skip("does not apply: /tmp has no extended attributes")
    protections = permissions.Protections(int(Path("/proc/sys/fs/protected_hardlinks").read_text()))

    def compare():
        os.umask(0)
        prctl(PR_SET_SECUREBITS, 4)  # a change of the user keeps the capabilities
        for seed in range(20 * len(SEEDS)):
            compare_operation(seed, directory / str(seed), protections)

    in_child(compare)


def test_a_signal_is_allowed_as_in_the_kernel():
    def compare(real, effective):
        os.setresuid(real, effective, 5)
        error = attempt(partial(os.kill, target, 0))[1]
        assert permissions.may_signal(own_credentials(), receiver) == (not error), (real, effective)

    if not (target := os.fork()):
        try:
            os.setresuid(5, 6, 7)
            os.kill(os.getpid(), signal.SIGSTOP)
        finally:
            os._exit(0)
    try:
        os.waitpid(target, os.WUNTRACED)
        receiver = credentials_of(target, 0)
        for ids in itertools.product((0, 5, 6, 7), repeat=2):
            in_child(partial(compare, *ids))
    finally:
        os.kill(target, signal.SIGKILL)
        os.waitpid(target, 0)
