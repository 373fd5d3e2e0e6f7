"""Every input of Docker's API and of builds is implemented, refused, or named in a warning."""

import ast
import dataclasses
import functools
import inspect
from pathlib import Path
from typing import is_typeddict

import pytest

from knarr.cri_runtime import build, engine
from knarr.cri_runtime.build import instructions, parser, plan, state
from knarr.cri_runtime.build.errors import DockerfileError
from knarr.cri_runtime.build.mounts import RunMount, parse_mount
from knarr.cri_runtime.engine.api import app, parameters
from knarr.cri_runtime.engine.build.buildkit import support as buildkit
from knarr.cri_runtime.engine.build.buildkit.progress import Feed
from knarr.cri_runtime.engine.containers.tmpfs import tmpfs_flags
from knarr.cri_runtime.engine.errors import BadRequest, Unsupported
from knarr.cri_runtime.engine.model import request_types, settings, support, translate
from knarr.cri_runtime.engine.model.docker_types import Config, ExecConfig
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.networks import definition
from knarr.cri_runtime.pod import capabilities, extensions
from knarr.formats.go_json import Map, NoAction, Pointer, conform, decode, schema_of, unknown_fields
from knarr.linux.constants import MS_NOATIME, MS_NODEV, MS_NOEXEC, MS_NOSUID
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.protos.cri import runtime_pb2 as cri

ENGINE = Path(engine.__file__).parent
BODIES = [schema_of(kind) for kind in (ExecConfig, *vars(request_types).values()) if is_typeddict(kind)]


@functools.cache
def tree_of(path):
    return ast.parse(Path(path).read_text())


def strings_in(*nodes):
    return {leaf.value for node in nodes for leaf in ast.walk(node) if isinstance(leaf, ast.Constant)}


def strings_in_functions(paths):
    """The constants that code uses. Those of tables do not count, because a table may only declare a name."""
    kinds = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
    return strings_in(*(node for path in paths for node in tree_of(path).body if isinstance(node, kinds)))


# --- query parameters


def code_of(handler):
    """The definition of a handler, and those of the functions in its module that it calls."""
    functions = {getattr(node, "name", ""): node for node in tree_of(inspect.getfile(handler)).body}
    reached = [functions[handler.__name__]]
    for function in reached:  # the list grows during the iteration
        names = {node.id for node in ast.walk(function) if isinstance(node, ast.Name)}
        reached += [functions[name] for name in names & functions.keys() if functions[name] not in reached]
    return reached


def parameters_read_by(function):
    for node in ast.walk(function):
        if isinstance(node, ast.Call) and node.args:
            callee = ast.unparse(node.func)
            if callee.endswith(("query.get", "query.getall")):
                yield from strings_in(node.args[0])
            elif callee in ("flag", "number", "_json"):
                yield from strings_in(node.args[1])
            elif callee == "filters_of":
                yield "filters"


def handlers():
    routes = app.application(None).router.routes()
    return {f"{route.method} {route.resource.canonical}": route.handler for route in routes if route.method != "HEAD"}


def test_the_table_of_parameters_is_what_the_handlers_read():
    routes = {route: handler for route, handler in handlers().items() if "{version}" not in route}
    assert {*parameters.SUPPORTED, *parameters.NO_ACTION} <= routes.keys()
    for route, handler in routes.items():
        code = code_of(handler)
        listed = set(parameters.SUPPORTED.get(route, "").split())
        read = {name for function in code for name in parameters_read_by(function)}
        assert read <= listed, route
        assert listed <= read | strings_in(*code), route


def test_a_parameter_is_reported_only_if_it_is_set_and_unsupported():
    query = [("t", "a"), ("rm", "1"), ("memory", "5"), ("memory", "6"), ("cachefrom", "null"), ("new", "1")]
    assert parameters.unsupported("POST /build", query) == ["memory", "new"]
    with pytest.raises(BadRequest, match="label is not supported, so nothing was removed"):
        parameters.unsupported("POST /volumes/prune", [("label", "a")])


# --- bodies


def fields_of(shape):
    if isinstance(shape, dict):
        for name, inner in shape.items():
            if inner is not NoAction and name not in (*support.WITHOUT_EFFECT, *support.FOR_CLIENTS):
                yield name
                yield from fields_of(inner)
    elif isinstance(shape, list):
        yield from fields_of(shape[0])
    elif isinstance(shape, Map | Pointer):
        yield from fields_of(shape.values if isinstance(shape, Map) else shape.shape)


def test_every_field_of_every_body_is_read_by_the_engine():
    paths = [path for path in ENGINE.rglob("*.py") if path.name not in ("legacy_format.py", "views.py")]
    used = strings_in_functions(paths) | {"VolumeOptions", "TmpfsOptions"}  # mounts.py computes these two names
    assert {name for body in BODIES for name in fields_of(body)} - used == set()


def warnings_for(config=None, **fields):
    host = settings.with_defaults(conform(fields, settings.HOST_CONFIG))
    settings.check_host(host)
    return support.check(decode(config, Config), host)


def test_every_field_without_an_effect_is_named():
    for name in support.WITHOUT_EFFECT:
        assert [warning.split()[0] for warning in support.discard_warnings({name: 1})] == [name]


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"MemorySwappiness": 0}, "MemorySwappiness"),
        ({"LogConfig": {"Config": {"compress": "true", "max-size": "1m", "max-file": "2"}}}, "compress"),
        ({"LogConfig": {"Config": {"mode": "non-blocking"}}}, "mode"),
        ({"LogConfig": {"Type": "none", "Config": {"max-size": "1m"}}}, "max-size"),
        ({"IpcMode": "none"}, "/dev/shm"),
        ({"DeviceRequests": [{"Capabilities": [["gpu"]], "Options": {"a": "b"}}]}, "DeviceRequests.Options"),
        ({"config": {"Healthcheck": {"Test": ["true"]}}}, "Healthcheck.Test"),
    ],
)
def test_a_value_without_an_effect_is_named(fields, named):
    [warning] = warnings_for(**fields)
    assert named in warning


def test_values_that_request_nothing_cause_no_warning():
    log = {"Config": {"mode": "blocking", "max-size": "1m"}}
    assert warnings_for(MemorySwappiness=-1, Isolation="default", LogConfig=log, SecurityOpt=["label:disable"]) == []


@pytest.mark.parametrize(
    "fields",
    [{"SecurityOpt": ["label=level:s0:c1", "label=disable"]}, {"DeviceRequests": [{"Capabilities": [["tpu"]]}]}],
)
def test_what_cannot_be_enforced_or_provided_is_refused(fields):
    with pytest.raises(Unsupported):
        warnings_for(**fields)


@pytest.mark.parametrize(("value", "is_set"), [("", True), ("=True", True), (":t", True), ("=FALSE", False)])
def test_no_new_privileges_takes_the_booleans_of_go(tmp_path, value, is_set):
    config = translated(tmp_path, SecurityOpt=[f"no-new-privileges{value}"])
    assert config.linux.security_context.no_new_privs == is_set


def translated(tmp_path, **fields):
    host = settings.with_defaults(conform(fields, settings.HOST_CONFIG))
    container = Container("id", "name", 0, "image", decode({"Cmd": ["true"]}, Config), host, {}, [], tmp_path)
    return translate.container_config(container, 0, translate.SandboxConnections(), [], [])


@pytest.mark.parametrize(
    ("added", "dropped", "has_net_admin", "has_chown"),
    [
        (["net_admin"], ["CAP_NET_ADMIN", "CHOWN"], True, False),
        (["ALL"], ["NET_ADMIN"], False, True),
        (["NET_ADMIN"], ["ALL"], True, False),
        (["ALL"], ["all"], True, True),
    ],
)
def test_a_capability_that_is_added_and_dropped_stays(tmp_path, added, dropped, has_net_admin, has_chown):
    requested = translated(tmp_path, CapAdd=added, CapDrop=dropped).linux.security_context.capabilities
    names = capabilities.effective(requested.add_capabilities, requested.drop_capabilities, "")
    assert ("NET_ADMIN" in names, "CHOWN" in names) == (has_net_admin, has_chown)


@pytest.mark.parametrize(
    ("fields", "is_writable"),
    [
        ({}, False),
        ({"Privileged": True}, True),
        ({"SecurityOpt": ["writable-cgroups"]}, True),
        ({"SecurityOpt": ["writable-cgroups=false"], "Privileged": True}, False),
    ],
)
def test_cgroups_are_writable_only_on_request(tmp_path, fields, is_writable):
    assert extensions.has_writable_cgroups(translated(tmp_path, **fields), cri.PodSandboxConfig()) == is_writable


def test_the_annotations_of_a_kubelets_pod_grant_neither_devices_nor_cgroups(tmp_path):
    config = translated(tmp_path, DeviceCgroupRules=["c 42:* rmw"], SecurityOpt=["writable-cgroups"])
    rules = extensions.device_rules(config, cri.PodSandboxConfig())
    assert [str(rule) for rule in rules] == ["c 10:200 rwm", "c 42:* rwm"]
    pod = cri.PodSandboxConfig(labels={extensions.KUBELET_LABEL: "1"})
    assert extensions.device_rules(config, pod) == []
    assert not extensions.has_writable_cgroups(config, pod)


def test_the_last_of_contradicting_tmpfs_options_counts():
    assert tmpfs_flags(["exec", "noexec", "nosuid", "suid", "noatime"]) == MS_NOEXEC | MS_NODEV | MS_NOATIME
    assert tmpfs_flags(["noatime", "atime", "size=1m"]) == MS_NOEXEC | MS_NODEV | MS_NOSUID


def test_nested_fields_are_named_with_their_path():
    endpoint = {"IPAddress": "10.0.0.2", "IPAMConfig": {"Pool": "a"}}
    body = {"NetworkingConfig": {"EndpointsConfig": {"a": endpoint}}, "Healthcheck": {"Port": 1}, "ArgsEscaped": True}
    assert [*unknown_fields(body, schema_of(request_types.ContainerCreate))] == [
        "NetworkingConfig.EndpointsConfig.IPAMConfig.Pool",
        "Healthcheck.Port",
    ]


def test_the_settings_of_a_network_are_named_or_refused():
    mode = "com.docker.network.bridge.gateway_mode_ipv4"
    ipam = {"Options": {"b": "1"}, "Config": [{"Subnet": "fd00::/64"}]}
    options = {"a": "1", definition.MTU: "1400", mode: "nat"}
    request = decode({"Name": "n", "Options": options, "IPAM": ipam, "Scope": "global"}, request_types.NetworkCreate)
    assert [*definition.unsupported_settings(request)] == [
        *("The option a", "The IPAM option b", "The subnet fd00::/64 without EnableIPv6", "The scope global")
    ]
    for restriction in ({mode: "isolated"}, {mode: "routed"}, {"com.docker.network.bridge.inhibit_ipv4": "true"}):
        with pytest.raises(Unsupported, match="cannot be enforced"):
            definition.from_request(request | {"Options": restriction}, "id", 0)


# --- builds


def test_every_supported_option_of_buildkit_is_read():
    paths = [path for path in (ENGINE / "build/buildkit").glob("*.py") if path.name != "support.py"]
    attributes = {name for names in buildkit.EXPORTERS.values() for name in names} - {"tar"}  # its value is refused
    assert {*buildkit.OPTIONS, *attributes} - strings_in_functions(paths) == set()


@pytest.mark.parametrize(
    ("request_", "options", "named"),
    [
        ({}, {"hostname": "a", "vcs:source": "b", "label:a": "b", "attest:sbom": "disabled=true"}, "hostname"),
        ({}, {"ulimit": "nofile=1"}, "--ulimit"),
        ({}, {"build-arg:BUILDKIT_CACHE_MOUNT_NS": "a", "build-arg:A": "b"}, "BUILDKIT_CACHE_MOUNT_NS"),
        ({}, {"multi-platform": "true"}, "multi-platform"),
        ({"cache": {"imports": [{"type": "local"}]}}, {"cache-imports": "[{}]"}, "--cache-from"),
        ({"cache": {"exports": [{"type": "inline"}]}}, {}, "--cache-to"),
        ({"entitlements": ["network.host", "device"]}, {"force-network-mode": "host"}, "--allow device"),
    ],
)
def test_an_option_of_a_build_without_an_effect_is_named(request_, options, named):
    [warning] = buildkit.check_solve(bk.SolveRequest(**request_), bk.GatewayRequest(options=options))
    assert named in warning


def test_a_field_of_a_newer_buildkit_is_reported():
    [warning] = buildkit.check_solve(bk.SolveRequest.FromString(b"\x98\x06\x01"), bk.GatewayRequest())
    assert "field 99" in warning


@pytest.mark.parametrize(
    ("request_", "gateway"),
    [
        ({"proxy_network": True}, {}),
        ({"source_policy": b"a"}, {}),
        ({}, {"source_policies": [b"a"]}),
        ({}, {"options": {"attest:provenance": "mode=max"}}),
    ],
)
def test_policies_and_attestations_are_refused(request_, gateway):
    with pytest.raises(Unsupported):
        buildkit.check_solve(bk.SolveRequest(**request_), bk.GatewayRequest(**gateway))


def test_the_attributes_of_an_exporter_depend_on_its_type():
    attributes = {"name": "a", "push": "true", "unpack": "false"}
    assert buildkit.check_exporter(bk.Exporter(type="moby", attributes=attributes)) == []
    assert "attribute push" in buildkit.check_exporter(bk.Exporter(type="oci", attributes=attributes))[0]
    with pytest.raises(Unsupported, match="overwrite the tag"):
        buildkit.check_exporter(bk.Exporter(type="image", attributes={"push-by-digest": "true"}))


async def test_a_warning_is_sent_once_and_belongs_to_a_step():
    feed = Feed()
    feed.warn("a", "a")
    feed.warn("a")
    feed.close()
    [status] = [status async for status in feed]
    assert [(warning.vertex, warning.text) for warning in status.warnings] == [(status.vertexes[0].digest, b"a")]


@pytest.mark.parametrize(
    ("kind", "producers"),
    [
        *((kind, "instructions.py") for kind in (instructions.Copy, instructions.Run)),
        *((kind, "instructions.py state.py") for kind in (state.CopyFiles, state.RunCommand)),
        (RunMount, "mounts.py"),
    ],
)
def test_every_flag_of_run_copy_and_add_is_used_after_it_is_parsed(kind, producers):
    paths = [path for path in Path(build.__file__).parent.glob("*.py") if path.name not in producers.split()]
    used = {node.attr for path in paths for node in ast.walk(tree_of(path)) if isinstance(node, ast.Attribute)}
    if kind in (state.CopyFiles, state.RunCommand):  # their own methods count, too
        used |= {node.attr for node in ast.walk(ast.parse(inspect.getsource(kind))) if isinstance(node, ast.Attribute)}
    assert {field.name for field in dataclasses.fields(kind)} - used == set()


@pytest.mark.parametrize(
    "line", ["RUN --device=a true", "COPY --checksum=a b c", "ADD --from=a b c", "RUN --mount=type=ssh,required=yes a"]
)
def test_an_unsupported_flag_of_an_instruction_is_refused(line):
    with pytest.raises(DockerfileError):
        plan.plan_build(instructions.read(parser.parse(f"FROM a\n{line}".encode())), {})


def test_a_mount_takes_the_booleans_of_go():
    assert parse_mount("type=cache,target=/a,ro=T").readonly and not parse_mount("target=/a,ro=f").readonly


def test_a_directive_that_asks_for_build_checks_is_reported():
    assert parser.parse(b"# check=skip=A;error=true\nFROM a").warnings
    assert not parser.parse(b"# check=skip=all\nFROM a").warnings


@pytest.mark.parametrize(
    ("driver", "options", "limits"),
    [("json-file", {}, (0, 1)), ("json-file", {"max-size": "1k"}, (1 << 10, 1)), ("local", {}, (20 << 20, 5))],
)
def test_a_log_is_rotated_only_where_docker_rotates_it(driver: str, options: dict, limits: tuple[int, int]) -> None:
    assert settings.log_limits({"LogConfig": {"Type": driver, "Config": options}}) == limits
