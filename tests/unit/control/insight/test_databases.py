"""Data from an earlier start of a database. The messages are those of the real servers and clients."""

import json
from typing import Any

import pytest
from support.broken_manifests import manifest

from knarr.control.insight import docker
from knarr.control.insight.docker_subject import Container
from knarr.control.insight.why import why

PG_REJECTION = 'connection to server at "db", port 5432 failed: FATAL:  password authentication failed for user "app"'
MYSQL_REJECTION = "ERROR 1045 (28000): Access denied for user 'root'@'10.0.0.2' (using password: YES)"
POSTGRES = {"POSTGRES_USER": "app", "POSTGRES_PASSWORD": "n@w"}


def container(name: str, env: dict[str, str], log: Any = (), volume: str = "", **labels: str) -> Container:
    details = {
        "Name": f"/{name}",
        "Path": "serve",
        "RestartCount": 0,
        "State": {
            "Status": "exited" if log else "running",
            "ExitCode": int(bool(log)),
            "Error": "",
            "OOMKilled": False,
        },
        "Config": {"Image": "db:2", "Env": [f"{key}={value}" for key, value in env.items()], "Labels": labels},
        "HostConfig": {},
        "NetworkSettings": {"Networks": {"shop": {}}},
        "Mounts": [{"Type": "volume", "Name": "data", "Destination": volume, "RW": True}] if volume else [],
    }
    return Container(details, log=log)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (
            "DETAIL:  The data directory was initialized by PostgreSQL version 15, which is not compatible with this "
            "version 17.10.",
            "written by PostgreSQL 15, and version 17.10 in image db:2 cannot read it",
        ),
        ("       Counter to that, there appears to be PostgreSQL data in:", "laid out for PostgreSQL 17 or older"),
        (
            "[ERROR] [MY-014060] [Server] Invalid MySQL server upgrade: Cannot upgrade from 80033 to 90600. Upgrade to",
            "written by MySQL 8.0.33, and version 9.6.0 in",
        ),
        (
            "[ERROR] [MY-013171] [InnoDB] Cannot boot server version 80033 on data directory built by version 90600.",
            "written by MySQL 9.6.0, and version 8.0.33 in",
        ),
        ("[ERROR] [MY-012216] [InnoDB] Cannot open datafile for read-only: 'mysql.ibd' OS error: 71", "MySQL 5.7 or"),
        (
            "[ERROR] InnoDB: Upgrade after a crash is not supported. The redo log was created with MySQL 5.7.20. You",
            "written by MySQL 5.7.20, and image",
        ),
        ('{"s":"I","id":23138,"ctx":"initandlisten","msg":"Shutting down","attr":{"exitCode":62}}', "of MongoDB"),
        ("20490:M 29 Dec 2026 05:02:58.409 # Can't handle RDB format version 14", "a newer version of Redis"),
    ],
)
def test_data_of_another_version_is_recognized(line: str, words: str) -> None:
    log = [line, *(f"shutting down, step {step}" for step in range(20))]
    response = docker.why(container("db", {}, log, "/var/lib/postgresql", **{"knarr.dev/project": "a"}), [])
    assert words in response.summary
    assert "go back to the image" in response.next[0].purpose
    assert response.next[1].command == "ctl dev --reset db"


@pytest.mark.parametrize(
    ("line", "client", "server", "volume", "is_changed"),
    [
        (PG_REJECTION, {"DB_PASSWORD": "n@w"}, POSTGRES, "/var/lib/postgresql/data", True),
        (PG_REJECTION, {"DATABASE_URL": "postgres://app:n%40w@db/app"}, POSTGRES, "/var/lib/postgresql", True),
        (PG_REJECTION, {"DSN": "host=db password=n@w"}, POSTGRES | {"PGDATA": "/pg/data"}, "/pg", True),
        (MYSQL_REJECTION, {"DB_PASS": "x"}, {"MARIADB_ROOT_PASSWORD": "x"}, "/var/lib/mysql", True),
        (PG_REJECTION, {"DB_PASSWORD": "typo"}, POSTGRES, "/var/lib/postgresql/data", False),
        (PG_REJECTION, {"DB_NAME": "n@w"}, POSTGRES, "/var/lib/postgresql/data", False),
        (PG_REJECTION, {"DB_PASSWORD": "n@w"}, POSTGRES | {"POSTGRES_USER": "other"}, "/var/lib/postgresql", False),
        (PG_REJECTION, {"DB_PASSWORD": "n@w"}, POSTGRES, "", False),
    ],
)
def test_a_changed_password_needs_equal_variables_and_kept_data(
    line: str, client: Any, server: Any, volume: str, is_changed: bool
) -> None:
    response = docker.why(container("web", client, [line]), [container("db", server, volume=volume)])
    assert ("database db rejects the password that its own" in response.summary) == is_changed
    assert "n@w" not in str(response)


@pytest.mark.parametrize(("name", "words"), [("web", "database db rejects the password"), ("db", "it rejects the")])
def test_both_pods_report_a_changed_password(make_world: Any, name: str, words: str) -> None:
    def pod(name: str, env: dict[str, str], **more: Any) -> str:
        spec = {"name": "main", "image": "a", "env": [{"name": key, "value": env[key]} for key in env], **more}
        volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}] if more else []
        status = {"phase": "Running", "containerStatuses": [{"name": "main", "state": {"running": {}}, "ready": True}]}
        spec = {"nodeName": "a", "containers": [spec], "volumes": volumes}
        return json.dumps(manifest("Pod", name, spec=spec, status=status | {"conditions": [ready]}))

    ready = {"type": "Ready", "status": "True"}
    database = pod("db", POSTGRES, volumeMounts=[{"name": "data", "mountPath": "/var/lib/postgresql/data"}])
    world = make_world(f"{database}\n---\n{pod('web', {'PGPASSWORD': 'n@w'})}", hidden=("nodes",))
    world.log = lambda *_: [PG_REJECTION]
    response = why(world.get("pods", f"default/{name}"), world)
    assert words in response.summary and response.next[1].command == "ctl delete pvc/data pod/db"
