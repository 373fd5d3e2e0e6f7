"""Checks that an object can be read in every version and encoding that knarr serves."""

import json

from knarr.control.api.codec import from_envelope, from_json, to_envelope, to_json, to_yaml, yaml_documents
from knarr.control.api.kinds import VERSIONS, by_message, stored_kind
from knarr.control.apiserver.objects.versions import to_served_version
from knarr.control.apiserver.rest.tables import row_of


def check_readable(stored) -> None:
    """Run the API server's conversions and encoders on a stored object. All encodings must have the same content."""
    kind = by_message(stored)
    for version in (kind, *(other for other in VERSIONS if stored_kind(other) == kind)):
        obj = to_served_version(version, stored)
        data = json.loads(json.dumps(to_json(obj), allow_nan=False))
        assert to_json(from_json(data)) == data
        assert to_json(from_envelope(to_envelope(obj))) == data
        assert yaml_documents(to_yaml(data)) == [data]
        assert all(isinstance(cell, str) for cell in row_of(version, obj, 2e9, "Metadata")["cells"])
