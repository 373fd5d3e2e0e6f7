"""Renders the templates of docker's ``inspect`` commands, which see Go structs instead of JSON.

The difference shows in many scripts. A struct has ``.ID`` where the JSON has ``Id``, it has the fields that the JSON
omits, and its unset lists print as ``[]``. If a template fails on the struct, docker runs it again on the plain JSON.

This module is pure (it does no I/O).
"""

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.printing.go_template import render
from knarr.ctl.lib.printing.go_values import (
    Duration,
    Fields,
    Int64,
    NilList,
    NilMap,
    NilPointer,
    Number,
    Port,
    Struct,
    Time,
)

STRUCTS = {
    "Container": """ID=Id Created Path Args:[] State:*State Image ResolvConfPath HostnamePath HostsPath LogPath Name
        RestartCount:int Driver Platform MountLabel ProcessLabel AppArmorProfile ExecIDs:[] HostConfig:*HostConfig
        GraphDriver:GraphDriver SizeRw?:*int64 SizeRootFs?:*int64 Mounts:[]MountPoint Config:*Config
        NetworkSettings:*NetworkSettings""",
    "State": """Status Running:bool Paused:bool Restarting:bool OOMKilled:bool Dead:bool Pid:int ExitCode:int Error
        StartedAt FinishedAt Health?:*Health""",
    "Health": "Status FailingStreak:int Log:[]*HealthResult",
    "HealthResult": "Start:time End:time ExitCode:int Output",
    "GraphDriver": "Data:{} Name",
    "MountPoint": "Type? Name? Source Destination Driver? Mode RW:bool Propagation",
    "Config": """Hostname Domainname User AttachStdin:bool AttachStdout:bool AttachStderr:bool
        ExposedPorts?:{port}Empty Tty:bool OpenStdin:bool StdinOnce:bool Env:[] Cmd:[]
        Healthcheck?:*Healthcheck ArgsEscaped?:bool Image
        Volumes:{}Empty WorkingDir Entrypoint:[] NetworkDisabled?:bool MacAddress? OnBuild:[] Labels:{} StopSignal?
        StopTimeout?:*int Shell?:[]""",
    "Empty": "",
    "Healthcheck": """Test?:[] Interval?:duration Timeout?:duration StartPeriod?:duration StartInterval?:duration
        Retries?:int""",
    "HostConfig": """Binds:[] ContainerIDFile LogConfig:LogConfig NetworkMode PortBindings:{port}[]PortBinding
        RestartPolicy:RestartPolicy AutoRemove:bool VolumeDriver VolumesFrom:[] ConsoleSize:[]int Annotations?:{}
        CapAdd:[] CapDrop:[] CgroupnsMode DNS=Dns:[] DNSOptions=DnsOptions:[] DNSSearch=DnsSearch:[] ExtraHosts:[]
        GroupAdd:[] IpcMode Cgroup Links:[] OomScoreAdj:int PidMode Privileged:bool PublishAllPorts:bool
        ReadonlyRootfs:bool SecurityOpt:[] StorageOpt?:{} Tmpfs?:{} UTSMode UsernsMode ShmSize:int64 Sysctls?:{}
        Runtime? Isolation CPUShares=CpuShares:int64 Memory:int64 NanoCPUs=NanoCpus:int64 CgroupParent BlkioWeight:int
        BlkioWeightDevice:[]any BlkioDeviceReadBps:[]any BlkioDeviceWriteBps:[]any BlkioDeviceReadIOps:[]any
        BlkioDeviceWriteIOps:[]any CPUPeriod=CpuPeriod:int64 CPUQuota=CpuQuota:int64
        CPURealtimePeriod=CpuRealtimePeriod:int64 CPURealtimeRuntime=CpuRealtimeRuntime:int64 CpusetCpus CpusetMems
        Devices:[]Device DeviceCgroupRules:[] DeviceRequests:[]DeviceRequest KernelMemory?:int64
        MemoryReservation:int64 MemorySwap:int64 MemorySwappiness:*int64 OomKillDisable:*bool PidsLimit:*int64
        Ulimits:[]*Ulimit CPUCount=CpuCount:int64 CPUPercent=CpuPercent:int64 IOMaximumIOps:int IOMaximumBandwidth:int
        Mounts?:[]Mount MaskedPaths:[] ReadonlyPaths:[] Init?:*bool""",
    "LogConfig": "Type Config:{}",
    "PortBinding": "HostIP=HostIp HostPort",
    "RestartPolicy": "Name MaximumRetryCount:int",
    "Device": "PathOnHost PathInContainer CgroupPermissions",
    "DeviceRequest": "Driver Count:int DeviceIDs:[] Capabilities:[][] Options:{}",
    "Ulimit": "Name Hard:int64 Soft:int64",
    "Mount": """Type? Source? Target? ReadOnly?:bool Consistency? BindOptions?:*any VolumeOptions?:*any
        ImageOptions?:*any TmpfsOptions?:*any ClusterOptions?:*any""",
    "NetworkSettings": """Bridge SandboxID SandboxKey Ports:{port}[]PortBinding HairpinMode:bool LinkLocalIPv6Address
        LinkLocalIPv6PrefixLen:int SecondaryIPAddresses:[]any SecondaryIPv6Addresses:[]any EndpointID Gateway
        GlobalIPv6Address GlobalIPv6PrefixLen:int IPAddress IPPrefixLen:int IPv6Gateway MacAddress
        Networks:{}*Endpoint""",
    "Endpoint": """IPAMConfig:*EndpointAddresses Links:[] Aliases:[] MacAddress DriverOpts:{} GwPriority:int NetworkID
        EndpointID Gateway IPAddress IPPrefixLen:int IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen:int
        DNSNames:[]""",
    "EndpointAddresses": "IPv4Address? IPv6Address? LinkLocalIPs?:[]",
    "Image": """ID=Id RepoTags:[] RepoDigests:[] Parent Comment Created? Container? ContainerConfig?:*Config
        DockerVersion Author Config:*ImageConfig Architecture Variant? Os OsVersion? Size:int64 VirtualSize?:int64
        GraphDriver:GraphDriver RootFS:RootFS Metadata:ImageMetadata""",
    "ImageConfig": """User? ExposedPorts?:{}Empty Env?:[] Entrypoint?:[] Cmd?:[] Volumes?:{}Empty WorkingDir?
        Labels?:{} StopSignal? ArgsEscaped?:bool Healthcheck?:*Healthcheck OnBuild?:[] Shell?:[]""",
    "RootFS": "Type? Layers?:[]",
    "ImageMetadata": "LastTagTime:time",
    "Network": """Name ID=Id Created:time Scope Driver EnableIPv4:bool EnableIPv6:bool IPAM:IPAM Internal:bool
        Attachable:bool Ingress:bool ConfigFrom:ConfigFrom ConfigOnly:bool Containers:{}Member Options:{} Labels:{}
        Peers?:[]any Services?:{}any""",
    "IPAM": "Driver Options:{} Config:[]Subnet",
    "Subnet": "Subnet? IPRange? Gateway? AuxAddress=AuxiliaryAddresses?:{}",
    "ConfigFrom": "Network",
    "Member": "Name EndpointID MacAddress IPv4Address IPv6Address",
    "Volume": """ClusterVolume?:*any CreatedAt? Driver Labels:{} Mountpoint Name Options:{} Scope Status?:{}any
        UsageData?:*any""",
    "Event": """Status=status? ID=id? From=from? Type Action Actor:Actor Scope=scope? Time=time?:int64
        TimeNano=timeNano?:int64""",
    "Actor": "ID Attributes:{}",
}
"""The fields of the structs of docker 28, in their order, each as ``NAME[=JSON_NAME][?][:TYPE]``.

``?`` means that the JSON omits an empty value. A type is a string unless it is named. The prefixes ``[]``, ``{}`` and
``*`` make it a list, a map and a pointer. ``{port}`` is a map whose keys are ports.
"""
FIELD = re.compile(r"(\w+)(?:=(\w+))?(\??):?(\S*)")
SCALARS: dict[str, type] = {"": str, "bool": bool, "int": int, "int64": Int64, "duration": Duration}


def format_documents(documents: Sequence[object], form: str, struct: str) -> str:
    """Format the output of an ``inspect`` command according to its ``--format`` value. Raises CtlError."""
    if not form:
        return json.dumps(documents, indent=4, ensure_ascii=False)
    if form == "json":
        return json.dumps(documents, separators=(",", ":"), ensure_ascii=False)
    return "\n".join(render_document(form, document, struct) for document in documents)


def render_document(template: str, document: object, struct: str) -> str:
    """Render a Go template for a JSON document, treating it as the Docker struct named ``struct``. Raises CtlError."""
    with suppress(CtlError):
        return render(template, _decode(document, struct, has_aliases=False))
    with suppress(CtlError):
        return render(template, json.loads(json.dumps(document, sort_keys=True), parse_int=Number))
    # docker gives up here. This attempt lets a template combine a name of the JSON with the types of the struct.
    return render(template, _decode(document, struct, has_aliases=True))


def _decode(value: Any, kind: str, has_aliases: bool) -> object:
    """Convert a JSON value to the Go type ``kind``. With ``has_aliases``, struct fields also keep their JSON names."""
    if kind.startswith("*") and value is None:
        return NilPointer()
    if kind.startswith("[]"):
        return NilList() if value is None else [_decode(item, kind[2:], has_aliases) for item in value]
    if kind.startswith("{"):
        key_kind, _, item_kind = kind[1:].partition("}")
        items = NilMap() if value is None else Fields()
        items.key_type = Port if key_kind and not has_aliases else str
        items.zero = _decode(None, item_kind, has_aliases)
        for key, item in (value or {}).items():
            items[items.key_type(key)] = _decode(item, item_kind, has_aliases)
        return items
    name = kind.removeprefix("*")
    if name in STRUCTS:
        return _decode_struct(value or {}, kind, has_aliases)
    if name in SCALARS:
        return SCALARS[name]() if value is None else SCALARS[name](value)
    return decode_time(value or "0001-01-01T00:00:00Z") if name == "time" else value


def _decode_struct(document: dict[str, Any], kind: str, has_aliases: bool) -> Struct:
    fields = {}
    json_fields = {}
    for name, json_name, omits_empty, field_kind in FIELD.findall(STRUCTS[kind.removeprefix("*")]):
        value = document.get(json_name or name)
        fields[name] = _decode(value, field_kind, has_aliases)
        is_empty = value is None if field_kind.startswith("*") else not value
        if not (omits_empty and is_empty):
            json_fields[json_name or name] = fields[name]
    struct = Struct(fields, json_fields, is_pointer=kind.startswith("*"))
    if has_aliases:
        struct.aliases = {**document, **json_fields}
    if kind == "*Ulimit":
        struct.text = "{Name}={Soft}:{Hard}".format_map(fields)
    return struct


def decode_time(text: str) -> Time:
    """Convert an RFC 3339 time in UTC to a value that prints like Go's time.Time."""
    text = re.sub(r"\.0+Z|(\.\d*?)0+Z", r"\1Z", text)
    time = Time(text.replace("T", " ").replace("Z", " +0000 UTC"))
    time.json_text = text
    return time
