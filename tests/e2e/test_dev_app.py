"""``ctl dev`` with a whole application, from its Compose file and from its chart, with a debugger attached.

A front end calls an API, which stores an order in PostgreSQL, where a worker completes it. A migration runs first.
"""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from e2e import test_dev
from e2e.test_dev import TIMEOUT_S, Directory, Host
from e2e.test_dev_guides import DEBUG_CLIENT
from support.waiting import until

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=Path("none")).parent
pytestmark = [
    *test_dev.pytestmark,
    pytest.mark.long,
    pytest.mark.skipif(not (POSTGRES / "initdb").exists() or not shutil.which("helm"), reason="needs PostgreSQL, helm"),
]
host = test_dev.host

FILES = {
    "Dockerfile": "FROM postgres-tools\nCOPY src /app\nWORKDIR /app\nENV PGHOST=db PGUSER=shop PGDATABASE=postgres\n",
    "db/Dockerfile": f"""FROM postgres-tools
RUN echo shop:x:999:999::/:/bin/sh >> /etc/passwd
RUN python3 -c "import os; os.mkdir('/data'); os.chown('/data', 999, 0)"
USER 999
ENV PGDATA=/data/pg
CMD test -e $PGDATA || {{ {POSTGRES}/initdb --no-sync && echo host all all all trust >> $PGDATA/pg_hba.conf; }}; \\
    exec {POSTGRES}/postgres -h 0.0.0.0 -k /tmp
STOPSIGNAL SIGINT
""",
    "src/shop.py": f"""import http.server, signal, subprocess, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
def sql(text):
    return subprocess.check_output(["{POSTGRES}/psql", "-qtAc", text], text=True)
def serve(respond):
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            try:
                text = respond(self.path)
            except OSError:  # ctl dev requests the front page while the API still waits for its debugger
                return self.send_error(502)
            self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + text.encode())
    http.server.HTTPServer(("", 8000), Handler).serve_forever()
""",
    "src/migrate.py": "from shop import sql\nsql('create table if not exists orders (name text, state text)')\n",
    "src/api.py": """answer = 6 * 7
from shop import serve, sql
serve(lambda path: sql("insert into orders values ('tea', 'new')" if path == "/order" else "select * from orders"))
""",
    "src/worker.py": """import time
from shop import sql
while sql("update orders set state = 'shipped'") == "":
    time.sleep(0.5)
""",
    "src/front.py": """from urllib.request import urlopen
from shop import serve
serve(lambda path: "orders: " + urlopen("http://api:8000" + path).read().decode())
""",
}
API = "python3 -m debugpy --listen 0.0.0.0:5678 --wait-for-client /app/api.py"
COMPOSE = f"""
x-app: &app
  build: .
  image: shop
  depends_on: {{migrate: {{condition: service_completed_successfully}}}}
services:
  db:
    build: db
    volumes: [data:/data]
    ports: ["127.0.0.1:5432:5432"]
    healthcheck: {{test: [CMD, {POSTGRES}/pg_isready, -dpostgres, -h127.0.0.1], interval: 1s, retries: 100}}
  migrate: {{<<: *app, command: python3 migrate.py, depends_on: {{db: {{condition: service_healthy}}}}}}
  api: {{<<: *app, command: {API}, ports: ["127.0.0.1:5678:5678"]}}
  worker: {{<<: *app, command: python3 worker.py}}
  front: {{<<: *app, command: python3 front.py, ports: ["8400:8000"]}}
volumes: {{data: }}
"""
CHART = {
    "Chart.yaml": "{apiVersion: v2, name: shop, version: 1.0.0}",
    "values.yaml": f"commands: {{api: {API}, worker: python3 worker.py, front: python3 front.py}}",
    "templates/app.yaml": """{{- range $name, $command := .Values.commands }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}}
spec:
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata: {labels: {app: {{ $name }}}}
    spec:
      containers: [{name: main, image: shop, imagePullPolicy: Always, command: {{ splitList " " $command | toJson }}}]
{{- if ne $name "worker" }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec:
  type: {{ eq $name "front" | ternary "LoadBalancer" "ClusterIP" }}
  selector: {app: {{ $name }}}
  ports: [port: 8000]
{{- end }}
{{- end }}
""",
    "templates/db.yaml": """apiVersion: v1
kind: Service
metadata: {name: db, annotations: {helm.sh/hook: pre-install}}
spec: {selector: {app: db}, ports: [port: 5432]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, annotations: {helm.sh/hook: pre-install}}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
        - name: main
          image: db
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {helm.sh/hook: pre-install, helm.sh/hook-weight: "1"}}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      containers: [{name: main, image: shop, command: [sh, -c, until python3 migrate.py 2>/dev/null; do true; done]}]
""",
}


@pytest.fixture
def shop(host: Host, request: pytest.FixtureRequest) -> Iterator[Directory]:
    debugpy = pytest.importorskip("debugpy")
    directory = Directory(host, host.home / request.node.originalname.rpartition("_")[2])
    for name, text in FILES.items():
        directory.save(name, text)
    shutil.copytree(debugpy.__path__[0], directory.path / "src/debugpy", ignore=shutil.ignore_patterns("*.so", "*.c*"))
    programs = " ".join(
        f"{POSTGRES}/{name}" for name in ("postgres", "initdb", "psql", "pg_isready", "pg_dump", "pg_dumpall")
    )
    data = (POSTGRES.parent / "lib", f"/usr/share/postgresql/{POSTGRES.parent.name}", "/usr/share/zoneinfo")
    includes = " ".join(f"--include {path}" for path in data)
    directory.sh(f"ctl image from-host python3 {programs} {includes} --tag postgres-tools && ctl up")
    yield directory
    directory.sh(f"ctl dev --down --volumes -n {directory.path.name}")


def stop_at_a_breakpoint(shop: Directory) -> None:
    source = f"{shop.path}/src/api.py"
    mapping = {"localRoot": f"{shop.path}/src", "remoteRoot": "/app"}
    configuration = json.dumps({"connect": {"host": "127.0.0.1", "port": 5678}, "pathMappings": [mapping]})
    client = f"{DEBUG_CLIENT}\nsend('disconnect'), receive('disconnect')"
    assert shop.host.run("python3", "-c", client, configuration, source).stdout == f"{source} 42\n"


def place_an_order(shop: Directory, url: str) -> None:
    shop.expect_page(f"{url}/order", "orders:")
    shop.expect_page(url, "tea|shipped")


def wait_for_debug_server(shop: Directory) -> None:
    sockets = f"ctl dev -n {shop.path.name} --exec api -- python3 -c 'print(*open(\"/proc/net/tcp\"))'"
    until(lambda: f":{5678:04X} " in shop.sh(sockets, check=False), "debugpy to listen", TIMEOUT_S)


@contextmanager
def forwarded(shop: Directory) -> Iterator[None]:
    argv = [*shop.host.as_user, "ctl", "port-forward", "deployment/api", "5678", "-n", shop.path.name]
    with subprocess.Popen(argv, stdout=subprocess.PIPE) as forwarder:
        try:
            assert b"5678" in forwarder.stdout.readline()
            yield
        finally:
            forwarder.terminate()


def test_the_application_runs_from_compose(shop: Directory) -> None:
    shop.save("compose.yaml", COMPOSE)
    with shop.running("ctl dev -n compose") as output:
        output.expect(r"postgresql://127.0.0.1:5432")
        wait_for_debug_server(shop)
        stop_at_a_breakpoint(shop)
        place_an_order(shop, "localhost:8400")
        assert (
            shop.sh(f"{POSTGRES}/psql -h 127.0.0.1 -U shop postgres -tAc 'select name from orders limit 1'") == "tea\n"
        )
        assert "is not ready" not in output.path.read_text()


def test_the_application_runs_from_a_chart(shop: Directory) -> None:
    for name, text in CHART.items():
        shop.save(f"chart/{name}", text)
    with shop.running("ctl dev -n chart -f chart --image shop --image db=db") as output:
        url = output.expect(r"service/front: (\S+)\n")[1]
        wait_for_debug_server(shop)
        with forwarded(shop):
            stop_at_a_breakpoint(shop)
        place_an_order(shop, url)
