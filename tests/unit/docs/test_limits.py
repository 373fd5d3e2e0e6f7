"""The manual's table of limits has the values of the constants in the code."""

import re
from importlib import import_module
from pathlib import Path

import pytest

PAGE = Path(__file__).resolve().parents[3] / "docs/reference/settings.md"
SECTION = PAGE.read_text().partition("## Input limits\n")[2].partition("\n## ")[0]
TABLE = dict(re.findall(r"^\| (.+) \| (.*\d.*) \|$", SECTION, re.MULTILINE))
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20}
CONSTANTS = {
    "Headers at the API server": ["control.apiserver.rest.connections: HEADERS_MAX HEAD_BYTES_MAX"],
    "URL at the API server": ["control.apiserver.rest.connections: SEGMENTS_MAX PARAMETERS_MAX"],
    "Body at the API server": [
        "control.apiserver.rest.connections: BODY_BYTES_MAX",
        "control.apiserver.rest.bodies: VALUES_MAX",
    ],
    "Selectors": [
        "control.apiserver.objects.reader: TERMS_MAX",
        "control.api.formats.selector_parser: FIELDS_LENGTH_MAX",
    ],
    "JSON patch": ["control.api.patching.patch: OPERATIONS_MAX COPIED_BYTES_MAX"],
    "Defaults that a schema adds": ["control.api.custom.defaulting: ADDED_BYTES_MAX"],
    "Webhook response": ["control.apiserver.store.webhook_client: RESPONSE_BYTES_MAX"],
    "CEL expression": ["control.api.cel.syntax: LENGTH_MAX DEPTH_MAX"],
    "CEL cost of an expression": ["control.api.cel.budget: EXPRESSION_COST_MAX EXPRESSION_S_MAX"],
    "CEL cost of a request, for each schema or policy": ["control.api.cel.budget: REQUEST_COST_MAX REQUEST_S_MAX"],
    "Estimated CEL cost": ["control.api.custom.cel_rules: REQUEST_COST_MAX SCHEMA_COST_MAX"],
    "Text that `$(VAR)` inserts": ["formats.references: EXPANDED_MAX"],
    "Write to the store": ["raftstore.limits: REQUEST_BYTES_MAX TXN_OPS_MAX"],
    "gRPC request": ["rpc.serving: RECEIVE_BYTES_MAX", "rpc.http2.frames: HEADER_LIST_BYTES_MAX"],
    "gRPC connection": ["rpc.http2.receiver: STREAMS_MAX", "rpc.http2.connection: HELD_BYTES_MAX"],
    "Resets of new HTTP/2 streams": ["rpc.http2.core: RESETS_BURST RESETS_PER_S"],
    "Ingress": ["proxy.ingress.client: HEAD_BYTES_MAX", "proxy.ingress.http2.session: STREAMS_MAX"],
    "Body at the Docker engine": ["cri_runtime.engine.api.app: BODY_BYTES_MAX"],
    "Response headers": ["network.http_client: RESPONSE_HEADERS_MAX RESPONSE_HEAD_BYTES_MAX"],
    "Redirects of a registry": ["cri_runtime.images.client.session: _REDIRECTS_MAX"],
    "Image": ["cri_runtime.images.oci.manifest: _LAYERS_MAX MANIFEST_BYTES_MAX"],
    "Nested directories": ["cri_runtime.images.layers.stack: DEPTH_MAX", "trees.validation: _DEPTH_MAX"],
    "tar entry": ["trees.validation: _PATH_BYTES_MAX", "trees.tar_reader: _EXTENSION_BYTES_MAX"],
    "Dockerfile": ["cri_runtime.build.parser: BYTES_MAX", "cri_runtime.build.expansion: LENGTH_MAX"],
    "Nesting in JSON and YAML": ["formats.limits: DEPTH_MAX"],
    "Expanded YAML aliases": ["formats.limits: ALIASED_NODES_MAX ALIASED_BYTES_MAX"],
    "Regular expression": ["formats.patterns: LENGTH_MAX UNICODE_CLASSES_MAX STEPS_MAX"],
    "JSONPath": ["control.api.formats.jsonpath: RESULTS_MAX RANGES_MAX"],
    "Go template": ["ctl.lib.printing.go_template: BLOCKS_MAX TEXT_MAX"],
    "Kustomization": ["ctl.lib.kustomize.files: INCLUSIONS_MAX", "ctl.lib.kustomize.resource: OBJECT_LENGTH_MAX"],
    "Manifest, kubeconfig, build secret, chart file or similar": ["storage.user_files: BYTES_MAX"],
    "Data for `create configmap`, `create secret` or a generator": [
        "ctl.lib.console.text_files: ENTRIES_BYTES_MAX",
        "control.api.validation.configuration: SIZE_MAX",
    ],
    "Compose file, env file or expanded value": ["ctl.projects.compose.limits: TEXT_MAX"],
    "Compose project, with all inclusions": ["ctl.projects.compose.limits: FILES_MAX DEPTH_MAX VALUES_MAX"],
    "Compose config or secret in a pod": ["ctl.projects.compose.convert: DATA_BYTES_MAX"],
}
"""For each row, the constants behind its numbers, in their order, as ``module: NAME NAME``."""


def test_every_row_is_checked() -> None:
    assert list(TABLE) == list(CONSTANTS)


@pytest.mark.parametrize("row", CONSTANTS)
def test_a_row_has_the_values_of_the_code(row: str) -> None:
    numbers = re.findall(r"(\d+(?:[,.]\d+)*)(?: ([KM]iB))?", TABLE[row])
    stated = [float(number.replace(",", "")) * UNITS[unit] for number, unit in numbers]
    actual = []
    for constants in CONSTANTS[row]:
        module, _, names = constants.partition(": ")
        actual += [getattr(import_module(f"knarr.{module}"), name) for name in names.split()]
    assert stated == actual
