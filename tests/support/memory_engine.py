"""The calls of a Docker Engine client that Compose projects make, on containers, networks and volumes in memory."""

import os
from copy import deepcopy

from knarr.ctl.client.engine.errors import DaemonError


class MemoryEngine:
    """``image`` is the ID of every image."""

    def __init__(self):
        self.containers = {}
        self.networks = {}
        self.volumes = {}
        self.image = "sha256:one"

    def list_containers(self, all=False, filters=None):
        def matches(item):
            labels = {*item["Labels"], *(f"{key}={value}" for key, value in item["Labels"].items())}
            mounted = {mount["Name"] for mount in item["Mounts"]}
            return {*(filters or {}).get("label", ())} <= labels and {*(filters or {}).get("volume", ())} <= mounted

        return deepcopy([*filter(matches, [*self.containers.values()])])

    def list_networks(self):
        return [*self.networks.values()]

    def list_volumes(self):
        return [*self.volumes.values()]

    def inspect_image(self, name):
        return {"Id": self.image, "Config": {}}

    def inspect_resource(self, path):
        _, section, name = path.split("/")
        if name not in getattr(self, section):
            raise DaemonError(f"no such {section}: {name}", status=404)
        return getattr(self, section)[name]

    def create(self, path, body, name="", platform=None):
        if path != "/containers/create":
            resource = {"Options": body.get("DriverOpts"), **deepcopy(body)}
            return getattr(self, path.split("/")[1]).setdefault(body["Name"], resource)
        if any(item["Names"] == [f"/{name}"] for item in self.containers.values()):
            raise DaemonError(f"the name {name} is in use", status=409)
        host = body["HostConfig"]
        mounts = []
        binds = [dict(zip(("Source", "Target"), bind.split(":"), strict=False)) for bind in host["Binds"]]
        for mount in (*host["Mounts"], *binds):
            volume = {"Name": mount.get("Source") or os.urandom(32).hex()}
            self.create("/volumes/create", volume | {"Labels": mount.get("VolumeOptions", {}).get("Labels", {})})
            mounts.append(volume | {"Destination": mount["Target"]})
        container = {"Id": os.urandom(32).hex(), "Names": [f"/{name}"], "Labels": body["Labels"], "State": "created"}
        self.containers[container["Id"]] = container | {"Mounts": mounts, "Image": body["Image"], "HostConfig": host}
        return container

    def post(self, path, name):
        self.containers[path.split("/")[2]]["Names"] = [f"/{name}"]

    def delete(self, path, force=False, v=False):
        _, section, name = path.split("/")
        if section == "volumes" and self.list_containers(filters={"volume": [name]}):
            raise DaemonError("the volume is in use", status=409)
        removed = getattr(self, section).pop(name)
        for mount in removed["Mounts"] if v else ():
            if len(mount["Name"]) == 64:
                del self.volumes[mount["Name"]]
