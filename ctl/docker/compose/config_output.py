"""Converts a project to the data that ``docker compose config`` prints.

Scripts read this output, so it follows the way in which Docker Compose serializes its Go structs. A field is left out
if it has the zero value of its type, and the tables below list the exceptions. Their paths have no list indexes, and no
names of services, resources or other items.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator
from typing import Any

from knarr.ctl.projects.compose import scalars, short_syntax
from knarr.ctl.projects.compose.interpolation import find_variables
from knarr.ctl.projects.compose.project import RESOURCES, Project
from knarr.ctl.projects.compose.schema import FILE, Data

_PRINTED_IF_ZERO = (
    *("command", "entrypoint", "attach", "init", "scale", "replicas", "parallelism", "max_attempts", "retries"),
    *("required", "create_host_path", "enable_ipv4", "enable_ipv6", "services"),
)
"""The keys that are printed even when zero, false or empty, because omitting them would change the meaning."""
_OMITTED_VALUES = {
    "services.volumes.bind.create_host_path": True,
    "services.env_file.required": True,
    **{f"services.deploy.{kind}_config.{key}": "0s" for kind in ("update", "rollback") for key in ("delay", "monitor")},
}
_ALWAYS_IN_JSON: dict[str, Data] = {
    "networks": {"ipam": {}},
    "services": {"command": None, "entrypoint": None},
    "services.deploy": {"resources": {}, "placement": {}},
    "services.develop.watch": {"exec": {"command": None}},
    **{f"services.{kind}": {"command": None} for kind in ("post_start", "pre_start", "pre_stop")},
}
"""The defaults of fields that always appear in JSON output. YAML output omits fields with these values."""
_DEVICE_REQUESTS = ("services.gpus", "services.deploy.resources.reservations.devices")


def printed_project(project: Project, is_json: bool, has_unused_resources: bool = False) -> Data:
    """Return the selected services with the resources that they use, or with all resources."""
    model: Data = {"name": project.name, **project.model}
    if not has_unused_resources:
        model.update((kind, project.used(kind)) for kind in RESOURCES)
    model["services"] = {name: _printed_service(dict(project.services[name])) for name in project.services}
    if is_json:
        model.pop("models", None)
    return _printed_record(model, FILE, "", is_json)


def _printed_service(service: Data) -> Data:
    if "scale" in service and "deploy" in service:
        service["deploy"] = service["deploy"] | {"replicas": service["scale"]}
    if "pre_start" in service and "image" in service:
        service["pre_start"] = [{"image": service["image"], **hook} for hook in service["pre_start"]]
    if service.get("mem_swappiness"):
        service["mem_swappiness"] = str(service["mem_swappiness"])
    return dict(sorted(service.items()))


def _printed(value: Any, shape: Any, path: str, is_json: bool) -> Any:
    if isinstance(shape, tuple):
        return _printed(value, shape[1], path, is_json)
    if isinstance(shape, list) and value is not None:
        items = [_printed(item, shape[0], path, is_json) for item in value]
        return sorted(items) if path.endswith("extra_hosts") else items
    if isinstance(shape, dict) and "*" in shape:
        named = {name: _printed(value[name], shape["*"], path, is_json) for name in sorted(value)}
        if path in ("services.networks", "services.models"):
            return {name: item if value[name] else None for name, item in named.items()}
        return named
    if isinstance(shape, dict):
        return _printed_record(value, shape, path, is_json)
    if shape is short_syntax.ulimit and (isinstance(value, dict) or not value):
        limits = value or {"soft": 0, "hard": 0}
        return {key: limit for key, limit in limits.items() if limit or not is_json}
    return int(value) if shape is scalars.number and value.is_integer() else value


def _printed_record(record: Data, shape: Data, path: str, is_json: bool) -> Data:
    if path in _DEVICE_REQUESTS and "device_ids" not in record:
        record = {"count": -1, **record}
    defaults = _ALWAYS_IN_JSON.get(path, {})
    result = dict(defaults) if is_json else {}
    for key, value in record.items():
        field = f"{path}.{key}".lstrip(".")
        if key not in shape:  # an extension, which JSON has only at the top level
            if not (is_json and path):
                result[key] = value
            continue
        printed = _printed(value, shape[key], field, is_json)
        is_default = printed in (None, defaults.get(key), _OMITTED_VALUES.get(field))
        if not is_default and (key in _PRINTED_IF_ZERO or not _is_zero(printed, shape[key])):
            result[key] = printed
    if is_json and path.startswith("services.blkio_config."):
        return {key.title(): value for key, value in result.items()}
    return result


def _is_zero(value: object, shape: object) -> bool:
    if shape in (scalars.size, scalars.quoted_size):
        return value == "0"
    is_record = isinstance(shape, dict) and "*" not in shape
    return not value and not is_record


def printed_template(value: Any) -> Any:
    """Return a project that was not interpolated, in a form that has the same meaning when it is read again.

    Compose does not interpolate the keys of a mapping, so a list such as ``[a.${NAME}=b]`` has to become a list again.
    """
    if isinstance(value, list):
        return [printed_template(item) for item in value]
    if not isinstance(value, dict):
        return value
    if any("$" in key for key in value):
        return [f"{key}={item}" if isinstance(item, str) else key for key, item in value.items()]
    return {key: item if key.startswith("x-") else printed_template(item) for key, item in value.items()}


def variables_of(template: Data) -> dict[str, Data]:
    """Describe each variable used in an uninterpolated project. Raises ValueError if a brace is not closed."""
    variables: dict[str, Data] = {}
    for text in _strings(template):
        for name, operator, word in find_variables(text):
            row = variables.setdefault(name, {"Name": name, "DefaultValue": "", "PresenceValue": "", "Required": False})
            if operator == "?":
                row["Required"] = True
            elif operator:
                row["DefaultValue" if operator == "-" else "PresenceValue"] = word
    return dict(sorted(variables.items()))


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _strings(item)
