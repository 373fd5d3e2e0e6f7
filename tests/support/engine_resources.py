"""An engine in memory that a test fills with the containers, networks and volumes of Compose projects."""

from knarr.ctl.projects.compose import labels
from support.memory_engine import MemoryEngine


class FilledEngine(MemoryEngine):
    """The ID of each container is its name. ``stopped`` has the timeout with which each container was stopped."""

    def __init__(self):
        super().__init__()
        self.images = {}
        self.stopped = {}

    def add(self, section, name, marks):
        getattr(self, section)[name] = {"Name": name, "Labels": marks}

    def add_container(self, name, marks=(), state="exited", is_one_off=False, image="web"):
        """Add a container of the project "shop". The part of its name before any hyphen is its service."""
        defaults = {
            labels.PROJECT: "shop",
            labels.SERVICE: name.partition("-")[0],
            f"{labels.LABEL}.config-hash": "1",
            f"{labels.LABEL}.oneoff": str(is_one_off),
        }
        summary = {"Id": name, "Names": [f"/{name}"], "State": state, "Image": image, "Mounts": []}
        self.containers[name] = summary | {"Labels": defaults | dict(marks)}

    def names(self):
        return {*self.containers, *self.networks, *self.volumes, *self.images}

    def list_containers(self, all=False, filters=None):
        return [item for item in super().list_containers(all, filters) if all or item["State"] == "running"]

    def list_networks(self, filters=None):
        return [item for item in self.networks.values() if _matches(item, filters)]

    def list_volumes(self, filters=None):
        return [item for item in self.volumes.values() if _matches(item, filters)]

    def post(self, path, t):
        self.stopped[path.removeprefix("/containers/").removesuffix("/stop")] = t


def _matches(item, filters):
    return not filters or set(filters["label"]) <= {f"{key}={value}" for key, value in item["Labels"].items()}
