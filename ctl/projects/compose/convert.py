"""Converts a Compose project to Kubernetes manifests, reading mounted files into ConfigMaps and Secrets."""

import re
import stat
from base64 import b64encode
from collections.abc import Callable
from copy import deepcopy
from ipaddress import ip_address
from itertools import combinations
from math import ceil
from pathlib import Path

import yaml

from knarr.control.api.admission.podsecurity import SAFE_SYSCTLS
from knarr.control.api.defaults import set_defaults
from knarr.control.api.pods.annotations import NETWORK
from knarr.control.api.serialization.decode import DecodeError, from_json
from knarr.control.api.serialization.documents import Document
from knarr.control.api.validation import validate
from knarr.control.commands.yaml_output import is_plain
from knarr.ctl.client.urls.published import is_public, service_name, service_port_name
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.gpus import gpu_limits
from knarr.ctl.projects.compose.model import (
    Healthcheck,
    Mount,
    Service,
)
from knarr.ctl.projects.compose.project import RESOURCES, Project, is_declared_one_shot, replicas_of
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.compose.security import confinement_of, network_policy, security_context, separation_policy
from knarr.ctl.projects.compose.supported_keys import CONVERT
from knarr.ctl.projects.names import object_name
from knarr.formats.units import duration_s, parse_size
from knarr.network.host_names import is_ip
from knarr.storage.user_files import FileTooLarge, read_file

DATA_BYTES_MAX = 1 << 20
"""The size limit of a ConfigMap or Secret in Kubernetes."""
FILE_BYTES_MAX = 512 << 10
"""The maximum size of a bind-mounted file that is converted to a ConfigMap."""
CLAIM_SIZE = "1Gi"
DOCKER_SOCKET = "docker.sock"
SEEDER_SUFFIX = "-volumes"
"""The name suffix of the init container that copies an image's files into empty volumes."""
HOOK_SUFFIX = re.compile(r"-pre-start-\d+$")
"""Matches the name suffix of an init container that runs a ``pre_start`` hook."""
_HOST_PATH_TYPES = {
    stat.S_IFDIR: "Directory",
    stat.S_IFREG: "File",
    stat.S_IFSOCK: "Socket",
    stat.S_IFCHR: "CharDevice",
    stat.S_IFBLK: "BlockDevice",
}
_DNS_NAME = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*"
_ANNOTATION_KEY = rf"({_DNS_NAME}/)?[a-z0-9]([-a-z0-9_.]{{0,61}}[a-z0-9])?"
_VARIABLE = re.compile(r"[ -<>-~]+")
"""Matches a valid environment variable name, which is printable ASCII without ``=``."""


class _Dumper(yaml.SafeDumper):
    """A YAML dumper that writes no anchors and uses block style for multi-line strings."""

    def ignore_aliases(self, data: object) -> bool:
        return True

    def represent_text(self, text: str) -> yaml.Node:
        if "\n" in text:
            style = "|"
        elif is_plain(text):
            style = None
        else:
            style = '"'
        return self.represent_scalar("tag:yaml.org,2002:str", text, style)


_Dumper.add_representer(str, _Dumper.represent_text)


class Conversion:
    """Converts a Compose project to Kubernetes manifests on construction. Raises CtlError."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self.objects: dict[tuple[str, str], Document] = {}
        """The generated manifests, keyed by kind and name."""
        self.notes: list[str] = []
        """Warnings about behavior that will differ from Compose."""
        networks = [service["networks"].keys() for service in project.services.values() if service.get("networks")]
        if any(one.isdisjoint(other) for one, other in combinations(networks, 2)):
            self.notes.append("the names of services resolve across networks, and their published ports are reachable")
        for name, service in project.services.items():
            if service.get("ports") and confinement_of(project, service):
                self.notes.append(f"{name}: as in Compose, it has no network on which to publish its ports")
                service = service.copy()
                del service["ports"]
            self._add_service(name, service)
        for name, service in project.services.items():  # last, because all other names take precedence
            self._add_hostname(name, service)
        for section in RESOURCES:
            for key, resource in project.used(section).items():
                self._note_omitted(f"{section[:-1]} {key}", *CONVERT.unsupported(section, resource))
        for (kind, name), manifest in self.objects.items():
            if errors := validation_errors(manifest):
                fail(f"a cluster would reject the {kind} {name}: {errors}. Change that value in the Compose file")

    def text(self) -> str:
        """Return the manifests as YAML, preceded by the conversion warnings as comments."""
        documents = yaml.dump_all(self.objects.values(), Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=120)
        return "".join(f"# {note}\n" for note in self.notes) + documents

    def _add_service(self, name: str, service: Service) -> None:
        """Convert one Compose service, and add the resulting Kubernetes objects to ``self.objects``."""
        omitted = CONVERT.unsupported("services", service)
        if is_declared_one_shot(service):
            omitted = [key for key in omitted if not key.startswith(("restart", "deploy.restart_policy"))]
            self.notes.append(f"{name}: it becomes a Job because of its restart policy, and is retried if it fails")
        self._note_omitted(name, *omitted)
        self._workload(name, service)
        self._services(name, service)
        policy = network_policy(self._project, name, object_name) or separation_policy(self._project, name, object_name)
        if policy:
            self._add("networking.k8s.io/v1", "NetworkPolicy", name, spec=policy)

    def _add(self, api_version: str, kind: str, key: str, **fields: object) -> str:
        """Add an object, and return its name."""
        metadata = {
            "name": (name := object_name(key)),
            "labels": {"app.kubernetes.io/part-of": object_name(self._project.name)},
        }
        manifest = {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}
        if self.objects.setdefault((kind, name), manifest) != manifest:
            fail(f"two objects of kind {kind} would be named {name}: rename {key}")
        return name

    def _note_omitted(self, name: str, *settings: str) -> None:
        """Add a warning that lists the settings that could not be converted, if there are any."""
        if settings:
            self.notes.append(f"{name}: omitted: {', '.join(settings)}")

    def _filter_valid(self, name: str, what: str, values: Data, is_valid: Callable[[str], object]) -> Data:
        """Return the items of ``values`` whose keys are valid in Kubernetes, and add a warning for each other key."""
        self.notes += [f"{name}: omitted: the {what} {key!r}" for key in values if not is_valid(key)]
        return {key: value for key, value in values.items() if is_valid(key)}

    def _workload(self, name: str, service: Service) -> None:
        if "build" in service:
            self.notes.append(f"{name}: 'ctl compose build' builds the image {self._project.image_of(name)}")
        if dependencies := service.get("depends_on"):
            self.notes.append(f"{name}: it does not wait for {', '.join(dependencies)}, and is restarted if it fails")
        volumes, mounts = self._volumes(name, service)
        hosts = [text.split("=", 1) for text in service.get("extra_hosts", ())]
        aliases = []
        for host, address in hosts:
            if _is_address(address) and re.fullmatch(_DNS_NAME, host.lower()):
                aliases.append({"ip": str(ip_address(address)), "hostnames": [host.lower()]})
            else:
                self.notes.append(f"{name}: omitted: the extra host {host} with the address {address}")
        groups = [int(group) for group in service.get("group_add", ()) if group.isdecimal()]
        self._filter_valid(name, "group", dict.fromkeys(service.get("group_add", ())), str.isdecimal)
        safe = self._filter_valid(name, "unsafe sysctl", service.get("sysctls", {}), SAFE_SYSCTLS.__contains__)
        sysctls = [{"name": key, "value": value} for key, value in safe.items()]
        container = self._container(name, service) | _non_empty(volumeMounts=mounts)
        pod = _non_empty(
            initContainers=self._hooks(name, service, mounts),
            containers=[container],
            volumes=volumes,
            hostname=service.get("hostname") and object_name(service["hostname"]),
            hostAliases=aliases,
            runtimeClassName=service.get("runtime") == "nvidia" and "nvidia",
            securityContext=_non_empty(supplementalGroups=groups, sysctls=sysctls),
        )
        if "stop_grace_period" in service:
            pod["terminationGracePeriodSeconds"] = _seconds(service["stop_grace_period"])
        pod["enableServiceLinks"] = False  # variables such as REDIS_PORT=tcp://... mislead programs
        selector = {"app": object_name(name)}
        labels = service.get("labels", {}) | service.get("annotations", {})
        annotations = self._filter_valid(name, "label", labels, lambda key: re.fullmatch(_ANNOTATION_KEY, key.lower()))
        if confinement := confinement_of(self._project, service):
            annotations[NETWORK] = confinement
        template = {"metadata": _non_empty(labels=selector, annotations=annotations), "spec": pod}
        if self._project.is_task(name):
            pod["restartPolicy"] = "OnFailure"
            if replicas_of(service) != 1:
                self._note_omitted(name, "the number of replicas, because it becomes a Job")
            self._add("batch/v1", "Job", name, spec={"template": template})
            return
        has_claim = any("persistentVolumeClaim" in volume for volume in volumes)
        # In a rolling update, the new pod would wait for the old pod's GPU forever.
        is_exclusive = has_claim or any(
            key.endswith("/gpu") for key in container.get("resources", {}).get("limits", ())
        )
        spec = {"replicas": replicas_of(service), **_non_empty(strategy=is_exclusive and {"type": "Recreate"})}
        self._add(
            "apps/v1", "Deployment", name, spec=spec | {"selector": {"matchLabels": selector}, "template": template}
        )

    def _hooks(self, name: str, service: Service, mounts: list[Document]) -> list[Document]:
        """Return an init container for each ``pre_start`` hook of a service."""
        containers = []
        for index, hook in enumerate(self._project.pre_start_of(name)):
            if replicas_of(service) > 1 and not hook.get("per_replica"):
                self.notes.append(f"{name}: its pre_start hooks run in each replica, instead of once")
            container = self._container(name, hook) | _non_empty(volumeMounts=deepcopy(mounts))
            container["name"] = f"{object_name(name)[:50]}-pre-start-{index}"
            containers.append(container)
        self.notes = list(dict.fromkeys(self.notes))  # each hook repeats the notes on the settings that it inherits
        return containers

    def _container(self, name: str, service: Service) -> Document:
        command, arguments = (
            [*map(escape_dollars, words or ())] for words in (service.get("entrypoint"), service.get("command"))
        )
        if service.get("entrypoint") == []:
            command, arguments = arguments, []
        variables = self._filter_valid(name, "variable", service.get("environment", {}), _VARIABLE.fullmatch).items()
        if unset := [key for key, value in variables if value is None]:
            self.notes.append(f"{name}: variables without a value keep that of the image: {', '.join(unset)}")
        user, _, group = re.sub(r"\broot\b", "0", service.get("user", "")).partition(":")
        if not re.fullmatch(r"\d*", user + group):
            fail(
                f'service "{name}": a pod cannot select the user {service["user"]} by name, and might run as root '
                "instead: write the numeric IDs, such as 1000:1000"
            )
        numbers = {key: int(id_) for key, id_ in (("runAsUser", user), ("runAsGroup", group)) if id_.isdecimal()}
        capabilities = {
            key: [capability.upper().removeprefix("CAP_") for capability in names]
            for key, names in (("add", service.get("cap_add", [])), ("drop", service.get("cap_drop", [])))
        }
        flags = _non_empty(privileged=service.get("privileged"), readOnlyRootFilesystem=service.get("read_only"))
        flags |= security_context(name, service, lambda option: self._note_omitted(name, f"the security_opt {option}"))
        resources = service.get("deploy", {}).get("resources", {})
        limits: Data = {"cpus": service.get("cpus"), "memory": service.get("mem_limit"), **resources.get("limits", {})}
        requests: Data = {"memory": service.get("mem_reservation"), **resources.get("reservations", {})}
        for key in ("cpus", "memory"):
            if 0 < float(limits[key] or 0) < float(requests.get(key) or 0):
                self.notes.append(f"{name}: the reservation of {key} is lowered to its limit")
                requests[key] = limits[key]
        gpus = gpu_limits(service, lambda text: self.notes.append(f"{name}: {text}"))
        return _non_empty(
            name=object_name(name),
            image=service.get("image") or self._project.image_of(name),
            imagePullPolicy={"always": "Always", "never": "Never"}.get(service.get("pull_policy", ""), "IfNotPresent"),
            command=command,
            args=arguments,
            workingDir=service.get("working_dir"),
            env=[{"name": key, "value": escape_dollars(value)} for key, value in variables if value is not None],
            stdin=service.get("stdin_open"),
            tty=service.get("tty"),
            readinessProbe=_probe(service.get("healthcheck", {})),
            resources=_non_empty(limits=_resources(limits) | gpus, requests=_resources(requests)),
            securityContext=numbers | flags | _non_empty(capabilities=_non_empty(**capabilities)),
        )

    def _volumes(self, name: str, service: Service) -> tuple[list[Document], list[Document]]:
        """Return the pod's ``volumes`` and the container's ``volumeMounts`` for a Compose service."""
        volumes: Document = {}
        mounts: list[Document] = []

        def mount(key: str, target: str, source: Document, **options: object) -> None:
            if any(earlier["mountPath"] == target for earlier in mounts):
                self.notes.append(f"{name}: omitted: a second mount at {target}")
                return
            key = object_name(key)
            while volumes.setdefault(key, source) != source:
                key = f"{key[:55]}-{len(volumes)}"
            mounts.append({"name": key, "mountPath": target, **_non_empty(**options)})

        for volume in service.get("volumes", ()):
            source, target, path = volume.get("source"), volume["target"], Path(volume.get("source", ""))
            if volume["type"] == "volume" and source:
                options = {"readOnly": volume.get("read_only"), "subPath": volume.get("volume", {}).get("subpath")}
                mount(source, target, {"persistentVolumeClaim": {"claimName": self._claim(source)}}, **options)
            elif volume["type"] in ("volume", "tmpfs"):
                empty = (
                    _memory_volume(volume.get("tmpfs", {}).get("size"))
                    if volume["type"] == "tmpfs"
                    else {"emptyDir": {}}
                )
                mount(target, target, empty, readOnly=volume.get("read_only"))
            elif volume["type"] != "bind":
                self._note_omitted(name, f"the mount of type {volume['type']} at {target}")
            elif path.name == DOCKER_SOCKET:  # if the node has none, the kubelet would create a directory in its place
                self._note_omitted(name, f"the Docker socket {source}")
            elif (
                path.is_relative_to(self._project.directory)
                and path.is_file()
                and path.stat().st_size <= FILE_BYTES_MAX
            ):
                if not volume.get("read_only"):
                    self.notes.append(f"{name}: {target} becomes a ConfigMap, so it is read-only")
                key = f"{name}-{path.relative_to(self._project.directory)}"
                mode = {"defaultMode": 0o755} if path.stat().st_mode & 0o100 else {}
                config_map = {"name": self._file("ConfigMap", key, read_file(path)), **mode}
                mount(path.name, target, {"configMap": config_map}, subPath="content")
            else:
                self.notes.append(f"{name}: {source} is mounted from the node that runs the pod")
                mount(target, target, {"hostPath": _host_path(volume)}, readOnly=volume.get("read_only"))
        for target, _, text in (entry.partition(":") for entry in service.get("tmpfs", ())):
            size, is_readonly = self._tmpfs_options(name, target, text)
            mount(target, target, _memory_volume(size), readOnly=is_readonly)
        if "shm_size" in service:
            mount("/dev/shm", "/dev/shm", _memory_volume(service["shm_size"]))
        for target, use, resource in self._project.files_of(service):
            is_secret = any(use is secret for secret in service.get("secrets", ()))
            kind, field, reference = (
                ("Secret", "secret", "secretName") if is_secret else ("ConfigMap", "configMap", "name")
            )
            if resource.get("external"):
                key = object_name(resource["name"])
                self.notes.append(f"{name}: create the {kind} {key} with the key 'content'")
            else:
                try:
                    key = self._file(kind, use["source"], self._project.content_of(resource, DATA_BYTES_MAX))
                except FileTooLarge as err:
                    fail(f"{name}: {err.filename} is larger than 1 MiB, the limit of a {kind}: use a bind mount")
                except OSError as err:
                    fail(f"{name}: cannot read {resource['file']}, the file of {use['source']}: {err.strerror or err}")
            projection = {reference: key, **_non_empty(defaultMode=int(use.get("mode", "0"), 8) & 0o777)}
            mount(key, target, {field: projection}, subPath="content")
        return [{"name": key, **source} for key, source in volumes.items()], mounts

    def _tmpfs_options(self, name: str, target: str, text: str) -> tuple[int, bool]:
        """Parse tmpfs options into (size in bytes, whether read-only). The size is 0 if it is not set."""
        size = 0
        options = text.split(",")
        for option in options:
            if re.fullmatch(r"size=\d+[kmgKMG]?", option):
                size = parse_size(option.removeprefix("size="))
            elif option not in ("", "ro", "rw", "exec", "suid", "dev", "defaults"):
                self._note_omitted(name, f"the option {option} of the tmpfs {target}")
        return size, "ro" in options

    def _claim(self, key: str) -> str:
        if (volume := self._project.model["volumes"][key]).get("external"):
            self.notes.append(f"create the PersistentVolumeClaim {object_name(volume['name'])}")
            return object_name(volume["name"])
        return self._add("v1", "PersistentVolumeClaim", key, spec=claim_spec())

    def _file(self, kind: str, key: str, content: bytes) -> str:
        """Add a ConfigMap or Secret with one file, and return its name."""
        text_field, binary_field = ("stringData", "data") if kind == "Secret" else ("data", "binaryData")
        try:
            return self._add("v1", kind, key, **{text_field: {"content": content.decode()}})
        except UnicodeDecodeError:
            return self._add("v1", kind, key, **{binary_field: {"content": b64encode(content).decode()}})

    def _services(self, name: str, service: Service) -> None:
        """Add the Kubernetes Services for a Compose service's DNS names and published ports.

        The DNS names use headless Services, so that every port is reachable, as in Compose.
        """
        selector = {"app": object_name(name)}
        aliases = [alias for network in service.get("networks", {}).values() for alias in network.get("aliases", ())]
        links = [link.partition(":") for other in self._project.services.values() for link in other.get("links", ())]
        aliases += [service.get("container_name", ""), *(alias for key, _, alias in links if key == name)]
        if not self._project.is_job(name):
            for alias in dict.fromkeys(filter(None, (name, *aliases))):
                self._add_alias(name, service, alias)
        published: Document = {}
        local: Document = {}
        for port in service.get("ports", ()):
            number = int(port.get("published", "").partition("-")[0] or 0) or port["target"]
            protocol = port["protocol"]
            (published if is_public(port) else local)[service_port_name(protocol, number)] = {
                "port": number,
                "targetPort": port["target"],
                "protocol": protocol.upper(),
                **_non_empty(appProtocol=port.get("app_protocol")),
            }
            if not is_public(port):  # a load balancer would also open a node port, which other hosts reach
                self.notes.append(
                    f"{name}: port {number} was for {port['host_ip']} only, so it gets a cluster IP: "
                    f"see 'ctl url service/{service_name(object_name(name), False)}'"
                )
        for kind, ports in (("LoadBalancer", published), ("ClusterIP", local)):
            if ports:
                spec = {"type": kind, "selector": selector, "ports": [{"name": k, **v} for k, v in ports.items()]}
                self._add("v1", "Service", service_name(object_name(name), ports is published), spec=spec)

    def _add_alias(self, name: str, service: Service, alias: str) -> None:
        headless: Document = {"clusterIP": "None", "selector": {"app": object_name(name)}}
        if _probe(service.get("healthcheck", {})):  # as in Compose, its name resolves before it is healthy
            headless["publishNotReadyAddresses"] = True
        if self._add("v1", "Service", alias, spec=headless) != alias.lower():
            self.notes.append(f"{name}: other pods must call it {object_name(alias)} instead of {alias}")

    def _add_hostname(self, name: str, service: Service) -> None:
        """Add a Service for a container's ``hostname``, or warn if another service already uses that name."""
        if not (hostname := service.get("hostname")) or self._project.is_job(name):
            return
        other = self.objects.get(("Service", object_name(hostname)))
        if other and (
            other["spec"].get("clusterIP") != "None" or other["spec"]["selector"]["app"] != object_name(name)
        ):
            self.notes.append(f"{name}: for other pods, its hostname {hostname} leads to another service")
        else:
            self._add_alias(name, service, hostname)


def hook_containers(pod: Document) -> list[Document]:
    """Return the init containers in a pod's spec that run ``pre_start`` hooks."""
    return [item for item in pod.get("initContainers", ()) if HOOK_SUFFIX.search(item["name"])]


def claim_spec() -> Document:
    """Return the PersistentVolumeClaim spec for a Compose volume."""
    return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": CLAIM_SIZE}}}


def _host_path(mount: Mount) -> Document:
    """Return the hostPath of a bind mount. It has a type only if the node must not create a missing path."""
    source = mount["source"]
    if mount.get("bind", {}).get("create_host_path", True):
        return {"path": source}
    try:
        kind = stat.S_IFMT(Path(source).stat().st_mode)
    except OSError:
        kind = stat.S_IFDIR
    return {"path": source, **_non_empty(type=_HOST_PATH_TYPES.get(kind))}


def _non_empty(**fields: object) -> Document:
    """Return the keyword arguments that have a truthy value."""
    return {name: value for name, value in fields.items() if value}


def _memory_volume(size: int | str | None) -> Document:
    """Return an in-memory emptyDir volume, limited to ``size`` bytes if ``size`` is positive."""
    return {"emptyDir": _non_empty(medium="Memory", sizeLimit=_resources({"memory": size}).get("memory"))}


def _is_address(text: str) -> bool:
    return is_ip(text) and "%" not in text


def validation_errors(manifest: Document) -> str:
    """Return the API server's validation errors for a manifest, or an empty string if it is valid."""
    try:
        decoded = from_json(manifest)
    except DecodeError as err:
        return str(err)
    decoded.metadata.namespace = "default"  # placeholders for what the server sets before validation
    if manifest["kind"] == "Service" and decoded.spec.clusterIP:
        decoded.spec.clusterIPs.append(decoded.spec.clusterIP)
    elif manifest["kind"] == "Job":
        decoded.spec.manualSelector = True
        decoded.spec.selector.matchLabels.update(decoded.spec.template.metadata.labels)
    set_defaults(decoded)
    return "; ".join(f"{cause.field}: {cause.message}" for cause in validate(decoded))


def escape_dollars(text: str) -> str:
    """Escape the dollar signs that the kubelet would expand."""
    return re.sub(r"\$(?=[$(])", "$$", text)


def _seconds(duration: str) -> int:
    return ceil(duration_s(duration))


def _resources(amounts: Data) -> Document:
    size = int(amounts.get("memory") or 0)
    memory = f"{size >> 20}Mi" if not size % (1 << 20) else str(size)
    return _non_empty(cpu=amounts.get("cpus") and f"{round(amounts['cpus'] * 1000)}m", memory=size > 0 and memory)


def _probe(health: Healthcheck) -> Document:
    """Convert a health check to a readiness probe. Like Docker, this never restarts an unhealthy container."""
    kind, *words = health.get("test") or ["NONE"]
    if kind == "NONE" or not words or health.get("disable"):
        return {}
    words = [escape_dollars(word) for word in words]
    return _non_empty(
        exec={"command": ["/bin/sh", "-c", " ".join(words)] if kind == "CMD-SHELL" else words},
        periodSeconds=_seconds(health.get("interval", "0")),
        timeoutSeconds=_seconds(health.get("timeout", "30s")),
        failureThreshold=health.get("retries"),
    )
