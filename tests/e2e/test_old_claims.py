"""A Compose project that an earlier release ran on pods moves to the engine with its data."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from e2e import test_dev
from e2e.test_dev import TIMEOUT_S, Directory, Host
from support import releases
from support.rootless_host import Computer
from support.waiting import until

pytestmark = test_dev.pytestmark

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=Path("/no/bin/postgres")).parents[1]
POSTGRES_IMAGE = (
    "ctl image from-host busybox --tag base "
    + "".join(f"{POSTGRES}/bin/{name} " for name in ("postgres", "initdb", "psql", "pg_isready"))
    + "".join(f"--include={POSTGRES}/lib/{name}.so " for name in ("plpgsql", "dict_snowball"))
    + f"--include=/usr/share/postgresql/{POSTGRES.name} --include=/usr/share/zoneinfo/UTC"
)
DOCKERFILE = """FROM base
RUN echo shop:x:999:999::/:/bin/sh >>/etc/passwd && mkdir -p /named /image && chown 999:999 /named /image
VOLUME /image
USER 999
ENV PGDATA=/image/pg PGHOST=127.0.0.1 PGDATABASE=postgres
STOPSIGNAL SIGINT
"""
SERVE = "test -e $$PGDATA || initdb --no-sync; exec postgres -h 0.0.0.0 -k /tmp -c jit=off"
IDLE = "httpd -p 5432; trap exit INT; sleep 999 & wait"
WRITE = """for d in /named /image; do
mkdir -m 2750 $d/private; echo row >$d/private/f; chmod 400 $d/private/f; ln -s private/f $d/link; done"""
READ = "for d in /named /image; do cat $d/link; stat -c '%n %u:%g %a' $d/link $d/private $d/private/f; done"
KILLED = """
import os, sys
from knarr.ctl.main import main
from knarr.ctl.projects.old_claims.move import _Move
_Move._finish = lambda *_: os._exit(9)
sys.argv[1:] = "compose", "up", "-d"
main()
"""


class OldHost(Host):
    """A host with one of the ways to isolate containers."""

    def __init__(self, kind: str) -> None:
        super().__init__("root" in kind.split())
        Computer.__init__(self, has_ids=kind == "subordinate IDs", isolation="ptrace" if "ptrace" in kind else "")

    @property
    def as_user(self) -> list[str]:
        return [*super().as_user, f"KNARR_ISOLATION={self.isolation}"]


@contextmanager
def on_pods(kind: str, commit: str, create_image: str, script: str) -> Iterator[tuple[Directory, str]]:
    """Deploy the project shop with a release. Yield its directory, and the command that runs that release's ctl."""
    with OldHost(kind) as host:
        try:
            old = f"env PYTHONPATH={releases.unpack(commit, host.home / 'release')} PYTHONWARNINGS= ctl"
            if commit != releases.PREVIOUS:  # it runs no pods with ptrace, so the node changes to ptrace afterward
                old = old.replace("env", "env KNARR_ISOLATION=", 1)
            shop = Directory(host, host.home / "shop")
            db = {"build": ".", "command": ["sh", "-c", script], "volumes": ["my_data:/named"], "ports": ["8600:5432"]}
            db["healthcheck"] = {"test": "true", "interval": "1s"}
            shop.save("compose.yaml", json.dumps({"services": {"db": db}, "volumes": {"my_data": {}}}))
            shop.save("Dockerfile", DOCKERFILE)
            shop.sh(create_image.replace("ctl", old, 1))
            with shop.running(f"{old} dev --run-on=pods"):
                write = f"{old} exec deployment/db -- sh -ec '{WRITE}'"
                until(lambda: shop.sh(f"{write} && echo done"), "the pod", TIMEOUT_S, retry_on=AssertionError)
            yield shop, old
        finally:
            host.run("ctl", "down", "--purge", check=False)


def with_busybox(kind: str = "root"):
    return on_pods(kind, releases.PREVIOUS, "ctl image from-host busybox --tag base", IDLE)


def read(shop: Directory, command: str = "ctl compose exec -T db") -> str:
    return until(lambda: shop.sh(f'{command} sh -ec "{READ.replace("$", "\\$")}"'), "db", retry_on=AssertionError)


def test_an_interrupted_move_is_completed_and_not_repeated() -> None:
    with with_busybox() as (shop, old):
        before = read(shop, f"{old} exec deployment/db --")
        assert "/image/private 999:999 2750" in before
        shop.sh("ctl upgrade")
        assert "does not act on them" in shop.sh("ctl compose ps && ctl compose down --volumes")
        refusal = shop.sh("! ctl dev --down --volumes --run-on pods")
        assert "nothing was deleted" in refusal and "omit" not in refusal

        shop.sh("ctl container run --rm -v shop_my_data:/v base touch /v/other")
        conflict = shop.sh("! ctl compose up -d")
        assert read(shop, "ctl exec deployment/db --") == before
        shop.sh(re.search(r"claim's data, run:\n(.*)", conflict)[1])

        shop.save("killed.py", KILLED)
        assert shop.host.run("env", "-C", str(shop.path), "python3", "killed.py", check=False).returncode == 9
        assert "_my_data" in shop.sh("ctl container volume ls -q") and not shop.sh("ctl compose ps -aq 2>/dev/null")
        printed = shop.sh("ctl compose up -d")
        assert "Copying" not in printed and read(shop) == before
        assert shop.sh("ctl get deployments,pods -o name") == ""

        shop.sh("ctl compose down && ctl compose up -d")
        assert read(shop) == before
        shop.sh("ctl compose down --volumes && ctl compose up -d && ! ctl compose exec -T db ls /named/link")
        assert "link" not in shop.sh("ctl compose exec -T db ls /image")
        shop.sh(re.search("ctl delete pvc .*", printed)[0])
        assert shop.sh("ctl get pvc -o name") == ""


@pytest.mark.long
def test_converted_manifests_keep_the_claims() -> None:
    with with_busybox() as (shop, old):
        before = read(shop, f"{old} exec deployment/db --")
        shop.sh("ctl upgrade && ctl compose build && ctl compose convert -o app.yaml")
        with shop.running("ctl dev -f app.yaml") as output:
            output.expect("deployment/db is ready")
        assert read(shop, "ctl exec deployment/db --") == before
        assert "separate data" in shop.sh("ctl compose run --rm db sh -c '! test -e /named/private'")
        assert read(shop, "ctl exec deployment/db --") == before


@pytest.mark.long
def test_a_renamed_project_is_moved_by_dev_and_other_files_move_the_rest() -> None:
    with with_busybox() as (shop, old):
        before = read(shop, f"{old} exec deployment/db --")
        shop.sh("ctl upgrade && ctl dev --down")
        shop.path = shop.path.rename(shop.path.with_name("store"))
        assert "was renamed" in shop.sh("! ctl compose up -d")
        shop.save("small.yaml", json.dumps({"services": {"db": {"build": ".", "command": ["sh", "-c", IDLE]}}}))
        with shop.running("ctl dev -f small.yaml") as output:
            output.expect("(?s)no volume for the claims my-data.*db is ready")
        with shop.running("ctl dev") as output:
            output.expect("(?s)ctl delete pvc my-data -n default.*db is ready")
        assert read(shop) == before
        shop.sh("ctl dev --down --volumes")
        assert shop.sh("ctl get pvc -o name; ctl container volume ls -q") == ""


@pytest.mark.long
@pytest.mark.skipif(not POSTGRES.exists(), reason="needs PostgreSQL")
@pytest.mark.parametrize("commit", [releases.BEFORE_DERIVED_LIMITS, releases.PREVIOUS])
@pytest.mark.parametrize(
    ("kind", "command"),
    [
        ("root", "dev"),
        ("single ID", "up -d"),
        ("subordinate IDs", "start"),
        ("ptrace", "dev"),
        ("root ptrace", "up -d"),
    ],
)
def test_postgresql_keeps_its_rows(kind: str, command: str, commit: str) -> None:
    """The database is in the image's anonymous volume. The older release is stopped, as its upgrade requires."""

    def query(prefix: str, text: str) -> str:
        return until(lambda: shop.sh(f'{prefix} psql -tAc "{text}"'), text, TIMEOUT_S, retry_on=AssertionError)

    with on_pods(kind, commit, POSTGRES_IMAGE, SERVE) as (shop, old):
        query(f"{old} exec deployment/db --", "create table orders as select 'tea'")
        before = read(shop, f"{old} exec deployment/db --")
        shop.sh("ctl upgrade" if commit == releases.PREVIOUS else "KNARR_ISOLATION= ctl down")
        if command == "dev":
            shop.sh("ctl up")
            with shop.running("ctl dev") as output:
                printed = output.expect("(?s).*db is ready")[0]
        else:
            printed = shop.sh(f"ctl compose {command}")
        shop.sh(re.search("ctl delete pvc .*", printed)[0])
        assert shop.sh("ctl get pvc,pods -o name") == ""
        query("ctl compose exec -T db", "insert into orders values ('rum')")
        assert query("ctl compose exec -T db", "table orders") == "tea\nrum\n"
        assert read(shop) == before
