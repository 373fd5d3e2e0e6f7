"""Runs ``ctl dev`` on an application of ``dev_projects.py``, and reads what it has deployed."""

import json
import os
import re
import shlex
import shutil
from contextlib import ExitStack
from functools import cache

from e2e.test_dev import TIMEOUT_S, Directory

from support.dev_projects import Application
from support.rootless_host import USER
from support.waiting import until

DUMP = (
    "import json, os, pathlib; files = {path.name: path.read_text() for path in pathlib.Path('/site').iterdir()}; "
    "print(json.dumps(files | {name: os.environ.get(name) for name in ('LAYER', 'GREETING', 'PART')}))"
)
BUILD = re.compile(r"[\w./-]+:dev-[0-9a-f]{8}-[0-9a-f]{12}")


class Session(ExitStack):
    """A directory in which ``ctl dev`` runs, until the block ends."""

    def __init__(self, directory: Directory, application: Application) -> None:
        super().__init__()
        self.directory = directory
        self.application = application
        self.namespace = f"-n {directory.path.name}"
        self.written: dict[str, str] = {}
        self.log = ""

    def start(self) -> None:
        self.stop()
        self.save()
        self.output = self.enter_context(self.directory.running(f"ctl dev {self.namespace} {self.application.flags}"))
        self.output.expect("Watching for changes")

    def stop(self) -> None:
        if hasattr(self, "output"):
            self.log += self.output.path.read_text()
            del self.output
        self.close()

    def save(self) -> None:
        """Write the files that differ, one at a time, and wait until a running ``ctl dev`` has noticed each."""
        files = self.application.files()
        for name in [name for name in files | self.written if files.get(name) != self.written.get(name)]:
            seen = len(self.output.path.read_text()) if hasattr(self, "output") else None
            if name in files:
                self.directory.save(name, files[name])
                os.chown((self.directory.path / name).parent, USER, USER)
            else:
                (self.directory.path / name).unlink()
            if seen is not None:
                self.output.expect(rf"(?s:.{{{seen},}})Changed: .*({name}|more)")
        self.written = files

    def wait_until_ready(self) -> None:
        """Return as soon as a status that is newer than the last save calls everything ready."""
        [status] = until(lambda: self._get("configmaps -l knarr.dev/dev-status"), "the status", TIMEOUT_S)
        target = f"configmap/{status['metadata']['name']} {self.namespace}"
        # The loop removes such a request right after it has written its status.
        self.directory.sh(f"""ctl patch {target} -p '{{"data": {{"rebuild.nothing": ""}}}}'""")

        def is_ready() -> bool:
            data = json.loads(self.directory.sh(f"ctl get {target} -o json"))["data"]
            status = json.loads(data["status"])
            states = {service["state"] for service in status["services"]}
            return len(data) == 1 and not status["error"] and states <= {"ready", "completed"}

        until(is_ready, "all services to be ready", TIMEOUT_S)

    def contents(self, service: str) -> dict[str, str]:
        return self._dump(f"ctl dev {self.namespace} --exec {service} --")

    def state(self) -> dict:
        """The objects and the containers. The name of a build is replaced by the files in it."""
        state = {service: self.contents(service) for service in ("api", "worker")}
        if self.application.format == "engine":
            listing = f"ctl container ps -a --filter name={self.directory.path.name} --format '{{{{.Names}}}}'"
            return state | {"containers": sorted(self.directory.sh(listing).split())}
        read_image = cache(lambda image: self._dump(f"ctl container run --rm --network none {image}"))
        kinds = "configmaps,deployments,cronjobs,services,notes"
        for item in self._get(f"{kinds} -l knarr.dev/project"):
            content = {key: item.get(key) for key in ("spec", "data")} | {"labels": item["metadata"]["labels"]}
            text = re.sub(r'"(knarr.dev/revision|clusterIP)": "[^"]*"|"clusterIPs": [^]]*]', "", json.dumps(content))
            builds = BUILD.findall(text if item["kind"] != "Deployment" else "".join(re.findall('"env": [^]]*', text)))
            files = [*map(read_image, builds)]
            state[item["kind"], item["metadata"]["name"]] = BUILD.sub("BUILD", text), files
        return state

    def start_afresh(self) -> None:
        """Delete the application and all that was generated, as in a new clone."""
        self.stop()
        self.take_down()
        shutil.rmtree(self.directory.path / "chart/charts", ignore_errors=True)
        (self.directory.path / "chart/Chart.lock").unlink(missing_ok=True)
        self.start()

    def take_down(self) -> None:
        self.directory.sh(f"ctl dev {self.namespace} --down --volumes && ctl delete pods --all {self.namespace}")

    def _get(self, what: str) -> list[dict]:
        return json.loads(self.directory.sh(f"ctl get {what} {self.namespace} -o json"))["items"]

    def _dump(self, prefix: str) -> dict[str, str]:
        return json.loads(self.directory.sh(f"{prefix} python3 -c {shlex.quote(DUMP)} 2>/dev/null"))
