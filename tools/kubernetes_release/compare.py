"""List what knarr lacks or has wrong, given the rows of a table. Both the tool and the unit tests use this module.

Each finding has the form ``TOPIC NAME: explanation``.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import asdict, replace

from google.protobuf.descriptor_pb2 import FileDescriptorSet

from knarr.control.api.admission.normalization import FEATURE_GATES
from knarr.control.api.groups import SERVED
from knarr.protos import jsonform
from tools.kubernetes_release.accepted import ACCEPTED
from tools.kubernetes_release.facts import STABLE
from tools.kubernetes_release.tables import Row, index, wire_rows

NO_TAGS = ("", "", "")
"""The markers, required flag and feature gates of a field that has no ``go`` row."""


def findings(theirs: list[Row], packages: Collection[str], files: FileDescriptorSet) -> Iterator[str]:
    """Compare a table with knarr, whose .proto files are ``files``."""
    ours = list(wire_rows(files, packages))
    yield from wrong_declarations(theirs, ours)
    yield from missing_declarations(theirs, ours)
    if index(theirs, "kind"):  # the tables of gRPC APIs have only wire facts
        yield from wrong_markers(theirs, files)
        yield from wrong_kinds(theirs)
        yield from wrong_gates(theirs, ours)


def unaccepted(found: Iterable[str]) -> list[str]:
    return sorted(finding for finding in found if not any(re.match(pattern, finding) for pattern in ACCEPTED))


def wrong_declarations(theirs: list[Row], ours: list[Row]) -> Iterator[str]:
    """Report the fields, enum values and RPCs that knarr declares differently from the table."""
    for sort, topic in (("message", "field"), ("enum", "enum"), ("rpc", "rpc")):
        known = index(theirs, sort)
        for owner, members in index(ours, sort).items():
            if owner not in known:
                yield f"{sort} {owner}: only knarr has it"
                continue
            for name, facts in members.items():
                if name not in known[owner]:
                    yield f"{topic} {owner}.{name}: only knarr has it"
                elif facts != known[owner][name]:
                    yield f"{topic} {owner}.{name}: is {facts}, but should be {known[owner][name]}"


def missing_fields(theirs: list[Row], ours: list[Row]) -> Iterator[tuple[str, str]]:
    """Yield the message and name of each field that is missing from a message that knarr has."""
    known = index(theirs, "message")
    for owner, members in index(ours, "message").items():
        yield from ((owner, name) for name in known.get(owner, ()) if name not in members)


def missing_declarations(theirs: list[Row], ours: list[Row]) -> Iterator[str]:
    """Report the missing fields, each with the line that declares it, and the missing enum values and RPCs."""
    known = index(theirs, "message")
    tags = index(theirs, "go")
    for owner, name in missing_fields(theirs, ours):
        number, label, type_, *_ = known[owner][name]
        markers, required, gates = tags.get(owner, {}).get(name, NO_TAGS)
        names = list(known[owner])
        position = f"after {names[names.index(name) - 1]}" if name != names[0] else "first"
        gated = f" (feature gate {gates})" if gates else ""
        local_type = type_.replace(owner.rpartition(".")[0] + ".", "")
        line = f"{label} {local_type} {name} = {number};".removeprefix("map ")
        if required or markers:
            line += "  //" + (" Required." if required else "") + (f" json: {markers}" if markers else "")
        yield f"field {owner}.{name}: is missing{gated}; declare it {position}\n    {line}"
    for sort in ("enum", "rpc"):
        known = index(theirs, sort)
        for owner, members in index(ours, sort).items():
            yield from (f"{sort} {owner}.{name}: is missing" for name in known.get(owner, ()) if name not in members)


def wrong_markers(theirs: list[Row], files: FileDescriptorSet) -> Iterator[str]:
    """Report differences in the JSON form of fields, in their order, and in which of them are required."""
    known = index(theirs, "message")
    tags = index(theirs, "go")
    messages = {f"{file.package}.{message.name}": message for file in files.file for message in file.message_type}
    descriptions = dict(line.rstrip().split("\t") for line in jsonform.descriptions(files))
    for block in jsonform.table(files).split("\n\n"):
        (owner, *special), *rows = (line.split("\t") for line in block.splitlines())
        if owner not in known or special not in ([], ["atomic"]):
            continue
        if bool(special) != ("-" in tags.get(owner, ())):
            yield f"marker {owner}: {'remove' if special else 'add'} `json: atomic`"
        forms = {name: jsonform.Form(*columns) for name, *columns in rows if name in known[owner]}
        order = [name for name in known[owner] if name in forms]
        if list(forms) != order:
            yield f"order {owner}: should be {', '.join(order)}"
        for field in (field for field in messages[owner].field if field.name in forms):
            name = f"{owner}.{field.name}"
            markers, required, _ = tags.get(owner, {}).get(field.name, NO_TAGS)
            try:
                expected = jsonform.form(messages[owner], field, markers.split("; ") if markers else [])
            except jsonform.BadComment:
                continue  # the field's type has changed, which wrong_declarations reports
            if differences := _differences(forms[field.name], expected):
                yield f"marker {name}: {differences}\n    " + (f"// json: {markers}" if markers else "(no markers)")
            # Only the fields that appear in the OpenAPI documents have descriptions.
            if name in descriptions and bool(required) != descriptions[name].endswith("Required."):
                yield f"required {name}: {'add' if required else 'remove'} `Required.` at the end of its description"


def _differences(actual: jsonform.Form, expected: jsonform.Form) -> str:
    # The order of allowed values comes from the validation code, which also restricts some types that lack +enum.
    if not expected.enum or set(expected.enum.split(",")) == set(actual.enum.split(",")):
        expected = replace(expected, enum=actual.enum)
    pairs = ((column, getattr(actual, column), value) for column, value in asdict(expected).items())
    return ", ".join(f"{column} is {own!r} instead of {value!r}" for column, own, value in pairs if own != value)


def missing_kinds(theirs: list[Row]) -> Iterator[tuple[str, str]]:
    """Yield the API version and name of each stable kind that knarr does not serve."""
    served = {(kind.api_version, kind.kind) for kind in SERVED}
    for api_version, kinds in index(theirs, "kind").items():
        yield from ((api_version, kind) for kind in kinds if (api_version, kind) not in served)


def wrong_kinds(theirs: list[Row]) -> Iterator[str]:
    yield from (f"kind {api_version}/{kind}: is missing" for api_version, kind in missing_kinds(theirs))
    kinds = index(theirs, "kind")
    resources = index(theirs, "resource")
    for kind in (kind for kind in SERVED if STABLE.fullmatch(kind.version)):
        name = f"kind {kind.api_version}/{kind.kind}"
        scope = kinds.get(kind.api_version, {}).get(kind.kind)
        resource = resources.get(kind.api_version, {}).get(kind.plural)
        if not scope and not resource:
            yield f"{name}: only knarr has it"
        if scope and kind.namespaced != (scope == ("Namespaced",)):
            yield f"{name}: its scope should be {scope[0]}"
        for attribute, expected in zip(("short_names", "categories", "subresources"), resource or (), strict=False):
            if (actual := ",".join(sorted(getattr(kind, attribute)))) != expected:
                yield f"{name}: {attribute} is {actual!r} instead of {expected!r}"


def wrong_gates(theirs: list[Row], ours: list[Row]) -> Iterator[str]:
    """Compare FEATURE_GATES with the gates that are off by default, and with the fields that are tagged with them."""
    gates = index(theirs, "gate")
    tagged = list(_gated_fields(theirs, ours))
    for gate in FEATURE_GATES:
        if gate in gates["on"]:
            yield f"gate {gate}: is in FEATURE_GATES, but is on by default"
        elif gate not in gates["off"] and gate not in dict(tagged):
            yield f"gate {gate}: is in FEATURE_GATES, but not in Kubernetes' list"
    for gate, field in tagged:
        if gate not in gates["on"] and field not in FEATURE_GATES.get(gate, "").split():
            state = "is off by default, so" if gate in gates["off"] else "is not in Kubernetes' list; if it is off,"
            yield f"gate {gate}: {state} FEATURE_GATES should list {field}"


def _gated_fields(theirs: list[Row], ours: list[Row]) -> Iterator[tuple[str, str]]:
    """Yield the gate and ``Message.field`` for each ``+featureGate`` tag on a field that knarr has."""
    declared = index(ours, "message")
    for owner, fields in index(theirs, "go").items():
        for name, (_, _, gates) in fields.items():
            if gates and name in declared.get(owner, ()):
                yield from ((gate, f"{owner.rpartition('.')[2]}.{name}") for gate in gates.split(","))
