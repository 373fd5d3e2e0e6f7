"""``python -m tests.fresh [HOST]``: run ``make demo`` and ``make test`` in a fresh clone of the last commit.

Each host is a minimal Debian with only Python, git and make, so a test fails there if it needs a system package but
lacks the marker ``needs``. The Python packages are installed first, because the hosts have no route to the outside.
This needs root, and the programs that ``make judges`` installs.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))  # tests/ is not a package

from support import dockerd, stopping
from versions.interpreters import Missing, command_in, debian_root

from knarr.linux.privileges import ALL_IDS

PROJECT = Path(__file__).parents[1]
HOSTS = {
    "root": "root with all privileges",
    "container": "root in a Docker container with the default capabilities and seccomp profile",
    "runner": "an ordinary user with CI=true, as on a hosted CI runner",
    "no-userns": "an ordinary user who may not create user namespaces, much as on Ubuntu",
}
SAMPLE = "root or quick_start or test_run.py or doctor or testkit or supervisor or purge or replicated or pod_volumes"
"""An expression for pytest's -k, which selects the tests that depend most on the host."""
PATH = "PATH=/usr/sbin:/usr/bin:/sbin:/bin"
USER_ID = 1001
AS_ROOT = ("env", PATH, "HOME=/root")
AS_USER = ("setpriv", f"--reuid={USER_ID}", f"--regid={USER_ID}", "--clear-groups", "env", PATH, "HOME=/home/tester")
NETWORK = """
ip link add eth0 up type veth peer name unplugged; ip link set unplugged up
ip address add 192.168.77.2/24 dev eth0; ip route add default via 192.168.77.1
"""


def main() -> int:
    """Return exit status 1 unless both commands pass."""
    parser = argparse.ArgumentParser(prog="python -m tests.fresh", description=__doc__)
    hosts = "; ".join(f"{name}: {description}" for name, description in HOSTS.items())
    parser.add_argument("host", nargs="?", choices=HOSTS, default="root", help=hosts)
    parser.add_argument("--sample", action="store_true", help="run only the tests that depend most on the host")
    options = parser.parse_args()
    stopping.interrupt_on_signals()
    selection = [f"PYTEST_ADDOPTS=-k '{SAMPLE}'"] if options.sample else []
    with fresh_host(options.host) as prefix:
        packages = subprocess.check_output([*prefix, "dpkg-query", "--show"])
        demo_status, demo_summary = run([*prefix, "make", "demo"])
        test_status, test_summary = run([*prefix, *selection, "make", "test"])
        if subprocess.check_output([*prefix, "dpkg-query", "--show"]) != packages:
            sys.exit("make has installed system packages")
    print(f"\nAs {HOSTS[options.host]}:\nmake demo: {demo_summary}\nmake test: {test_summary}")
    if not demo_status and "No container ran" in demo_summary:
        sys.exit("the demo has misjudged what this host can run")
    return int(bool(demo_status or test_status))


def run(command: list[str]) -> tuple[int, str]:
    """Run make and show its output. Return its exit status and the last line that its recipe printed."""
    line = ""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
        try:
            for line in process.stdout:
                print(line, end="", flush=True)
        except BaseException:
            process.kill()
            raise
    return process.returncode, ("FAILED: " if process.returncode else "") + line.strip()


@contextmanager
def fresh_host(name: str) -> Iterator[list[str]]:
    """Create one of the ``HOSTS``. Yields the prefix of a command that runs in its clone, which ends with ``env``."""
    pristine = minimal_debian()
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="fresh-", dir="/var/tmp"))
        root = Path(directory, "root")
        clone = Path(directory, "knarr")
        subprocess.run(["cp", "--archive", pristine, root], check=True)
        shutil.copy("/etc/hosts", root / "etc/hosts")  # Debian's installer writes it, but debootstrap does not
        subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", PROJECT, clone], check=True)
        in_root = command_in(root, clone)
        login = AS_ROOT if name in ("root", "container") else AS_USER
        if login is AS_USER:
            subprocess.run([*in_root, *AS_ROOT, "useradd", "--create-home", f"--uid={USER_ID}", "tester"], check=True)
            subprocess.run(["chown", "--recursive", f"{USER_ID}:{USER_ID}", clone], check=True)
        subprocess.run([*in_root, *login, "make", "-C", clone, ".venv/tests"], check=True)

        host_pid = stack.enter_context(dockerd.private_host())
        if name == "container":
            yield stack.enter_context(default_container(host_pid, pristine, clone))
            return
        subprocess.run([*dockerd.enter(host_pid), "sh", "-ec", NETWORK], check=True)
        restriction = forbid_user_namespaces(host_pid, root) if name == "no-userns" else []
        # The shell stays as process 1, which reaps orphans. No process outlives it.
        init = ["unshare", "--pid", "--kill-child", "--mount-proc", "sh", "-c", '"$@"; exit', "sh"]
        variables = ["CI=true"] if name == "runner" else []
        yield [
            *dockerd.enter(host_pid),
            "env",
            "-i",
            PATH,
            *in_root,
            *init,
            *restriction,
            *login,
            "env",
            f"--chdir={clone}",
            *variables,
        ]


def minimal_debian() -> Path:
    """Return the root directory of a minimal Debian, which is built once in ``.cache``. Raises Missing."""
    return debian_root("minimal", "make", "git")


@contextmanager
def default_container(host_pid: int, image_root: Path, clone: Path) -> Iterator[list[str]]:
    """Run a container on the real dockerd. As in many dev containers, its process 1 does not reap orphans."""
    with dockerd.running(host_pid) as address:
        docker = ["docker", f"--host={address}"]
        with subprocess.Popen(["tar", "-cC", image_root, "."], stdout=subprocess.PIPE) as tar:
            subprocess.check_output([*docker, "import", "-", "minimal"], stdin=tar.stdout)
        flags = ["--detach", "--name=fresh", f"--volume={clone}:{clone}", f"--workdir={clone}"]
        subprocess.check_output([*docker, "run", *flags, "minimal", "sleep", "infinity"])
        yield [*docker, "exec", "fresh", "env"]


def forbid_user_namespaces(host_pid: int, root: Path) -> list[str]:
    """Return the prefix of a command in ``root`` that cannot create user namespaces.

    The limit must not affect the real host, so it is set in a new user namespace that maps every ID to itself. A bind
    mount keeps that namespace alive.
    """
    command = ["unshare", "--user", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as keeper:
        assert keeper.stdout.readline()
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{keeper.pid}/{name}").write_text(f"0 0 {ALL_IDS}")
        namespace = f"/proc/{keeper.pid}/ns/user"
        set_limit = "echo 0 >/proc/sys/user/max_user_namespaces"
        subprocess.run(["nsenter", f"--user={namespace}", "sh", "-c", set_limit], check=True)
        (root / "userns").touch()
        subprocess.run([*dockerd.enter(host_pid), "mount", "--bind", namespace, root / "userns"], check=True)
    return ["nsenter", "--user=/userns"]


if __name__ == "__main__":
    if os.geteuid() != 0:
        sys.exit("creating the hosts needs root: run this command as root")
    try:
        sys.exit(main())
    except Missing as error:
        sys.exit(str(error))
