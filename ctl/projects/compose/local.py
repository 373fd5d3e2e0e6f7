"""Converts a Compose project to manifests for ``ctl dev``.

The pods run on this host, so they can match Compose more closely, for example by using host ports.
"""

import json
import os
from collections.abc import Callable, Mapping
from ipaddress import ip_address
from pathlib import Path
from typing import cast

from knarr.control.api.pods.annotations import KEEP_COMPLETED, UNSET_ENV
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.urls.published import HOST_PORTS, is_public, service_name, service_port_name
from knarr.ctl.projects.compose.convert import DOCKER_SOCKET, Conversion, has_probe
from knarr.ctl.projects.compose.model import Mount, Port, Service
from knarr.ctl.projects.compose.project import Project, replicas_of, restart_policy_of
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.compose.supported_keys import DEV, UP
from knarr.ctl.projects.names import object_name
from knarr.linux.architecture import architecture

DOCKER_GRACE_S = 10
EXTERNAL_NETWORK = "the connection to other projects (external: true)"


class LocalConversion(Conversion):
    """Converts a Compose project to manifests for the local cluster."""

    def __init__(self, project: Project) -> None:
        self._shared_with_engine: set[str] = set()
        super().__init__(project)

    def differences(self) -> list[str]:
        """Return the conversion warnings that running on the Compose engine would avoid."""
        return [note for note in self.notes if note not in self._shared_with_engine]

    def _note_unless_local(self, text: str) -> None:
        """Drop a warning that does not apply to the local cluster."""

    def _note_omitted(self, name: str, *settings: str) -> None:
        super()._note_omitted(name, *settings)
        lacked_by_engine = UP.unsupported("services", self._project.services.get(name, {}))
        if settings and all(setting in lacked_by_engine for setting in settings):
            self._shared_with_engine.add(self.notes[-1])

    def _unsupported(self, section: str, item: Mapping[str, object]) -> list[str]:
        keys = DEV.unsupported(section, item)
        if section == "networks":
            return [EXTERNAL_NETWORK if key == "external=True" else key for key in keys]
        if section != "services":
            return keys
        service = cast(Service, item)
        if _is_host_platform(service.get("platform", "")):
            keys.remove("platform")
        linked = {link.partition(":")[0] for link in service.get("links", ())}
        restarts = any(use.get("restart") for name, use in service.get("depends_on", {}).items() if name not in linked)
        return [*keys, "depends_on.restart"] if restarts else keys

    def _filter_valid(self, name: str, what: str, values: Data, is_valid: Callable[[str], object]) -> Data:
        if what == "label":  # an application sees labels only through the Docker socket, which has its own note
            values = {key: value for key, value in values.items() if is_valid(key)}
        return super()._filter_valid(name, what, values, is_valid)

    def _may_mount(self, path: Path) -> bool:
        return super()._may_mount(path) or os.path.exists(path)  # noqa: PTH110 - it raises no PermissionError

    def _may_copy(self, mount: Mount) -> bool:
        # A ConfigMap is always read-only, so a file that the service may write is mounted from the host.
        return bool(mount.get("read_only"))

    def _add_service(self, name: str, service: Service) -> None:
        super()._add_service(name, service)
        workload = self.objects.get(("Job", object_name(name))) or self.objects["Deployment", object_name(name)]
        template = workload["spec"]["template"]
        template["spec"].setdefault("terminationGracePeriodSeconds", DOCKER_GRACE_S)
        policy = restart_policy_of(service)[0]
        annotations = {}
        if workload["kind"] == "Job" and policy in ("", "no"):
            workload["spec"]["backoffLimit"] = 0
            template["spec"]["restartPolicy"] = "Never"
        elif workload["kind"] == "Deployment" and policy in ("", "no", "on-failure"):
            annotations[KEEP_COMPLETED] = "true"
        if unset := [key for key, value in service.get("environment", {}).items() if value is None]:
            # The separator is "=", because the name of a variable cannot contain it.
            annotations[UNSET_ENV] = "=".join(unset)
        if annotations:
            template["metadata"].setdefault("annotations", {}).update(annotations)
        self._publish(name, service, workload)
        for mount in service.get("volumes", ()):
            if (path := Path(mount.get("source", ""))).name == DOCKER_SOCKET and self._may_mount(path):
                self.notes.append(f"{name}: the Docker socket {path} does not list pods")
            elif mount["type"] == "volume" and not mount.get("source") and replicas_of(service) > 1:
                self.notes.append(lost_data_note(name, mount["target"]))
        hooks = self._project.pre_start_of(name)
        has_volume = any(mount["type"] == "volume" for mount in service.get("volumes", ()))
        if has_volume and hooks and hooks[0]["image"] != self._project.image_of(name):
            self.notes.append(f"{name}: its new volumes get their first files from the image of its pre_start hook")
        for other, use in service.get("depends_on", {}).items():
            dependency = self._project.services.get(other)
            if dependency and use["condition"] == "service_healthy" and not has_probe(dependency):
                self.notes.append(
                    f"{name}: it waits only until {other} runs, because pods ignore an image's HEALTHCHECK: "
                    f"add a healthcheck to {other}"
                )

    def _publish(self, name: str, service: Service, workload: Document) -> None:
        """Publish a service's ports as host ports, which accept connections even if the pod is not ready."""
        host_ports: dict[tuple[str, int, str], Document] = {}
        for port in service.get("ports", ()):
            manifest = self.objects["Service", service_name(object_name(name), is_public(port))]
            manifest["spec"]["publishNotReadyAddresses"] = True
            if is_public(port):  # like Docker Compose, open only the ports in the file, and no node ports
                manifest["spec"]["allocateLoadBalancerNodePorts"] = False
            if not (number := int(port.get("published", "").partition("-")[0] or 0)):
                continue
            if reason := _why_no_host_port(port, service):
                remedy = f"'ctl url service/{object_name(name)}' prints its address"
                self.notes.append(f"{name}: port {number} is not opened on this host, because {reason}: {remedy}")
                if replicas_of(service) > 1 and "-" not in port["published"]:  # a second container could not start
                    self._shared_with_engine.add(self.notes[-1])
                continue
            address = "" if is_public(port) else port["host_ip"]
            protocol = port["protocol"].upper()
            fields = {"containerPort": port["target"], "hostPort": number, "protocol": protocol}
            host_ports[address, number, protocol] = fields | ({"hostIP": address} if address else {})
            annotations = manifest["metadata"].setdefault("annotations", {})
            addresses = json.loads(annotations.get(HOST_PORTS, "{}")) | {service_port_name(protocol, number): address}
            annotations[HOST_PORTS] = json.dumps(addresses)
        if host_ports:
            workload["spec"]["template"]["spec"]["containers"][0]["ports"] = [*host_ports.values()]
            if workload["kind"] == "Deployment":  # the old pod must release its ports first
                workload["spec"]["strategy"] = {"type": "Recreate"}


def lost_data_note(name: str, path: str) -> str:
    """Return the warning that a service with several replicas loses the data in an anonymous volume."""
    return f"{name}: it has several replicas, so the data in {path} is lost when their pods are replaced"


def _is_host_platform(text: str) -> bool:
    return text.removeprefix("linux/").removesuffix("/v8") in (architecture(), os.uname().machine)


def _why_no_host_port(port: Port, service: Service) -> str:
    if replicas_of(service) > 1:
        return "the service has several replicas"
    try:
        is_ipv4 = is_public(port) or ip_address(port["host_ip"]).version == 4
    except ValueError:
        is_ipv4 = False
    return "" if is_ipv4 else f"{port['host_ip']} is not an IPv4 address"
