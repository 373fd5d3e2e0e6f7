"""Tries all that each kind of rootless cluster and engine opens, from an account with the same primary group."""

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import colleague
from support.rootless_host import ADDRESS, PROJECT, USER, Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.needs("ss"), pytest.mark.needs("busybox")]

OPEN = {
    r"https /version .*|http /version UI": "Kubernetes shows its version to anonymous clients too",
    r"http /(ui/)? UI": "these are the web UI's program files, and its data needs a session",
    r"http / PUBLISHED": "the user has published this port",
    r"unix @knarr port .*": "it only tells the user's other clusters who has port 5000, and reads nothing",
}
"""What another account may reach, with the reason."""
ON_THE_NETWORK = {
    "knarr.control apiserver": "other hosts join there, and it requires credentials",
    "knarr.control kubelet": "other hosts fetch logs and images there, and it requires credentials",
}
"""The programs that may listen on the host's address, with the reason. Nothing may listen on all addresses."""

LISTENING = "00010000"
"""The flags of a listening socket in /proc/net/unix."""

IMAGE = "ctl image from-host busybox --tag web:1"
SERVER = ["busybox", "sh", "-c", "echo page >/tmp/index.html; exec busybox httpd -f -p 8080 -h /tmp"]
CONTAINER = f"{IMAGE}\nctl container run -d --stop-timeout=0 -v data:/data web:1 {shlex.join(SERVER)}"
SERVICES = f"""{IMAGE}
ctl run web --image=web:1 --restart=Never --command -- {shlex.join(SERVER)}
ctl expose pod web --port=8080 --type=NodePort --name=public
ctl expose pod web --port=8080
ctl wait pod/web --for=condition=Ready --timeout=60s
echo "PUBLISHED $(ctl url service/public)"; echo "PRIVATE $(ctl url service/web)"
ctl run client -i --restart=Never --image=web:1 --command -- busybox timeout 20 busybox wget -qO- \
  {ADDRESS}:$(ctl get service public -o 'jsonpath={{.spec.ports[0].nodePort}}') </dev/null
"""
WAIT = "echo READY; read _ || true"
OLD_DIRECTORY = "export KNARR_STATE_DIR=~/old\n"
PYTHON_CLUSTER = "import knarr, sys\nwith knarr.Cluster(): print('READY', flush=True); sys.stdin.read()"
DEV = f"""{IMAGE}
ctl up; ctl image tag web:1 localhost:5000/web:1; ctl image push localhost:5000/web:1
echo "UI $(ctl ui --no-browser)"
cd project; install -m 600 /dev/null ~/dev.log; ctl dev </dev/null >~/dev.log 2>&1 &
trap 'cat ~/dev.log >&2; kill $! && wait; ctl down --purge --timeout=0' EXIT
urls() {{ grep -oE 'https?://[^ ]+' ~/dev.log | sort -u; }}
for _ in $(seq 450); do [ $(urls | wc -l) -lt 3 ] || break; kill -0 $!; sleep 0.2; done
urls | sed 's/^/PRIVATE /'
"""
PROJECT_FILES = {
    "Dockerfile": "FROM web:1\n",
    "k8s.yaml": "---\n".join(
        [
            *(
                f"""apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  containers: [{{name: main, image: project, command: {json.dumps(SERVER)}, ports: [{{containerPort: 8080}}]}}]
"""
                for name in ("served", "alone")
            ),
            "apiVersion: v1\nkind: Service\nmetadata: {name: served}\n"
            "spec: {selector: {app: served}, ports: [{port: 8080}]}\n",
        ]
    ),
}
TOOLS = "ctl envtest; ctl pytest-path; ctl env --kind"
"""Commands that write programs to the user's cache."""
OTHER_ENGINE = "ln -s .local/share/knarr/run/cri.sock x.sock; ctl --state-dir old -r unix://$HOME/x.sock container ls"
PURGE = "trap 'ctl down --purge --timeout=0' EXIT\n"
KINDS = {
    "cluster with ctl dev": (["sh", "-ec", OLD_DIRECTORY + PURGE + DEV + WAIT], 3),
    "engine": (["sh", "-ec", f"{OLD_DIRECTORY}{PURGE}{CONTAINER}\n{WAIT}"], 0),
    "engine of another runtime": (["sh", "-ec", f"{PURGE}{CONTAINER}\n{OTHER_ENGINE}\n{WAIT}"], 0),
    "kind": (["sh", "-ec", f"trap 'ctl kind delete cluster' EXIT; ctl kind create cluster; {TOOLS}\n{WAIT}"], 0),
    "test cluster": (["ctl", "test-cluster", "--", "sh", "-ec", SERVICES + WAIT], 1),
    "test cluster without containers": (["ctl", "test-cluster", "--no-containers", "--", "sh", "-ec", WAIT], 0),
    "test engine": (["ctl", "test-cluster", "--docker-only", "--", "sh", "-ec", f"{CONTAINER}\n{WAIT}"], 0),
    "knarr.Cluster": ([sys.executable, "-c", PYTHON_CLUSTER], 0),
}
"""The command that starts each kind, and the number of URLs that it prints which only the owner and root may use."""


class SharedHost(Computer):
    """A host with its own temporary directories, so that every file of the user in them is from this test."""

    TEMPORARY = ("/tmp", "/var/tmp", "/dev/shm")

    def _passages(self) -> list[str]:
        commands = super()._passages()
        for number, directory in enumerate(self.TEMPORARY[::-1]):
            private = self.directory / f"tmp{number}"
            commands.append(f"mkdir -m 1777 {private}; mount --bind {private} {private}")
            for path in (Path(sys.base_prefix), Path(sys.prefix), PROJECT, self.home):
                if path.is_relative_to(directory):
                    target = private / path.relative_to(directory)
                    commands.append(f"mkdir -p {target}; mount --rbind {path} {target}")
            commands.append(f"mount --rbind {private} {directory}")
        return commands

    def as_root(self, *command: str, stdin: str = "") -> list[str]:
        argv = ["nsenter", "-t", str(self.pid), "-n", "-m", *command]
        return subprocess.run(argv, input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()

    def files(self) -> set[str]:
        """Return the user's files. Links are omitted, because their targets decide about access."""
        roots = (*self.TEMPORARY, "/run", str(self.home))
        return set(self.as_root("sh", "-c", f"find {' '.join(roots)} -uid {USER} ! -type l 2>/dev/null || true"))

    def listeners(self) -> list[tuple[str, str]]:
        ports = [(row[0], row[4]) for row in map(str.split, self.as_root("ss", "-Hlntu"))]
        rows = (line.split(maxsplit=7) for line in self.as_root("cat", "/proc/net/unix"))
        return ports + [("unix", row[7]) for row in rows if row[3] == LISTENING]

    def openings(self, user: int, places: list[tuple[str, str]]) -> list[str]:
        ids = ["setpriv", f"--reuid={user}", f"--regid={USER}", "--clear-groups"]
        return self.as_root(*ids, sys.executable, "-I", colleague.__file__, stdin=json.dumps(places))


@contextmanager
def running(host: SharedHost, command: list[str]) -> Iterator[str]:
    """Run a command with a umask that is open to the group, and yield its output up to the line READY."""
    argv = [*host.as_user, "sh", "-c", 'cd; umask 002; exec "$@"', "-", *command]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            output = ""
            while (line := process.stdout.readline()) != "READY\n":
                assert line, output
                output += line
            yield output
        finally:
            process.communicate()
            keeper = ["pgrep", "--full", f'"docker_images": "{host.home}']
            until(lambda: subprocess.run(keeper, capture_output=True).returncode, "the test engine's removal", 150)


def program_at(host: SharedHost, place: str) -> str:
    """Return the module and the first argument of the process in the cluster's network that listens on ``place``."""
    [forwarder] = re.findall(r"pid=(\d+)", "".join(host.as_root("ss", "-Hlntp", f"src {place}")))
    keeper = Path(f"/proc/{forwarder}/cmdline").read_text().split("\0")[-3]
    listed = subprocess.check_output(["nsenter", "-t", keeper, "-n", "ss", "-Hlntp", f"src {place}"], text=True)
    pid = re.findall(r"pid=(\d+)", listed)[0]
    words = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ").split()
    return " ".join(words[words.index("-m") + 1 :][:2])


@pytest.mark.parametrize("kind", KINDS)
def test_another_account_reaches_only_what_is_listed_with_a_reason(kind: str) -> None:
    command, private_urls = KINDS[kind]
    with SharedHost(has_ids=False) as host:
        host.run("sh", "-ec", "cd; mkdir -m 755 old project; touch old/notes")
        for name, text in PROJECT_FILES.items():
            host.run("tee", str(host.home / "project" / name), input=text)
        own_files = host.files()
        with running(host, command) as output:
            urls = re.findall(r"^(UI|PUBLISHED|PRIVATE) (https?)://([^/\s]+)", output, re.MULTILINE)
            places = [("name" if scheme == "https" else "tcp", place) for role, scheme, place in urls if role != "UI"]
            assert [role for role, _, _ in urls].count("PRIVATE") == private_urls, output
            for user in (USER, 0) if places else ():
                until(lambda: len(host.openings(user, places)) == len(places), "the pages")  # noqa: B023

            listeners = host.listeners()
            files = [("file", path) for path in host.files() - own_files]
            assert listeners and files
            found = "\n".join(host.openings(USER + 1, [*places, *listeners, *files])).replace(str(host.home), "~")
            for role, _, place in urls:
                found = found if role == "PRIVATE" else re.sub(rf"\S+:{place.rpartition(':')[2]}\b", role, found)
            unlisted = [line for line in found.splitlines() if not any(re.fullmatch(rule, line) for rule in OPEN)]
            assert not unlisted, "\n".join(unlisted)

            exposed = [place for kind, place in listeners if kind != "unix" and not place.startswith(("127.", "[::1]"))]
            assert [place for place in exposed if not place.startswith(f"{ADDRESS}:")] == []
            assert {program_at(host, place) for place in exposed} <= ON_THE_NETWORK.keys()
            assert (host.home / "old").stat().st_mode & 0o777 == 0o755  # the user's own notes stay shared
