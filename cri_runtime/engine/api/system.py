"""The routes for system information: ``/version``, ``/info`` and ``/system/df``."""

import os
import platform
import time
import uuid
from collections import Counter
from contextlib import suppress

from aiohttp import web

from knarr.containers import single_id
from knarr.containers.docker_responses import BuildCacheRecord
from knarr.containers.docker_versions import DOCKER_VERSION
from knarr.cri_runtime.cgroups.detect import detect
from knarr.cri_runtime.engine.api import versions
from knarr.cri_runtime.engine.api.containers import sizes
from knarr.cri_runtime.engine.api.httputils import NEWEST, OLDEST, bool_param, engine_of, json_response, version_of
from knarr.cri_runtime.engine.build import cache
from knarr.cri_runtime.engine.containers.limits import available_controllers
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.images import listing
from knarr.cri_runtime.engine.model import views
from knarr.cri_runtime.engine.model.response_types import JsonObject
from knarr.cri_runtime.engine.model.settings import LOG_DRIVERS
from knarr.cri_runtime.images.oci.manifest import Platform
from knarr.cri_runtime.pod.isolation import isolation
from knarr.formats.rfc3339 import docker_time
from knarr.installation.release import release
from knarr.linux import forwarding, procfs
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri

routes = web.RouteTableDef()

LIMITS = {
    "SwapLimit": "memory",
    "CpuCfsPeriod": "cpu",
    "CpuCfsQuota": "cpu",
    "CPUShares": "cpu",
    "CPUSet": "cpuset",
    "PidsLimit": "pids",
}
"""The cgroup controller that each kind of limit needs."""

_KINDS = ("image", "container", "volume", "build-cache")


@routes.get("/version")
async def _version(request: web.Request) -> web.Response:
    knarr_version = release()
    details = {
        "ApiVersion": NEWEST,
        "MinAPIVersion": OLDEST,
        "GitCommit": knarr_version.partition("+")[2],
        "GoVersion": f"python{platform.python_version()}",
        "Os": "linux",
        "Arch": Platform.host().architecture,
        "KernelVersion": os.uname().release,
    }
    components = [
        {"Name": "Engine", "Version": DOCKER_VERSION, "Details": {**details, "Experimental": "false"}},
        {"Name": "knarr", "Version": knarr_version},
    ]
    return json_response(
        {"Platform": {"Name": "knarr"}, "Components": components, "Version": DOCKER_VERSION, **details}
    )


@routes.get("/info")
async def _info(request: web.Request) -> web.Response:
    engine = engine_of(request)
    states = Counter(container.state.status for container in engine.containers.all())
    running = states["running"] + states["restarting"]
    images = (await engine.runtime.cri_images.ListImages(cri.ListImagesRequest())).images
    hub = {"Name": "docker.io", "Mirrors": [], "Secure": True, "Official": True}
    swarm = {"NodeID": "", "NodeAddr": "", "LocalNodeState": "inactive", "ControlAvailable": False, "Error": ""}
    return json_response(
        {
            "ID": str(uuid.uuid5(uuid.NAMESPACE_URL, f"file://{os.uname().nodename}{engine.state_dir}")),
            "Containers": states.total(),
            "ContainersRunning": running,
            "ContainersPaused": states["paused"],
            "ContainersStopped": states.total() - running - states["paused"],
            "Images": len(images),
            "Driver": "overlayfs",
            "DriverStatus": [["Isolation", isolation().name]],
            "DockerRootDir": str(engine.state_dir),
            "Plugins": {"Volume": ["local"], "Network": ["bridge", "host", "null"], "Log": LOG_DRIVERS},
            "LoggingDriver": LOG_DRIVERS[0],
            "IndexServerAddress": "https://index.docker.io/v1/",
            "RegistryConfig": {"InsecureRegistryCIDRs": ["127.0.0.0/8"], "IndexConfigs": {"docker.io": hub}},
            "ServerVersion": DOCKER_VERSION,
            "Runtimes": {"knarr": {}, "nvidia": {}},
            "DefaultRuntime": "knarr",
            "Swarm": {**swarm, "RemoteManagers": None},
            "LiveRestoreEnabled": True,
            "SecurityOptions": [
                "name=seccomp,profile=builtin",
                *(["name=rootless"] if PRIVILEGES.is_confined else []),
                *([single_id.SECURITY_OPTION] if PRIVILEGES.has_one_id else []),
                *(["name=ptrace"] if isolation().name == "ptrace" else []),
            ],
            "CDISpecDirs": [path for path in engine.runtime.config.get("cdi_spec_dirs", "").split(",") if path],
            "Debug": False,
            "ExperimentalBuild": False,
            "Labels": [],
            "Warnings": [*engine.warnings, *_limit_warnings()] or None,
            **_host_info(),
            **_limits(),
        }
    )


def _host_info() -> JsonObject:
    system = os.uname()
    distribution = {}
    with suppress(OSError):
        distribution = platform.freedesktop_os_release()
    return {
        "Name": system.nodename,
        "KernelVersion": system.release,
        "OperatingSystem": distribution.get("PRETTY_NAME", "Linux"),
        "OSVersion": distribution.get("VERSION_ID", ""),
        "OSType": "linux",
        "Architecture": system.machine,
        "NCPU": len(os.sched_getaffinity(0)),
        "MemTotal": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        "IPv4Forwarding": forwarding.IPV4.is_set("lo"),
        "SystemTime": docker_time(time.time_ns()),
    }


def _limit_warnings() -> list[str]:
    ignored = "CPU" if "pids" in available_controllers("none") else "CPU and process"
    warning = f"WARNING: Without cgroups, memory limits are only approximate, and {ignored} limits have no effect."
    return [warning] if detect().version == "none" else []


def _limits() -> JsonObject:
    """Report which resource limits are supported. Without cgroups, the runtime still monitors memory usage."""
    kind = detect().version
    controllers = available_controllers(kind)
    return {
        "CgroupDriver": "none" if kind == "none" else "cgroupfs",
        "CgroupVersion": str(procfs.cgroup_version()),
        "MemoryLimit": True,
        **{limit: controller in controllers for limit, controller in LIMITS.items()},
        "OomKillDisable": False,
    }


@routes.get("/system/df")
async def _disk_usage(request: web.Request) -> web.Response:
    engine = engine_of(request)
    kinds = request.query.getall("type", _KINDS)
    for unknown in set(kinds) - set(_KINDS):
        raise BadRequest(f"unknown object type: {unknown}")
    usage: JsonObject = {"LayersSize": 0, **dict.fromkeys(("Images", "Containers", "Volumes", "BuildCache"))}
    if "image" in kinds:
        usage["LayersSize"], usage["Images"] = await listing.disk_usage(engine, version_of(request))
    if "container" in kinds:
        usage["Containers"] = [
            {**views.to_list_entry(container, engine.networks.settings(container)), **await sizes(engine, container)}
            for container in engine.containers.all()
        ]
    if "volume" in kinds:
        volumes = engine.volumes
        usage["Volumes"] = [
            {
                **volume.document,
                "UsageData": {"RefCount": len(volumes.users(volume.name)), "Size": await volume.size_bytes()},
            }
            for volume in volumes.all()
        ]
    if "build-cache" in kinds:
        usage["BuildCache"] = await _build_cache(engine)
    version = version_of(request)
    if version < versions.DOCKER_29:
        return json_response(usage)
    is_verbose = bool_param(request, "verbose")
    has_both_formats = version == versions.DOCKER_29 and not is_verbose
    return json_response((usage if has_both_formats else {}) | versions.disk_usage(usage, is_verbose))


async def _build_cache(engine: Engine) -> list[BuildCacheRecord]:
    return [
        {
            "ID": entry.id,
            "Type": cache.type_of(entry),
            "Description": "",
            "InUse": False,
            "Shared": entry.is_shared,
            "Size": entry.size_bytes,
            "CreatedAt": docker_time(entry.used_s * 10**9),
            "LastUsedAt": docker_time(entry.used_s * 10**9),
            "UsageCount": 1,
        }
        for entry in await cache.entries(engine)
    ]
