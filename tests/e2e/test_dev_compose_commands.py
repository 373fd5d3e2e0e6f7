"""The steps that a README lists after the start work on the pods of ``ctl dev``, and start no second database."""

import json

import pytest
from e2e import test_dev, test_dev_compose
from e2e.test_dev import Directory

pytestmark = [*test_dev.pytestmark, pytest.mark.xdist_group("dev-compose")]
host = test_dev.host
project = test_dev_compose.project

FETCH = """
import sys, time, urllib.request
for attempt in range(300):
    try:
        sys.exit(print(urllib.request.urlopen(sys.argv[1], timeout=2).read().decode(), end=""))
    except OSError:
        time.sleep(0.1)
"""
FILE = """
x-common: &common {image: compose-tools, stop_grace_period: 0s}
services:
  db:
    <<: *common
    command: sh -c 'echo first; echo last; exec python3 -m http.server -d /data 2>/dev/null >&2'
    volumes: ["data:/data"]
    ports: ["8440:8000"]
  seed: {<<: *common, command: sh -c 'echo seeded >>/data/table', volumes: ["data:/data"], restart: "no"}
  manage:
    <<: *common
    profiles: [tools]
    volumes: [".:/app"]
    depends_on: {db: {condition: service_started}, seed: {condition: service_completed_successfully}}
volumes: {data: }
"""


@pytest.mark.long
def test_the_commands_act_on_the_pods(project: Directory) -> None:
    dev = f"ctl dev -n {project.path.name}"
    fetch = "ctl compose run --rm -w /app manage python3 fetch.py http://db:8000/table"
    project.save("compose.yaml", FILE)
    project.save("fetch.py", FETCH)
    project.host.prepare("ctl up")
    with project.running(f"{dev} --run-on pods --file compose.yaml") as output:
        output.expect("deployment/db is ready")
        output.expect("job/seed has completed")
        rows = map(json.loads, project.sh("ctl compose ps -a --format json").splitlines())
        assert [(row["Service"], row["State"]) for row in rows] == [("db", "running"), ("seed", "exited")]
        assert project.sh("mkdir sub && cd sub && ctl compose logs --tail 1 db") == "db-1  | last\n"
        restore = "ctl compose exec -T -w /data -e NAME=table db sh -c 'cat >>$NAME; exit 3'"
        assert project.sh(f"echo restored | {restore}; echo $?") == "3\n"
        assert project.sh(fetch) == "seeded\nrestored\n"
        missing = project.sh(f"ctl container exec {project.path.name}-db-1 true", check=False)
        assert "'ctl compose exec db'" in missing
    dump = "import os; open('/app/made', 'w'); print('x' * 3000000); exit(4)"
    run = f'ctl compose run --no-deps --entrypoint python3 manage -c "{dump}"'
    assert project.sh(f"{run} >dump; echo $?; wc -c <dump; ls made") == "4\n3000001\nmade\n"
    assert "-run-" not in project.sh(f"ctl get pods,configmaps -n {project.path.name}")
    taken = project.sh(f"ctl port-forward -n {project.path.name} deployment/db 8440:8000", check=False)
    assert f"in use by deployment/db in namespace {project.path.name}" in taken

    notes = "ctl compose exec -T db sh -c 'test ! -e /notes || echo /notes; : >/notes'"
    project.sh(notes)
    recreate = project.sh("ctl compose restart db", check=False).split("anyway, run '")[1].split("'")[0]
    assert project.sh(notes) == "/notes\n"
    project.sh(recreate)
    assert project.sh(notes) == ""

    assert "Second copy" in project.sh("ctl compose --run-on engine create seed")
    assert "also has separate containers or volumes" in project.sh("ctl compose down")
    assert "_data Removed" in project.sh("ctl compose --run-on engine down --volumes")
    assert project.sh(fetch).startswith("seeded\nrestored\nseeded\n")
    project.sh(f"{dev} --down --volumes")
