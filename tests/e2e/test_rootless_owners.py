"""With a single ID, files get the owners that the kernel gives them for a user with subordinate IDs.

That applies to both isolations.
The programs are the host's, so this complements the generated builds, which use BusyBox.
"""

import io
import json
import os
import platform
import struct
import subprocess
import tarfile
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.rootless_host import USER, Computer
from support.waiting import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.needs("newuidmap", "gosu", "setpriv", "getfattr"),
]

PROGRAMS = "python3 sh cp mv ln tar sed chown chgrp chmod install mkdir mkfifo rm stat touch gosu setpriv getfattr"
BASE = """FROM tools
RUN mkdir -p /w/home/db /w/shared /w/open && cd /w && echo a >home/a && echo b >home/b && ln -s a home/link \\
    && echo c >home/db/c && mkfifo home/pipe && chown -hR 1000:1001 home && chown 0:50 shared \\
    && chmod 2777 shared && chmod 1777 open && echo tool >tool && chown 33:33 tool && chmod 4755 tool \\
    && echo >roots && ln roots shared/linked
WORKDIR /w
"""
CHANGES = {
    "forms of chown": """touch a b c d e; ln -s a link; mkfifo pipe; chown 1:2 a; chown 3 b; chgrp 4 b
        chown -h 5:6 link pipe; chown 7 link; chown --reference=home/a c; chown 0:0 home/b; chgrp 8 home/link tool
        chown -hR 9 home/db; python3 -c 'import os; os.fchown(os.open("d", 0), 10, 11)'
        python3 -c 'import os; os.chown("c", 12, -1, dir_fd=os.open("/w/home/db", 0))'
        chown 13:14 /proc/self/fd/3 3<e; touch f; chmod 6555 f; chown 17:18 f
        cd home/db; chown 15:16 ../../open""",
    "renames and links": """touch a; ln -s a link; mkfifo pipe; chown -h 1:2 a link pipe; echo >>a; ln a hard; mkdir new
        mv a link pipe new; mv new renamed; mv home/a home/link .; echo more >>a; ln home/b b; mv home/db db
        python3 -c 'import os; os.rename("tool", "open/tool"); os.link("/etc/passwd", "passwd")'""",
    "replaced files": """sed -i s/a/b/ home/a; rm home/b home/link; echo new >home/b; ln -s a home/link
        rm -r home/db; mkdir home/db; touch home/db/c; ln -s x l; chown -h 5 l; rm l; ln -s x l""",
    "copies": """cp -a home kept; cp -r --preserve=xattr home plain; mkdir tar; tar -c home tool | tar -C tar -x
        install -o 5 -g 6 home/a installed; install -d -o 7 made; cp --preserve=xattr installed home/b""",
    "setgid directories": """mkdir shared/a shared/a/b late; touch shared/a/b/c shared/moved late/early
        echo more >>shared/linked
        mv shared/moved .; chgrp 60 late shared/a; chmod g+s late; touch late/late shared/a/late
        chmod g-s shared; touch shared/plain""",
    "a user's edits": """chmod 666 roots shared/linked; mv roots home
        gosu 1000:1001 sh -ec 'mkdir -p shared/a/b open/a; echo >>shared/linked; sed -i s/^/x/ home/roots'""",
    "other users": """gosu 5:6 sh -ec 'mkdir open/a shared/a; echo >open/a/f; ln -s f open/a/l; cp -a tool open'
        setpriv --reuid 7 --regid 8 --clear-groups mkfifo open/pipe; touch open/roots
        python3 -c 'import os; os.setegid(9); os.seteuid(10); open("open/b", "w"); os.seteuid(0); os.mkdir("c")'""",
}
SIGNALS = (Path(__file__).parents[1] / "support/chown_with_signals.py").read_text()
SCENARIOS = ("python3", "-c", (Path(__file__).parents[1] / "support/user_scenarios.py").read_text())
DEBUGGER = """
import ctypes, os, time
ptrace = ctypes.CDLL(None).ptrace
if not (child := os.fork()):
    os._exit(-ptrace(0, 0, 0, 0))
print(os.wait()[1])
if not (child := os.fork()):
    time.sleep(999)
print(ptrace(16, child, 0, 0))
"""
PROGRAM_32 = """
static int call(int number, int a, int b, int c) {
    __asm__ volatile("int $0x80" : "+a"(number) : "b"(a), "c"(b), "d"(c) : "memory");
    return number;
}
void _start(void) {
    enum { EXIT = 1, WRITE = 4, MKDIR = 39, STAT64 = 195, GETUID32 = 199, CHOWN32 = 212, SETUID32 = 213 };
    static int st[24], out[6];
    call(CHOWN32, (int)"tool", 70000, 8), call(STAT64, (int)"tool", (int)st, 0);
    out[0] = st[6], out[1] = st[7];
    call(SETUID32, 5, 0, 0), call(MKDIR, (int)"open/new", 0755, 0), call(STAT64, (int)"open/new", (int)st, 0);
    out[2] = st[6], out[3] = call(GETUID32, 0, 0, 0);
    out[4] = call(MKDIR, (int)"new", 0755, 0), out[5] = call(SETUID32, 0, 0, 0);
    call(WRITE, 1, (int)out, sizeof out), call(EXIT, 0, 0, 0);
}
"""
RUN = ("container", "run", "--network=none")


class Host(Computer):
    """A host whose user has a cluster, and the image ``base``."""

    def build(self, steps: str, *flags: str) -> str:
        """Build the image ``result`` on ``base``, and return the output."""
        command = ("ctl", "image", "build", "--network=none", "--tag=result", *flags, "-")
        result = self.run(*command, input=f"FROM base\n{steps}")
        return result.stdout + result.stderr

    def archive(self, *words: str) -> tarfile.TarFile:
        return tarfile.open(fileobj=io.BytesIO(subprocess.check_output([*self.as_user, "ctl", *words])))

    def last_layer(self, image: str) -> dict:
        with self.archive("image", "save", image) as saved:
            layer = json.load(saved.extractfile("manifest.json"))[0]["Layers"][-1]
            return listing(tarfile.open(fileobj=saved.extractfile(layer)))


def listing(archive: tarfile.TarFile) -> dict:
    with archive:
        entries = [entry for entry in archive if entry.name.startswith("w/")]
    return {
        entry.name: (entry.uid, entry.gid, oct(entry.mode), entry.pax_headers.keys() - {"mtime"}) for entry in entries
    }


def step(*argv: str) -> str:
    return f"RUN {json.dumps(argv)}\n"


@contextmanager
def cluster(has_ids: bool, isolation: str = ""):
    with Host(has_ids=has_ids, isolation=isolation) as host:
        try:
            if isolation != "ptrace":
                host.ctl("up")
            host.ctl("image", "from-host", *PROGRAMS.split(), "--tag=tools")
            host.run("ctl", "image", "build", "--network=none", "--tag=base", "-", input=BASE)
            yield host
        finally:
            host.ctl("down", "--purge")


@pytest.fixture(scope="module")
def many():
    with cluster(has_ids=True) as host:
        yield host


@pytest.fixture(scope="module", params=["namespaces", "ptrace"])
def one(request):
    with cluster(has_ids=False, isolation=request.param) as host:
        yield host


def needs_namespaces(host: Host) -> None:
    if host.isolation == "ptrace":
        pytest.skip("does not apply: pods, debuggers and 32-bit programs need namespaces")


@pytest.mark.parametrize("name", CHANGES)
def test_a_layer_has_the_owners_that_its_step_set(many, one, name):
    many.build(step("sh", "-ec", CHANGES[name]))
    assert "warning" not in one.build(step("sh", "-ec", CHANGES[name]))
    expected = many.last_layer("result")
    assert any(uid or gid for uid, gid, *_ in expected.values())
    assert one.last_layer("result") == expected


@pytest.mark.parametrize("name", ["renames and links", "other users"])
def test_commit_export_and_cp_have_the_owners_that_a_container_set(many, one, name):
    results = []
    for host in (many, one):
        host.ctl(*RUN, "--name=changed", "base", "sh", "-ec", f"[ ! -e done ] || exit 0; touch done\n{CHANGES[name]}")
        host.ctl("container", "start", "--attach", "changed")  # this moves the layer to a new container
        host.ctl("container", "commit", "changed", "committed")
        exported = listing(host.archive("container", "export", "changed"))
        copied = listing(host.archive("container", "cp", "changed:/w", "-"))
        results.append((host.last_layer("committed"), exported, copied))
        host.ctl("container", "rm", "changed")
    for expected, actual in zip(*results, strict=True):
        assert actual == expected


def test_execs_and_copied_archives_keep_their_users_in_a_running_container(many, one):
    results = []
    for host in (many, one):
        host.ctl(*RUN, "-d", "--name=idle", "-u5:6", "base", "python3", "-c", "import signal; signal.pause()")
        for user in ("5:6", "0:0", "7:8"):
            host.ctl("container", "exec", "-u", user, "idle", "touch", f"open/by-{user}")
        packed = subprocess.check_output(["tar", "-c", "--owner=9", "--group=10", "-C", "/etc", "passwd"])
        subprocess.run([*host.as_user, "ctl", "container", "cp", "-", "idle:/w"], input=packed, check=True)
        results.append(listing(host.archive("container", "cp", "idle:/w", "-")))
        host.ctl("container", "rm", "-f", "idle")
    assert results[1] == results[0] and results[0]["w/open/by-7:8"][:2] == (7, 8)


def test_a_server_that_has_switched_users_owns_the_files_in_its_directories(one):
    server = "import socket; socket.socket().listen(); open('home/db/table', 'w')"
    one.ctl(*RUN, "--name=server", "base", "gosu", "1000:1001", "python3", "-c", server)
    assert listing(one.archive("container", "export", "server"))["w/home/db/table"][:2] == (1000, 1001)
    one.ctl("container", "rm", "server")


def test_later_steps_and_stages_see_the_recorded_owners(many, one):
    steps = "RUN chown 5:6 open\nFROM base\nCOPY --from=0 /w /w/copied\n"
    steps += "RUN --mount=from=base,source=/w,target=/mnt cp -a /mnt/home mounted; cp -a copied again\n"
    for host in (many, one, one):  # the last build is cached
        assert "warning" not in host.build(steps)
    assert one.last_layer("result") == many.last_layer("result")


def test_a_record_is_hidden_and_never_written_to_a_mount(one):
    (shared := one.home / "shared").mkdir()
    (shared / "file").write_text("text")
    for path in (shared, shared / "file"):
        os.chown(path, USER, USER)
    (shared / "file").chmod(0o4755)
    before = (shared / "file").stat()
    script = "chown 5 home/a; getfattr -m - home/a; cp -a home/a /mnt; chown -R 6 /mnt /dev/stdout"
    script += "; ln -s /mnt/file link; chown 7 link /proc/self/fd/3 3</mnt/file"
    assert one.ctl(*RUN, "--rm", f"--volume={shared}:/mnt", "base", "sh", "-ec", script) == ""
    assert (shared / "file").stat().st_ctime_ns == before.st_ctime_ns
    script = "echo >>/mnt/file; mkdir /mnt/new; mkfifo /mnt/pipe"
    one.ctl(*RUN, "--rm", "--user=5:6", f"--volume={shared}:/mnt", "base", "sh", "-ec", script)
    assert [os.listxattr(path) for path in (shared, *shared.iterdir())] == [[]] * 5
    assert (shared / "pipe").stat().st_atime < 2**32  # a later time would be a record


def test_chown_fails_in_a_read_only_mount(many, one):
    for host in (many, one):
        (shared := host.home / "protected").mkdir(exist_ok=True)
        os.chown(shared, USER, USER)
        mounts = f"--volume={shared}:/mnt:ro", "--volume=protected:/w/home:ro"
        result = host.run("ctl", *RUN, "--rm", *mounts, "base", "chown", "5", "/mnt", "home/a", check=False)
        assert result.stderr.count("Read-only file system") == 2


def test_a_script_passes_on_the_owner_that_it_has_read(many, one):
    program = "import os, shutil; shutil.copy('home/a', 'a'); st = os.stat('home/a'); os.chown('a', *st[4:6])"
    for host in (many, one):
        assert "warning" not in host.build(step("python3", "-c", program))
    assert one.last_layer("result") == many.last_layer("result")
    assert one.last_layer("result")["w/a"][:2] == (1000, 1001)


def test_the_mounts_of_a_step_have_owners(many, one):
    mounts = "--mount=type=cache,target=/cache,uid=3,gid=4 --mount=type=tmpfs,target=/memory"
    steps = f"RUN {mounts} cp -a home /cache && cp -a home /memory && cp -a /memory/home from-memory\n"
    steps += f"RUN {mounts} cp -a /cache . && cp -a from-memory again\n"
    for host in (many, one):
        host.build(steps)
    assert one.last_layer("result") == many.last_layer("result")
    assert one.last_layer("result")["w/cache/home/link"][:2] == (1000, 1001)


def test_frequent_signals_make_no_call_fail(one):
    expected = "failures: []\n"
    assert expected in one.build(step("python3", "-c", SIGNALS))
    assert expected in one.ctl(*RUN, "--rm", "base", "python3", "-c", SIGNALS)


@pytest.mark.parametrize("program", [DEBUGGER, "import ctypes; ctypes.string_at(0)"], ids=["debug", "crash"])
def test_tracing_does_not_show(many, one, program):
    if program == DEBUGGER:
        needs_namespaces(one)
    expected, actual = (
        host.run("ctl", *RUN, "--rm", "base", "python3", "-c", program, check=False) for host in (many, one)
    )
    assert (actual.returncode, actual.stdout) == (expected.returncode, expected.stdout)
    assert expected.stdout or expected.returncode == 139


PLACES = {"/w": [], "/volume": ["--volume=/volume"], "/memory": ["--tmpfs=/memory:exec,suid"]}


@pytest.mark.parametrize(
    ("scenario", "place"),
    [
        *((scenario, place) for scenario in ("modes", "owners", "privileged_programs") for place in PLACES),
        *((scenario, "/w") for scenario in ("processes", "peers", "long_lives", "own_seccomp_filter")),
        *((scenario, "/w") for scenario in ("ignored_signals", "killed_parents", "concurrent_chown")),
        *((scenario, "/w") for scenario in ("interrupted_opens", "changed_root")),
    ],
)
def test_users_are_as_with_subordinate_ids(many, one, scenario, place):
    run = (*RUN, "--rm", *PLACES[place], "base", *SCENARIOS, scenario, place)
    expected = many.ctl(*run).splitlines()
    assert len(expected) > 1 and expected[-1] == "done None"
    assert one.ctl(*run).splitlines() == expected


def test_a_tmpfs_and_a_process_get_the_requested_ids(many, one):
    flags = ("--user=5:6", "--group-add=9", "--tmpfs=/t:uid=7,gid=9,mode=770")
    script = "touch /t/file; stat -c %u:%g /t /t/file; python3 -c 'import os; print(os.getgroups())'"
    for host in (many, one):
        assert host.ctl(*RUN, "--rm", *flags, "base", "sh", "-ec", script) == "7:9\n5:6\n[6, 9]\n"


def test_two_containers_see_each_others_users_through_a_socket_in_a_volume(many, one):
    for host in (many, one):
        run = (*RUN, "--rm", "--volume=sockets:/w/open")
        host.ctl(*run, "-d", "--user=5:6", "base", *SCENARIOS, "serve", "open")
        output = host.ctl(*run, "--user=7:8", "--group-add=6", "base", *SCENARIOS, "connect", "open")
        assert output == "done ('server', (5, 6), b'client (7, 8)')\n"


def test_a_debug_container_sees_the_owners_of_its_targets_files(one):
    needs_namespaces(one)
    idle = ("--command", "--", "python3", "-c", "import signal; signal.pause()")
    one.ctl("run", "target", "--image=base", "--image-pull-policy=Never", "--restart=Never", *idle)
    one.ctl("wait", "pod/target", "--for=condition=Ready", "--timeout=120s")
    command = ("--", "stat", "-c%u:%g", "/proc/1/root/w/home/a")
    one.ctl("debug", "target", "--image=tools", "--image-pull-policy=Never", "--target=target", "-c", "look", *command)
    assert until(lambda: one.run("ctl", "logs", "target", "-c", "look", check=False).stdout) == "1000:1001\n"
    one.ctl("delete", "pod/target", "--grace-period=1", "--wait=false")


@pytest.mark.needs("cc")
@pytest.mark.skipif(platform.machine() != "x86_64", reason="does not apply: the program is for x86")
def test_a_32_bit_program_has_users_too(many, one):
    needs_namespaces(one)
    results = []
    for host in (many, one):
        compiler = ["cc", "-m32", "-static", "-nostdlib", "-fno-pic", "-fno-stack-protector", "-xc", "-"]
        subprocess.run([*compiler, "-o", program := host.home / "program"], input=PROGRAM_32, text=True, check=True)
        if subprocess.run(["sh", "-c", f"exec {program}"], cwd="/proc", capture_output=True).returncode:
            pytest.skip("does not apply: this kernel runs no 32-bit programs")
        run = [*host.as_user, "ctl", *RUN, "--rm", f"--volume={program}:/program", "base", "/program"]
        results.append(struct.unpack("6i", subprocess.check_output(run)))
    assert results == [(70000, 8, 5, 5, -13, -1)] * 2


def test_the_volumes_of_a_pod_have_their_owners_and_modes(many, one):
    needs_namespaces(one)
    volumes = {
        "disk": {"emptyDir": {}},
        "memory": {"emptyDir": {"medium": "Memory"}},
        "secret": {"secret": {"secretName": "key", "defaultMode": 0o400}},
    }
    script = "touch /disk/new /memory/new; stat -Lc '%n %u:%g %a' /disk /memory /disk/new /memory/new /secret/key"
    script += "; python3 -c 'import os; print(os.getgroups(), os.access(\"/secret/key\", os.R_OK))'"
    container = {"name": "c", "image": "base", "imagePullPolicy": "Never", "command": ["sh", "-ec", script]}
    container["volumeMounts"] = [{"name": name, "mountPath": f"/{name}"} for name in volumes]
    spec = {"containers": [container], "volumes": [{"name": name, **source} for name, source in volumes.items()]}
    contexts = {"plain": {"supplementalGroups": [9]}, "grouped": {"fsGroup": 2000}}
    results = []
    for host in (many, one):
        host.ctl("create", "secret", "generic", "key", "--from-literal=key=x")
        for name, context in contexts.items():
            overrides = json.dumps({"spec": {**spec, "securityContext": {"runAsUser": 5, "runAsGroup": 6, **context}}})
            host.ctl("run", name, "--image=base", "--restart=Never", f"--overrides={overrides}")
        host.ctl("wait", "pod", *contexts, "--for=jsonpath={.status.phase}=Succeeded", "--timeout=120s")
        results.append([host.ctl("logs", name) for name in contexts])
    assert results[1] == results[0]
    assert results[0][0].endswith("[6, 9] False\n") and "/disk/new 5:2000" in results[0][1]


def test_a_traced_container_pauses_and_gets_its_stop_signal(one):
    program = "import signal, sys; signal.signal(15, lambda *_: sys.exit(3)); print('up', flush=True); signal.pause()"
    one.ctl(*RUN, "-d", "--name=paused", "base", "python3", "-c", program)
    until(lambda: one.ctl("container", "logs", "paused"))
    for verb in ("pause", "unpause", "stop"):
        one.ctl("container", verb, "paused")
    assert one.ctl("container", "wait", "paused") == "3\n"
    one.ctl("container", "rm", "paused")
