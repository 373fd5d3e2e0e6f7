"""As root without namespaces, the files in volumes and bind mounts have the owners and the modes that Linux gives."""

import io
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from support import releases
from support.rootless_host import RootComputer

pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.needs("busybox")]

DOCKERS_DEFAULT = "-all,+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,+setpcap,+setfcap,+sys_chroot,+mknod"
RUN = ("container", "run", "--pull=never", "--network=none")
IMAGE = """FROM box
RUN mkdir -p /seed/closed && cd /seed && touch secret program closed/inner && ln -s secret link \
 && chown -hR 999:998 . && chmod 0 secret && chmod 6755 program && chmod 500 closed && chmod 2750 .
"""
SEED = ". 999:998 2750,./closed 999:998 500,./closed/inner 999:998 644,./link 999:998 777,./program 999:998 6755"
SEED += ",./secret 999:998 0"
LIST = "find . | sort | xargs stat -c '%n %u:%g %a' | tr '\\n' ,"
CHANGES = """
import errno, os, socket, struct, sys
def run(uid, *statements):
    for statement in statements:
        if not os.fork():
            os.setgroups([2000] if uid == 999 else []); os.setgid(uid); os.setuid(uid)
            try:
                exec(statement); result = "done"
            except OSError as err:
                result = errno.errorcode[err.errno]
            print(uid, statement, result, flush=True); os._exit(0)
        os.wait()
def new(name, mode, flags=os.O_CREAT):
    return os.open(name, flags | os.O_WRONLY, mode)
def acl(*entries):
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
os.chdir(sys.argv[1]); os.umask(0o022)
run(999, "new('early', 0o600)")
run(0, "os.chmod('.', 0o1777)", "os.mkdir('team'); os.chown('team', 5, 2000); os.chmod('team', 0o2770)")
run(0, "new('tool', 0o755); os.chown('tool', 5, 6); os.chmod('tool', 0o6777); os.write(new('tool', 0), b'x')")
run(0, "new('listed', 0o600); os.setxattr('listed', 'system.posix_acl_access', "
    "acl((1, 6, -1), (2, 6, 1000), (4, 0, -1), (8, 4, 2000), (16, 4, -1), (32, 0, -1)))")
run(999, "new('private', 0o600)", "new('closed', 0)", "new('program', 0o6755)", "os.mkdir('own', 0o700)")
run(999, "os.symlink('private', 'link')", "os.mkfifo('pipe', 0o600)", "socket.socket(socket.AF_UNIX).bind('socket')")
run(999, "os.mkdir('team/sub'); new('team/sub/file', 0o660)", "os.chown('private', 0, 0)", "os.chown('own', -1, 2000)")
run(999, "fd = new('.', 0o600, os.O_TMPFILE); os.fchown(fd, -1, 2000); assert os.fstat(fd)[4:6] == (999, 2000)")
run(999, "open('listed')", "new('written', 0o600); os.chmod('written', 0o4777); os.write(new('written', 0), b'x')")
run(1000, "open('private')", "os.listdir('own')", "os.unlink('private')", "os.chmod('private', 0o666)")
run(1000, "new('team/file', 0o600)", "open('listed')", "new('listed', 0)")
run(1001, "open('listed')")
run(0, "os.lchown('link', 7, 8)", "new('given', 0o4755); os.chown('given', 9, -1)")
run(0, "fd = new('gone', 0o600); os.unlink('gone'); os.fchown(fd, 3, 4); assert os.fstat(fd)[4:6] == (3, 4)")
run(999, "[(os.mkdir('d' * 200), os.chdir('d' * 200)) for _ in range(25)]; new('f', 0o600); os.chown('f', -1, 2000); "
    "print(os.stat('.')[4:6], os.stat('f')[4:6]); os.unlink('f'); "
    "[(os.chdir('..'), os.rmdir('d' * 200)) for _ in range(25)]")
"""


class Host(RootComputer):
    """A host whose root has only the given capabilities, and runs the release in ``source``."""

    capabilities = DOCKERS_DEFAULT
    source = ""

    @property
    def as_user(self) -> list[str]:
        source = [f"PYTHONPATH={self.source}"] if self.source else []
        return [*super().as_user, *source, "setpriv", f"--bounding-set={self.capabilities}"]

    def sh(self, script: str, *flags: str, image: str = "box") -> str:
        return self.ctl(*RUN, "--rm", *flags, image, "sh", "-c", f"exec 2>&1; {script}; true")

    def volume(self, name: str) -> Path:
        return self.home / ".local/share/knarr/volumes" / name / "_data"


def on_host(directory: Path) -> str:
    return subprocess.run(["sh", "-c", LIST], cwd=directory, env={"LC_ALL": "C"}, capture_output=True, text=True).stdout


@pytest.fixture(scope="module")
def host():
    with Host(isolation="ptrace") as host:
        try:
            host.ctl("image", "from-host", "busybox", "python3", "--tag=box")
            host.run("ctl", "image", "build", "--network=none", "--tag=seeded", "-", input=IMAGE)
            yield host
        finally:
            host.ctl("down", "--purge")


@pytest.mark.parametrize("kind", ["bind", "volume"])
def test_users_may_do_what_linux_lets_them_do_and_the_host_sees_their_owners(host, kind, tmp_path):
    (native := tmp_path / "native").mkdir(0o755)
    expected = subprocess.run(
        [sys.executable, "-c", CHANGES, native], capture_output=True, text=True, check=True
    ).stdout
    assert "open('private') EACCES" in expected
    directory = host.volume("changed") if kind == "volume" else host.home / "bound"
    mount = f"--volume={'changed' if kind == 'volume' else directory}:/data"
    assert host.ctl(*RUN, "--rm", mount, "box", "python3", "-c", CHANGES, "/data") == expected
    assert on_host(directory) == on_host(native) == host.sh(f"cd /data; {LIST}", mount)


def test_a_mounted_file_changes_its_owner_unless_the_mount_is_read_only(host):
    (file := host.home / "single").touch()
    output = host.sh("chown 5:6 /rw; chown 7:8 /ro", f"--volume={file}:/rw", f"--volume={file}:/ro:ro")
    assert (output, file.stat()[4:6]) == ("chown: /ro: Read-only file system\n", (5, 6))


@pytest.mark.parametrize("source", ["copied", "/run/other-file-system"])
def test_new_volumes_and_copies_get_the_owners_of_their_files(host, source):
    name = source.rpartition("/")[2]
    host.ctl(*RUN, f"--name={name}", f"--volume=filled-{name}:/seed", f"--volume={source}:/into", "seeded", "true")
    assert on_host(host.volume(f"filled-{name}")) == f"{SEED},"
    ctl = [*host.as_user, "ctl", "container", "cp", "--archive"]
    archive = subprocess.run([*ctl, f"{name}:/seed", "-"], capture_output=True, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as members:
        assert {(member.uid, member.gid) for member in members} == {(999, 998)}
    subprocess.run([*ctl, "-", f"{name}:/into"], input=archive, check=True)
    into = Path(f"/proc/{host.pid}/root{source}") if source.startswith("/") else host.volume(source)
    assert on_host(into / "seed") == f"{SEED},"


@pytest.mark.long
def test_root_without_the_capability_to_change_owners_emulates_them():
    with Host(isolation="ptrace") as host:
        host.capabilities = DOCKERS_DEFAULT.replace(",+chown", "")
        try:
            host.ctl("image", "from-host", "busybox", "--tag=box")
            assert host.sh("touch /data/a; chown 5:6 /data/a; stat -c %u:%g /data/a", "--volume=data:/data") == "5:6\n"
            assert (host.volume("data") / "a").stat().st_uid == 0
        finally:
            host.ctl("down", "--purge")


@pytest.mark.long
def test_a_volume_of_the_previous_release_is_converted_when_no_old_container_uses_it():
    write = "umask 077; mkdir -p /data/db; echo row >/data/db/{}"
    flags = "--volume=data:/data", "--user=999:998"
    with Host(isolation="ptrace") as host:
        try:
            host.source = str(releases.unpack(releases.PREVIOUS, host.directory / "previous"))
            host.ctl("image", "from-host", "busybox", "--tag=box")
            host.sh("chmod 777 /data", flags[0])
            host.ctl(*RUN, "-d", "--name=old", *flags, "box", "sh", "-c", write.format("a") + "; exec sleep 1000")
            host.source = ""
            host.ctl("upgrade")
            assert host.sh(write.format("b"), *flags) == ""
            host.ctl("container", "exec", "old", "sh", "-ec", write.format("c"))
            assert (host.volume("data") / "db").stat().st_uid == 0
            host.ctl("container", "kill", "old")
            assert host.sh("cat /data/db/*", *flags) == "row\n" * 3
            assert (
                on_host(host.volume("data") / "db") == ". 999:998 700,./a 999:998 600,./b 999:998 600,./c 999:998 600,"
            )
        finally:
            host.ctl("down", "--purge")
