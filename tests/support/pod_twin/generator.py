"""Generates pods from the fields that the kubelet implements, and what happens to them next. Pure.

A pod's outcome must not depend on timing. So only init containers write to shared volumes, and a container that will be
killed prints nothing. The fields of "Supported with a difference" in docs/reference/compatibility.md are not generated.
"""

import base64
from random import Random

from support.pod_twin.cases import (
    ABSENT_IMAGE,
    HOST,
    IMAGE,
    NAMED_USER_IMAGE,
    NUMBERED_USER_IMAGE,
    SECOND_IMAGE,
    SIDE,
    Case,
    Step,
)

MODES = (0o400, 0o440, 0o600, 0o644, 0o755, 0o777, 0o444, 0)
TEXTS = ("plain", "", "two\nlines", "$(A)", "$$(A)", "$(B)-$(absent)", "$(A", 'ü "q" \\', "a\tb\x01\u00a0", "$$$$")
FIELDS = (
    "metadata.name", "metadata.namespace", "metadata.uid", "metadata.labels['app']", "metadata.annotations['note']",
    "metadata.labels['absent']",
)  # fmt: skip
VARIABLE_FIELDS = (*FIELDS, "spec.nodeName", "spec.serviceAccountName", "status.podIP", "status.podIPs")
RESOURCE_FIELDS = (
    ("limits.cpu", "1m"), ("requests.cpu", "1"), ("limits.memory", "1Mi"), ("requests.memory", "1k"),
    ("requests.ephemeral-storage", "1"), ("limits.ephemeral-storage", "1T"), ("limits.cpu", "1"),
)  # fmt: skip
RESOURCES = (
    {"requests": {"cpu": "10m"}},
    {"requests": {"cpu": "5m", "memory": "16Mi"}, "limits": {"cpu": "800m", "memory": "64Mi"}},
    {"limits": {"memory": "100M"}},
    {"requests": {"cpu": "1m", "ephemeral-storage": "1Mi"}, "limits": {"cpu": "1500m", "ephemeral-storage": "1Gi"}},
)
FIRST_PORT = 8000


def generate(seed, count):
    """``count`` cases. Each depends only on the seed and its number."""
    return [_Generator(f"s{seed}n{number}").case() for number in range(count)]


class _Generator:
    """Makes one case. Its objects have the case's name as a prefix."""

    def __init__(self, name):
        self.name = name
        self.random = Random(name)
        self.volumes = []
        self.containers = []
        self.objects = [self.config_map(name, "1"), self.secret(name, "1")]
        self.needs_late_objects = False
        self.is_alone = True
        """Whether no other container runs while the next one starts. Only then may it change a volume."""
        self.has_host_network = self.maybe(0.05)

    def maybe(self, probability):
        return self.random.random() < probability

    def pick(self, *choices):
        return self.random.choice(choices)

    def some(self, make, most):
        return [make(index) for index in range(self.random.randint(0, most))]

    def optional(self, probability, **choices):
        """Each of the fields with that probability, and with one of its values."""
        return {key: self.pick(*values) for key, values in choices.items() if self.maybe(probability)}

    def case(self):
        self.volumes = self.some(self.volume, 4)
        init = self.some(self.init_container, 2) if self.maybe(0.4) else []
        names = ("web", "app")[: self.pick(1, 1, 2)]
        self.is_alone &= len(names) == 1
        regular = [self.regular_container(name) for name in names]
        spec = {"initContainers": init, "containers": regular, "volumes": self.volumes, **self.pod_settings()}
        metadata = {"labels": {"app": "twin"}, "annotations": {"note": self.pick(*TEXTS), "generation": "1"}}
        steps = self.steps(spec)
        return Case(self.name, {"metadata": metadata, "spec": spec}, self.objects, steps)

    def pod_settings(self):
        spec = {"restartPolicy": self.pick("Never", "Never", "OnFailure", "Always"), "terminationGracePeriodSeconds": 3}
        spec["securityContext"] = self.optional(
            0.2, runAsUser=[0, 1000], runAsGroup=[3000], fsGroup=[0, 2000, 2000], supplementalGroups=[[4000, 5000]],
            supplementalGroupsPolicy=["Strict"], fsGroupChangePolicy=["OnRootMismatch"],
            seccompProfile=[{"type": "RuntimeDefault"}],
        )  # fmt: skip
        spec |= self.optional(
            0.15, automountServiceAccountToken=[False], enableServiceLinks=[False], subdomain=["sub"],
            hostname=["own"], hostAliases=[[{"ip": "192.0.2.1", "hostnames": ["one", "two"]}]],
            dnsPolicy=["Default", "ClusterFirstWithHostNet", "None"], shareProcessNamespace=[True],
        )  # fmt: skip
        spec |= self.optional(0.04, readinessGates=[[{"conditionType": "example.com/open"}]], setHostnameAsFQDN=[True])
        if spec.get("dnsPolicy") == "None" or self.maybe(0.15):
            servers = [f"192.0.2.{number}" for number in range(1, self.pick(2, 4))]
            options = [{"name": "ndots", "value": "2"}, {"name": "edns0"}]
            spec["dnsConfig"] = {"nameservers": servers, **self.optional(0.5, searches=[["a.test"]], options=[options])}
        if self.has_host_network:
            spec["hostNetwork"] = True
        elif self.maybe(0.1):
            spec["securityContext"]["sysctls"] = [{"name": "net.ipv4.ip_local_port_range", "value": "20000 30000"}]
        return spec

    # -- ConfigMaps and Secrets --

    def config_map(self, name, version):
        data = {"a": f"a{version}", "b.conf": "$(A)\n", f"only{version}": ""}
        return {"kind": "ConfigMap", "metadata": {"name": name}, "data": data, "binaryData": {"bin": "Ymlu"}}

    def secret(self, name, version):
        data = {"a": f"s{version}", ".hidden": "h", f"only{version}": "o"}
        encoded = {key: base64.b64encode(text.encode()).decode() for key, text in data.items()}
        return {"kind": "Secret", "metadata": {"name": name}, "data": encoded}

    def reference(self):
        """A reference to the case's ConfigMap or Secret, or to one that is created late."""
        if not self.maybe(0.1):
            return {"name": self.name, **self.optional(0.2, optional=[True])}
        self.needs_late_objects = True
        return {"name": f"{self.name}-late", **self.optional(0.6, optional=[True])}

    def key(self):
        return "absent" if self.maybe(0.06) else "a"

    # -- volumes --

    def volume(self, index):
        kind = self.pick(*["configMap", "secret", "emptyDir", "projected"] * 2, "downwardAPI", "hostPath", "claim")
        mode = self.optional(0.4, defaultMode=MODES)
        if kind == "configMap":
            source = self.selection("c") | mode
        elif kind == "secret":
            source = self.selection("s") | mode
            source["secretName"] = source.pop("name")
        elif kind == "downwardAPI":
            source = self.downward() | mode
        elif kind == "projected":
            source = self.projected() | mode
        elif kind == "emptyDir":
            source = self.optional(0.4, medium=["Memory"], sizeLimit=["10Mi"])
        elif kind == "hostPath":
            source = self.host_path(index)
        else:
            kind = "persistentVolumeClaim"
            source = self.claim(index)
        return {"name": f"v{index}", kind: source}

    def selection(self, prefix):
        source = self.reference()
        if self.maybe(0.4):
            paths = self.random.sample([prefix, f"{prefix}-dir/deep/a", f"{prefix}-dir/b"], self.pick(1, 2))
            source["items"] = [{"key": self.key(), "path": path, **self.optional(0.3, mode=MODES)} for path in paths]
        return source

    def downward(self):
        field = self.pick(*FIELDS, "metadata.labels", "metadata.annotations")
        items = [{"path": "a", "fieldRef": {"fieldPath": field}, **self.optional(0.3, mode=MODES)}]
        if self.maybe(0.5):
            items.append({"path": "size/web", "resourceFieldRef": self.resource_field() | {"containerName": "web"}})
        return {"items": items}

    def projected(self):
        token = {"path": "token", **self.optional(0.5, audience=["other"], expirationSeconds=[600])}
        sources = [
            {"configMap": self.selection("c")},
            {"secret": self.selection("s")},
            {"downwardAPI": self.downward()},
            {"serviceAccountToken": token},
        ]
        return {"sources": self.random.sample(sources, self.random.randint(0, 3))}

    def host_path(self, index):
        name, kind = self.pick(
            ("directory", "Directory"), ("directory", ""), ("file", "File"), (f"new{index}", "DirectoryOrCreate"),
            (f"new{index}", "FileOrCreate"), ("link", "Directory"), ("absent", "Directory"),
            ("directory", "FileOrCreate"), ("file", "DirectoryOrCreate"), ("file", "Socket"),
            ("absent/below", "FileOrCreate"),
        )  # fmt: skip
        return {"path": f"{HOST}/{name}", "type": kind}

    def claim(self, index):
        name = f"{self.name}-{index}-{SIDE}"
        size = {"storage": "1Gi"}
        shared = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
        volume = shared | {"capacity": size, "hostPath": {"path": f"{HOST}/claim{index}", "type": "DirectoryOrCreate"}}
        claim = shared | {"resources": {"requests": size}, "volumeName": name}
        self.objects.append({"kind": "PersistentVolume", "metadata": {"name": name}, "spec": volume})
        self.objects.append({"kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": claim})
        return {"claimName": name, **self.optional(0.3, readOnly=[True])}

    def mounts(self):
        mounts = []
        volumes = [volume for volume in self.volumes if volume["name"] not in ("state", "watch")]
        for volume in self.random.sample(volumes, len(volumes)) * self.pick(1, 1, 1, 2):
            if self.maybe(0.2):
                continue
            outer = self.pick(*mounts) if mounts and self.is_alone else {}
            rarely_works = outer.keys() & {"readOnly", "subPath"}
            parent = outer["mountPath"] if outer and self.maybe(0.05 if rarely_works else 0.3) else "/v"
            path = f"{parent.rstrip('/')}/{self.pick('', '', '', 'in/')}m{len(mounts)}{self.pick('', '', '', '/')}"
            mount = {"name": volume["name"], "mountPath": path, **self.optional(0.15, readOnly=[True])}
            if self.is_alone and self.maybe(0.25):
                mount["subPath"] = self.pick("a", "a", "missing", "missing/below", "c-dir", ".")
            elif self.is_alone and self.maybe(0.08):
                mount["subPathExpr"] = self.pick("$(A)", "x/$(A)", "$(absent)")
            if f"{self.name}-late" in str(volume) and "optional" in str(volume):
                mount.pop("subPath", None)  # a race would decide whether it is the key's file or an empty directory
            mounts.append(mount)
        return mounts

    # -- containers --

    def resource_field(self):
        resource, divisor = self.pick(*RESOURCE_FIELDS)
        return {"resource": resource, "divisor": divisor}

    def variable(self, _):
        name = self.pick("A", "B", "C", "dotted.name", "PATH_TO", "KUBERNETES_PORT", "FROM_IMAGE", "a")
        if self.maybe(0.5):
            return {"name": name, "value": self.pick(*TEXTS, "$(KUBERNETES_SERVICE_PORT)", "$(FROM_IMAGE)")}
        kind = self.pick("fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef")
        if kind == "fieldRef":
            source = {"fieldPath": self.pick(*VARIABLE_FIELDS)}
        elif kind == "resourceFieldRef":
            source = self.resource_field()
        else:
            source = self.reference() | {"key": self.key()}
        return {"name": name, "valueFrom": {kind: source}}

    def container(self, name, behavior):
        port = FIRST_PORT + len(self.containers)
        listens = behavior in ("serve", "stubborn", "quiet") and not self.has_host_network
        spec = {
            "name": name,
            "image": self.pick(*[IMAGE] * 6, NAMED_USER_IMAGE, NUMBERED_USER_IMAGE),
            "imagePullPolicy": "Never",
            "args": [behavior, str(port if listens else 0), *self.some(lambda _: self.pick(*TEXTS), 2)],
            "env": [{"name": "A", "value": "first"}, *self.some(self.variable, 3)],
            "volumeMounts": self.mounts(),
            "securityContext": self.optional(
                0.1, runAsUser=[0, 1000, 1002], runAsGroup=[0, 3001], readOnlyRootFilesystem=[True],
                allowPrivilegeEscalation=[False], capabilities=[{"drop": ["ALL"]}, {"add": ["NET_ADMIN"]}],
            ),
        }  # fmt: skip
        spec |= self.optional(0.15, workingDir=["/tmp", "/new/directory"], command=[["/report"]], stdin=[True])
        spec |= self.optional(0.3, resources=RESOURCES)
        spec["securityContext"] |= self.optional(0.06, runAsNonRoot=[True])
        if self.maybe(0.25):
            source = {self.pick("configMapRef", "secretRef"): self.reference()}
            spec["envFrom"] = [source | self.optional(0.5, prefix=["P_"])]
        if behavior == "message":
            spec |= self.optional(0.5, terminationMessagePath=["/tmp/message"])
        if behavior == "fail-once":
            self.mount_extra(spec, {"name": "state", "emptyDir": {}})
            spec["args"].insert(2, name)
        if self.maybe(0.03):
            spec |= self.pick({"image": ABSENT_IMAGE}, {"command": ["absent"]}, {"image": "Not Valid"})
        self.containers.append(spec)
        return spec

    def mount_extra(self, spec, volume):
        """Mount a volume that ``report.sh`` itself uses."""
        if volume not in self.volumes:
            self.volumes.append(volume)
        spec["volumeMounts"].append({"name": volume["name"], "mountPath": f"/{volume['name']}"})

    def init_container(self, index):
        if self.maybe(0.35):
            sidecar = self.server(f"sidecar{index}")
            self.is_alone = False
            return sidecar | {"restartPolicy": "Always"}
        writes = "write" if self.is_alone else "exit-0"
        return self.container(f"init{index}", self.pick(*[writes, "exit-0"] * 3, "exit-1", "fail-once", "quiet"))

    def regular_container(self, name):
        if self.maybe(0.55):
            return self.server(name)
        behavior = self.pick("exit-0", "exit-0", "exit-1", "message", "fail-once", "fail-on-first-image")
        return self.container(name, behavior)

    def server(self, name):
        """A container that keeps running, with probes and hooks."""
        port = FIRST_PORT + len(self.containers)
        is_killed = self.maybe(0.15)
        spec = self.container(name, "quiet" if is_killed else self.pick("serve", "serve", "serve", "stubborn"))
        if not self.has_host_network:
            spec["ports"] = [{"name": f"port{port}", "containerPort": port}]
        for kind in ("livenessProbe", "readinessProbe", "startupProbe"):
            if self.maybe(0.25):
                spec[kind] = self.harmless_probe(kind, port)
        hooks = ({"exec": {"command": ["true"]}}, {"sleep": {"seconds": 1}})
        failing = ({"exec": {"command": ["false"]}}, {"exec": {"command": ["absent"]}})
        spec["lifecycle"] = self.optional(0.15, postStart=hooks) | self.optional(0.3, preStop=hooks + failing)
        if is_killed and self.maybe(0.3):
            spec["lifecycle"]["postStart"] = self.pick(*failing)
        elif is_killed:
            timing = {"initialDelaySeconds": 1, "periodSeconds": 1, "failureThreshold": self.pick(1, 2)}
            handler = self.failing_handler(port)
            kind = self.pick("livenessProbe", "startupProbe")
            # After a restart, Kubernetes' kubelet briefly takes each running container for started. A race then decides
            # whether the liveness probe runs although the startup probe has never passed.
            startup = spec.get("startupProbe", {})
            if startup.get("failureThreshold") == 1 or "exec" in startup:  # it cannot be run, or $(A) may be empty
                del spec["startupProbe"]
            spec[kind] = handler | timing
        return spec

    def harmless_probe(self, kind, port):
        """A probe that causes no restart: it passes, cannot be run, or only decides about readiness."""
        timing = {"initialDelaySeconds": 3, "periodSeconds": 2, "timeoutSeconds": 5, "failureThreshold": 10}
        if self.maybe(0.2):
            unknown = self.pick({"exec": {"command": ["absent"]}}, {"httpGet": {"port": "absent"}})
            return unknown | timing | {"failureThreshold": 1}
        if kind == "readinessProbe" and self.maybe(0.4):
            return self.failing_handler(port) | timing | {"timeoutSeconds": 1}
        passing = [{"exec": {"command": ["test", "-n", "$(A)"]}}]
        if not self.has_host_network:
            passing += [{"httpGet": {"port": f"port{port}"}}, {"tcpSocket": {"port": port}}]
        return self.pick(*passing) | timing

    def failing_handler(self, port):
        failing = [{"exec": {"command": ["sh", "-c", "echo not well; exit 1"]}}, {"exec": {"command": ["sleep", "9"]}}]
        if not self.has_host_network:
            failing += [{"httpGet": {"port": port, "path": "/absent"}}, {"tcpSocket": {"port": 1}}]
        return self.pick(*failing)

    # -- what happens next --

    def steps(self, spec):
        steps = []
        if self.needs_late_objects:
            late = [self.config_map(f"{self.name}-late", "1"), self.secret(f"{self.name}-late", "1")]
            touch = {"metadata": {"annotations": {"touched": "yes"}}}
            steps.append(Step("the objects are created late", create=late, patch=touch))
        elif self.maybe(0.7):
            make = self.pick(self.change_objects, self.delete_objects, self.change_image, self.resize, self.debug)
            steps += make(spec["containers"][0])
        return [*steps, Step("the pod is deleted", deletes_pod=True)]

    def watch(self, spec):
        item = {"path": "generation", "fieldRef": {"fieldPath": "metadata.annotations['generation']"}}
        self.mount_extra(spec, {"name": "watch", "downwardAPI": {"items": [item]}})

    def change_objects(self, spec):
        self.watch(spec)
        changed = [self.config_map(self.name, "2"), self.secret(self.name, "2")]
        return [Step("the objects change", replace=changed, patch=_generation(self.pick("2", "exit"), "changed"))]

    def delete_objects(self, spec):
        # A container in a crash loop misses its variables only at its next start, and the two back-offs differ.
        exiting = [container for container in self.containers if container["args"][0] not in ("serve", "stubborn")]
        if any(map(_has_variables_of_objects, exiting)):
            return self.change_objects(spec)
        self.watch(spec)
        return [Step("the objects are deleted", delete=self.objects[:2], patch=_generation(self.pick("2", "exit"), ""))]

    def change_image(self, spec):
        changed = {"name": spec["name"], "image": self.pick(SECOND_IMAGE, SECOND_IMAGE, ABSENT_IMAGE)}
        return [Step("the image changes", patch={"spec": {"containers": [changed]}})]

    def resize(self, spec):
        spec["resources"] = RESOURCES[1]
        # The CPU limit stays: on cgroup v1, Kubernetes cannot restart a container whose limit rose while it was down.
        resources = {"requests": {"cpu": "20m", "memory": "32Mi"}, "limits": {"cpu": "800m", "memory": "128Mi"}}
        patch = {"spec": {"containers": [{"name": spec["name"], "resources": resources}]}}
        return [Step("the pod is resized", patch=patch, subresource="resize")]

    def debug(self, spec):
        added = {"name": "debugger", "image": IMAGE, "imagePullPolicy": "Never", "args": ["exit-0", "0"]}
        added["volumeMounts"] = [{"name": volume["name"], "mountPath": "/v/debug"} for volume in self.volumes[:1]]
        added |= self.optional(0.3, targetContainerName=[spec["name"]])
        patch = {"spec": {"ephemeralContainers": [added]}}
        return [Step("a debugger is added", patch=patch, subresource="ephemeralcontainers")]


def _has_variables_of_objects(container):
    """Whether a container takes variables from a ConfigMap or a Secret."""
    sources = [variable.get("valueFrom", {}) for variable in container["env"]]
    return "envFrom" in container or any("configMapKeyRef" in item or "secretKeyRef" in item for item in sources)


def _generation(generation, note):
    """A patch of the pod's annotations. It also makes both kubelets update the pod's volumes at once."""
    return {"metadata": {"annotations": {"generation": generation, "note": note}}}
