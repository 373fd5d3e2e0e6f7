"""The schema of skaffold.yaml (v1beta1 and later), including the keys that ``ctl dev`` does not support.

A schema is a Python type, a one-item list, a dict of allowed keys, or one of the markers ``NoEffect``, ``Ignored`` and
``Unsupported``. An unlisted key is an error, so no setting is dropped silently. This module is pure (it does no I/O).
"""

from dataclasses import dataclass, field
from difflib import get_close_matches
from typing import Any

from knarr.ctl.lib.errors import CtlError, fail
from knarr.formats.yaml_reader.scalars import WORD_BOOLEANS


class UnsupportedError(CtlError):
    """Raised when a valid Skaffold configuration uses a feature that ``ctl dev`` does not support."""


class NoEffect(str):
    """Marks a key that is irrelevant on a local cluster. The string is the reason, which a dry run prints."""


class Ignored(str):
    """Marks a key that is ignored with a warning. The string is advice for the user."""


class Unsupported(str):
    """Marks a key that causes an error, because ignoring it would change the application. The string is advice."""


class Scalar(str):
    """A YAML number or boolean in its original spelling, so that a version such as 1.10 does not become 1.1.

    ``value`` holds the parsed value.
    """

    value: object


ANY_KEY = "<any key>"
REQUIRED = "<required>"
_TYPE_NAMES: dict[type, str] = {str: "string", list: "list", dict: "mapping"}
_STRINGS = {ANY_KEY: str}
_LOCAL = NoEffect("images are built on this host, for its platform, and are not pushed")
_CACHE = NoEffect("builds use the local cache")
_STATUS = NoEffect("ctl dev reports the state of each service until you stop it")
_UPDATED = NoEffect("whatever has changed is updated")
_REMOTE_BUILD = Ignored("images are built on this host; to build them elsewhere, use 'skaffold build'")
_CONTAINERS = Unsupported("describe the containers in a compose.yaml")
_REMOTE = Unsupported("copy it into the project, and refer to it by its path")
_RENDER = Unsupported("save the output of 'skaffold render' in a file, and list that under manifests.rawYaml")
_BUILDER = Unsupported("to build from a Dockerfile, replace this builder with 'docker: {}' or specify --image NAME=DIR")
BUILDERS = ("bazel", "buildpack", "buildpacks", "custom", "jib", "jibGradle", "jibMaven", "ko", "plugin")

_HOST_HOOK = {REQUIRED: ["command"], "command": [str], "os": [str], "dir": str}
_HOOK = {
    "host": _HOST_HOOK,
    "container": {REQUIRED: ["command"], "command": [str], "podName": str, "containerName": str},
}
_HOOKS = {"before": [_HOOK], "after": [_HOOK]}
_BUILD_HOOKS = {"before": [_HOST_HOOK], "after": [_HOST_HOOK]}
_SECRET = {
    REQUIRED: ["id"],
    "id": str,
    "src": str,
    "env": str,
    "dst": Ignored("set the target in RUN --mount"),
}
_DOCKERFILE = {"dockerfile": str, "target": str, "buildArgs": _STRINGS}
_JIB = {"project": str, "args": [str], "type": str, "fromImage": str}
_ARTIFACT = {
    REQUIRED: ["image"],
    "image": str,
    "context": str,
    "docker": {
        **_DOCKERFILE,
        "network": str,
        "addHost": [str],
        "noCache": bool,
        "pullParent": bool,
        "ssh": str,
        "secret": _SECRET,
        "secrets": [_SECRET],
        "cacheFrom": _CACHE,
        "squash": NoEffect("it does not change the files of the image"),
        "cliFlags": Ignored("use buildArgs, target, secrets or another key of docker"),
    },
    "kaniko": {
        **_DOCKERFILE,
        ANY_KEY: Ignored("the Dockerfile is built without kaniko; use the keys of docker"),
    },
    **dict.fromkeys(BUILDERS, _BUILDER),
    "jib": _JIB,
    "jibGradle": _JIB,
    "jibMaven": {**_JIB, "module": str, "profile": str},
    "ko": {
        "fromImage": str,
        "dir": str,
        "main": str,
        "env": [str],
        "flags": [str],
        "ldflags": [str],
        "labels": _STRINGS,
        "dependencies": {"paths": [str], "ignore": [str]},
        "platforms": _LOCAL,
    },
    "requires": [{REQUIRED: ["image"], "image": str, "alias": str}],
    "sync": {
        "manual": [{REQUIRED: ["src", "dest"], "src": str, "dest": str, "strip": str}],
        "infer": [str],
        "hooks": _HOOKS,
        ANY_KEY: Ignored("changes rebuild the image; to copy files instead, use sync.manual or sync.infer"),
    },
    "hooks": _BUILD_HOOKS,
    "platforms": _LOCAL,
    "runtimeType": NoEffect("it is for 'skaffold debug'"),
}
_RELEASE = {
    REQUIRED: ["name"],
    **dict.fromkeys(("name", "chartPath", "remoteChart", "repo", "version", "namespace"), str),
    "setValues": dict,
    "setValueTemplates": dict,
    "artifactOverrides": dict,
    "values": dict,
    "overrides": dict,
    "remote": bool,
    "skipBuildDependencies": bool,
    "setFiles": _STRINGS,
    "valuesFiles": [str],
    "dependsOn": [str],
    "imageStrategy": {
        "fqn": {"property": Ignored("name the value under artifactOverrides")},
        "helm": {"explicitRegistry": bool},
    },
    "createNamespace": NoEffect("a missing namespace is always created"),
    "wait": _STATUS,
    "skipTests": NoEffect("only 'helm test' runs tests"),
    "recreatePods": _UPDATED,
    "upgradeOnChange": _UPDATED,
    "packaged": Ignored("set version and appVersion in Chart.yaml"),
    "useHelmSecrets": Unsupported("decrypt the values, and list the result under valuesFiles"),
}
_HELM = {
    "releases": [_RELEASE],
    "flags": Ignored("use setValues, valuesFiles or another key of the release"),
    "concurrency": NoEffect("releases are installed one after another"),
}
_KUSTOMIZE = {
    "paths": [str],
    "buildArgs": Ignored("if they are needed, list kustomize's output under rawYaml"),
}
_KUBECTL = {
    "defaultNamespace": str,
    "hooks": _HOOKS,
    "flags": Ignored("kubectl is not run; -n selects a namespace"),
}

PIPELINE = {
    "build": {
        "artifacts": [_ARTIFACT],
        "hooks": _BUILD_HOOKS,
        "tagPolicy": NoEffect("images are tagged by their content"),
        **dict.fromkeys(("local", "platforms", "insecureRegistries"), _LOCAL),
        "cluster": _REMOTE_BUILD,
        "googleCloudBuild": _REMOTE_BUILD,
        "kaniko": _REMOTE_BUILD,
        "executionEnvironment": _REMOTE_BUILD,
    },
    "manifests": {
        "rawYaml": [str],
        "kustomize": _KUSTOMIZE,
        "helm": _HELM,
        "hooks": {
            "before": [{"host": _HOST_HOOK}],
            "after": [{"host": {**_HOST_HOOK, "withChange": _RENDER}}],
        },
        **dict.fromkeys(("kpt", "transform", "remoteManifests"), _RENDER),
        **dict.fromkeys(("validate", "output"), Ignored("use 'skaffold render'")),
    },
    "deploy": {
        "kubectl": {**_KUBECTL, "manifests": [str], "remoteManifests": _RENDER},
        "kustomize": {**_KUBECTL, **_KUSTOMIZE, "path": str},
        "helm": {**_HELM, "hooks": _HOOKS},
        "kpt": _RENDER,
        "docker": _CONTAINERS,
        "cloudrun": _CONTAINERS,
        "kubeContext": Ignored("ctl dev deploys only to the local cluster; for another one, use Skaffold"),
        "statusCheck": _STATUS,
        "statusCheckDeadlineSeconds": _STATUS,
        "tolerateFailuresUntilDeadline": _STATUS,
        "logs": NoEffect("each line is prefixed with the name of its service"),
    },
    "portForward": [
        {
            REQUIRED: ["resourceType", "resourceName", "port"],
            "resourceType": str,
            "resourceName": str,
            "namespace": str,
            "port": str,
            "localPort": str,
            "address": str,
        }
    ],
    "resourceSelector": Ignored("built images are inserted into objects of all kinds; --dry-run shows where"),
    "test": Ignored("run the tests with 'skaffold test'"),
    "verify": Ignored("run the tests with 'skaffold verify'"),
    "customActions": Ignored("run them with 'skaffold exec'"),
}
"""The schema of the sections that profiles can override.

Validation happens after the profiles are applied, so inactive profiles may use unsupported keys.
"""

CONFIG = {
    "apiVersion": str,
    "kind": str,
    "metadata": {"name": str, "labels": dict, "annotations": dict},
    "requires": [
        {
            "path": str,
            "configs": [str],
            "activeProfiles": [{REQUIRED: ["name"], "name": str, "activatedBy": [str]}],
            **dict.fromkeys(("git", "googleCloudStorage", "googleCloudBuildRepoV2"), _REMOTE),
        }
    ],
    **PIPELINE,
}
PROFILE = {
    REQUIRED: ["name"],
    "name": str,
    "activation": [{"env": str, "kubeContext": str, "command": str}],
    "requiresAllActivations": bool,
    "patches": [{REQUIRED: ["path"], "op": str, "path": str, "from": str, "value": object}],
    **dict.fromkeys(PIPELINE, object),
}


@dataclass
class Findings:
    """Messages about unused or unsupported keys in skaffold.yaml, grouped by severity."""

    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


def check(value: Any, schema: Any, where: str, findings: Findings) -> Any:
    """Validate ``value`` against ``schema``, and return it without null or unsupported keys.

    Raises CtlError with a message that starts with ``where``.
    """
    if schema is bool:
        if isinstance(value, str) and value in WORD_BOOLEANS:  # in other fields, "yes" is a string
            return WORD_BOOLEANS[value]
        if not isinstance(value, Scalar) or not isinstance(value.value, bool):
            fail(f"{where} must be true or false")
        return value.value
    expected = schema if isinstance(schema, type) else type(schema)
    if not issubclass(type(value), expected):
        fail(f"{where} must be a {_TYPE_NAMES[expected]}")
    if isinstance(schema, list):
        return [check(item, schema[0], f"{where}[{index}]", findings) for index, item in enumerate(value)]
    if isinstance(schema, dict):
        return _check_mapping(value, schema, where, findings)
    if schema is not str:
        return value
    if "\0" in value:
        fail(f"{where} must not contain a NUL character")
    return str(value)


def _check_mapping(value: dict[str, Any], schema: dict[str, Any], where: str, findings: Findings) -> dict[str, Any]:
    separator = " " if where.endswith(":") else "."
    result: dict[str, Any] = {}
    for key, item in value.items():
        path = f"{where}{separator}{key}"
        item_schema = schema.get(key, schema.get(ANY_KEY))
        if item_schema is None:
            fail(f"{path} is not a known key: {_remedy_for_unknown(str(key), schema)}")
        if item is None:
            if schema is _STRINGS:  # a build argument without a value takes it from the environment
                result[str(key)] = None
        elif not isinstance(item_schema, str):
            result[str(key)] = check(item, item_schema, path, findings)
        elif isinstance(item_schema, NoEffect):
            findings.notes.append(f"{path} has no effect: {item_schema}")
        elif item in ("false", []):
            continue
        elif isinstance(item_schema, Ignored):
            findings.warnings.append(f"{path} is ignored: {item_schema}")
        else:
            remedy = item_schema.replace("NAME=DIR", f"{value.get('image')}=DIR")
            findings.errors.append(f"{path} is not supported: {remedy}")
    for key in schema.get(REQUIRED, ()):
        if not result.get(key):
            fail(f"{where} needs the key {key}")
    return result


def _remedy_for_unknown(key: str, schema: dict[str, Any]) -> str:
    known = sorted(schema.keys() - {REQUIRED})
    similar = get_close_matches(key, known, 1)
    if similar:
        return f"did you mean {similar[0]}?"
    return "remove it, or update the file with 'skaffold fix'"
