"""The files of a project with a database and a migration, and the objects that a user creates by hand."""

import json
from dataclasses import dataclass
from pathlib import Path

IMAGE = "history-shell"
KEY = "POSTGRES_PASSWORD"
INITIALIZE = '[ -s /data/login ] || echo "$SOURCE=$PASSWORD" >/data/login; echo "$VERSION" >/data/version'
"""Like a real database, it keeps the first password that it sees. SOURCE is the name of the Secret, if there is one."""
DATABASE = f"trap exit TERM; {INITIALIZE}; sleep 9999 & wait"
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}


@dataclass
class Project:
    """``number`` identifies the directory. A rename keeps it, and a clone gets a new one."""

    number: int
    path: Path
    format: str
    namespace: str
    name: str
    secret: str
    storage_class: str
    is_stateful_set: bool
    version: str = ""
    dockerfile: str = ""

    @property
    def is_compose(self) -> bool:
        return self.format == "engine"

    @property
    def flags(self) -> list[str]:
        flags = {"chart": "-f chart", "kustomize": "-k k8s"}
        return flags.get(self.format, "").split()

    def files(self) -> dict[str, str]:
        files = {"app/Dockerfile": self.dockerfile} if self.dockerfile else {}
        if self.is_compose:
            return files | {"compose.yaml": json.dumps(self._compose())}
        text = "\n---\n".join(map(json.dumps, self._objects()))
        if self.format == "chart":
            chart = {"apiVersion": "v2", "name": self.name, "version": "1.0.0"}
            return files | {"chart/Chart.yaml": json.dumps(chart), "chart/templates/all.yaml": text}
        if self.format == "kustomize":
            files["k8s/kustomization.yaml"] = "resources: [all.yaml]"
        return files | {"k8s/all.yaml": text}

    def _compose(self) -> dict:
        database = {
            **({"build": "app"} if self.dockerfile else {"image": IMAGE}),
            "command": ["sh", "-c", DATABASE.replace("$", "$$")],
            "environment": {"VERSION": self.version},
            "volumes": [f"{self.name}-data:/data"],
        }
        return {"services": {self.name: database}, "volumes": {f"{self.name}-data": {}}}

    def _objects(self) -> list[dict]:
        env = [{"name": "VERSION", "value": self.version}, {"name": "SOURCE", "value": self.secret}]
        pod = pod_spec(DATABASE, f"{self.name}-data", [*env, password_from(self.secret)])
        pod["containers"][0]["image"] = "app" if self.dockerfile else IMAGE
        labels = {"app": self.name}
        spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
        migration = job(f"migrate-{self.name}", pod_spec("true"))
        if not self.is_stateful_set:
            workload = manifest("Deployment", self.name, "apps/v1", spec=spec)
            return [migration, claim(f"{self.name}-data", self.storage_class), workload]
        del pod["volumes"]
        spec |= {"serviceName": self.name, "volumeClaimTemplates": [claim("data", self.storage_class)]}
        return [migration, manifest("StatefulSet", self.name, "apps/v1", spec=spec)]


def handmade(project: Project) -> dict[str, list[dict]]:
    """The things that a user may create next to a project. Most of them use one of the project's names."""
    reader = pod_spec("true", env=[password_from(project.secret, optional=True)])
    nightly = {"schedule": "@daily", "suspend": True, "jobTemplate": {"spec": job("", reader)["spec"]}}
    return {
        "data": [claim("notes", "standard"), job("notes", pod_spec(INITIALIZE, "notes"))],
        "secret": [manifest("Secret", project.secret, stringData={KEY: f"{project.namespace}.{project.secret}"})],
        "reader": [manifest("CronJob", "nightly", "batch/v1", spec=nightly)],
        "pending claim": [claim("pending", project.storage_class)],
        "conflict": [job(f"migrate-{project.name}", pod_spec("true"))],
    }


def manifest(kind: str, name: str, version: str = "v1", **fields: object) -> dict:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def claim(name: str, storage_class: str) -> dict:
    return manifest("PersistentVolumeClaim", name, spec=CLAIM | {"storageClassName": storage_class})


def job(name: str, pod: dict) -> dict:
    return manifest("Job", name, "batch/v1", spec={"template": {"spec": pod | {"restartPolicy": "Never"}}})


def password_from(secret: str, **options: bool) -> dict:
    return {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": secret, "key": KEY, **options}}}


def pod_spec(script: str, claim_name: str = "", env: list[dict] | None = None) -> dict:
    container = {"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", script]}
    pod = {"containers": [container], "terminationGracePeriodSeconds": 1}
    if env:
        container["env"] = env
    if claim_name:
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
        pod["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": claim_name}}]
    return pod
