"""One small application in each format that ``ctl dev`` reads, with random edits.

The image of ``worker`` is built on that of ``api``, whose files are synced where the format allows it. On pods, a
CronJob, a variable and a custom resource name the image of ``worker`` too.
"""

import json
import random
from dataclasses import dataclass, field

from support import charts

FORMATS = ("engine", "manifests", "kustomize", "chart", "skaffold")
EDITS = (
    "page",
    "new page",
    "removed page",
    "own file",
    "Dockerfile",
    "variable",
    "extra",
    "part",
    "version",
    "restart",
)
GROUP = "sequences.test"
COMMAND = ["python3", "-c", "import signal, sys; signal.signal(15, lambda *_: sys.exit()); signal.pause()"]


@dataclass
class Application:
    """What the user has written. ``part`` and ``version`` are the content and the version of a subchart."""

    format: str
    pages: dict[str, str] = field(default_factory=lambda: {"index": "0", "old": "0"})
    own: str = "0"
    layer: str = "0"
    greeting: str = "0"
    has_extra: bool = False
    part: str = "0"
    version: int = 0

    @property
    def flags(self) -> str:
        return "-f chart" if self.format == "chart" else ""

    def edit(self, kind: str, rng: random.Random) -> None:
        text = f"t{rng.randrange(10**6)}"
        match kind:
            case "page":
                self.pages["index"] = text
            case "new page":
                self.pages[text] = text
            case "removed page":
                self.pages.pop(rng.choice(sorted(self.pages.keys() - {"index"}) or [""]), None)
            case "own file":
                self.own = text
            case "Dockerfile":
                self.layer = text
            case "variable":
                self.greeting = text
            case "extra":
                self.has_extra = not self.has_extra
            case "part":
                self.part = text
            case "version":
                self.part, self.version = text, self.version + 1

    def expected(self, service: str) -> dict[str, str]:
        """The files below /site in the service's containers, and its variables."""
        own = {"own": self.own} if service == "worker" else {}
        return self.pages | own | {"LAYER": self.layer, "GREETING": self.greeting}

    def files(self) -> dict[str, str]:
        base = "ARG BASE\nFROM $BASE" if self.format == "skaffold" else "FROM api"
        files = {f"api/site/{name}": text for name, text in self.pages.items()}
        files["api/Dockerfile"] = f"FROM tools\nENV LAYER={self.layer}\nCOPY site /site\nCMD {json.dumps(COMMAND)}"
        files |= {"worker/Dockerfile": f"{base}\nCOPY own /site/own", "worker/own": self.own}
        return files | getattr(self, f"_{self.format}")()

    def _engine(self) -> dict[str, str]:
        common = {"environment": {"GREETING": self.greeting, "PART": self.part}}
        services = {
            "api": {"image": "api", "build": "api", "develop": _watch("api/site", "/site"), **common},
            "worker": {"image": "worker", "build": "worker", "develop": _watch("worker/own", "/site/own"), **common},
        }
        services |= {"extra": {"image": "tools", "command": COMMAND}} if self.has_extra else {}
        return {"compose.yaml": json.dumps({"services": services})}

    def _manifests(self) -> dict[str, str]:
        return {"k8s/all.yaml": _join([self._definition(), *self._objects(), self._part()])}

    def _kustomize(self) -> dict[str, str]:
        generator = {"name": "part", "literals": [f"text={self.part}"]}
        return {
            "k8s/all.yaml": _join([self._definition(), *self._objects()]),
            "k8s/kustomization.yaml": json.dumps({"resources": ["all.yaml"], "configMapGenerator": [generator]}),
        }

    def _chart(self) -> dict[str, str]:
        version = f"1.0.{self.version}"
        dependency = {"name": "part", "version": version, "repository": "file://../part"}
        return {
            "part/Chart.yaml": json.dumps({"apiVersion": "v2", "name": "part", "version": version}),
            "part/templates/part.yaml": _join([self._part()]),
            "chart/Chart.yaml": json.dumps(
                {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
            ),
            "chart/crds/notes.yaml": _join([self._definition()]),
            "chart/templates/all.yaml": _join(self._objects()),
        }

    def _skaffold(self) -> dict[str, str]:
        api = {"image": "api", "context": "api", "sync": {"infer": ["site/*"]}}
        worker = {"image": "worker", "context": "worker", "sync": {"infer": ["own"]}}
        worker["requires"] = [{"image": "api", "alias": "BASE"}]
        releases = [{"name": "shop", "chartPath": "chart"}, {"name": "other", "chartPath": "other"}]
        config = {"build": {"artifacts": [api, worker]}, "deploy": {"helm": {"releases": releases}}}
        secret = _object("Secret", "other", stringData={"password": "{{ randAlpha 9 }}"})
        return self._chart() | {
            "other/Chart.yaml": "{apiVersion: v2, name: other, version: 1.0.0}",
            "other/templates/secret.yaml": _join([secret]),
            "skaffold.yaml": json.dumps({"apiVersion": "skaffold/v4beta11", "kind": "Config", **config}),
        }

    def _definition(self) -> dict:
        return json.loads(charts.definition(GROUP))

    def _part(self) -> dict:
        return _object("ConfigMap", "part", data={"text": self.part})

    def _objects(self) -> list[dict]:
        settings = {"envFrom": [{"configMapRef": {"name": "settings"}}]}
        job = {"spec": {"template": {"spec": _pod("worker") | {"restartPolicy": "Never"}}}}
        objects = [
            _object("ConfigMap", "settings", data={"GREETING": self.greeting}),
            _deployment("api", _pod("api", **settings, env=[{"name": "WORKER_IMAGE", "value": "worker"}])),
            _deployment("worker", _pod("worker", **settings)),
            _object("CronJob", "nightly", "batch/v1", spec={"schedule": "@daily", "suspend": True, "jobTemplate": job}),
            _object("Note", "sample", f"{GROUP}/v1", spec={"steps": [{"container": {"image": "worker"}}]}),
        ]
        return [*objects, _deployment("extra", _pod("tools", command=COMMAND))] if self.has_extra else objects


def _watch(path: str, target: str) -> dict:
    return {"watch": [{"path": path, "action": "sync", "target": target}]}


def _object(kind: str, name: str, version: str = "v1", **fields: object) -> dict:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def _pod(image: str, **fields: object) -> dict:
    return {"containers": [{"name": "main", "image": image, **fields}], "terminationGracePeriodSeconds": 1}


def _deployment(name: str, pod: dict) -> dict:
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    return _object(
        "Deployment", name, "apps/v1", spec={"selector": {"matchLabels": {"app": name}}, "template": template}
    )


def _join(documents: list[dict]) -> str:
    return "".join(f"---\n{json.dumps(document)}\n" for document in documents)
