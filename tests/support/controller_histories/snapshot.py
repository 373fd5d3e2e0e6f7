"""Makes the objects of two control planes comparable, by replacing whatever is random with placeholders."""

import base64
import json
import re
from collections import defaultdict

from cryptography import x509

from support.controller_scenarios.cluster import Json
from support.controller_scenarios.comparison import normalize

RANDOM = {
    r"[0-9a-f]{8}-[0-9a-f-]{27}": "UID",
    r"(?!2020)\d{4}-\d\d-\d\dT[\d:.]+Z": "TIME",
    r"\b10\.[09]\.\d+\.\d+": "IP",
    r"\b10\.1[234]\d\.\d+\.0/": "SUBNET/",
    r"(?<=-)[bcdfghjklmnpqrstvwxz2456789]{5}\b": "SUFFIX",
    r"(?<=-twin)\d+": "",  # controllers choose arbitrarily among such nodes
    r'(?<="ca.crt": ")(-----BEGIN|LS0tLS1CRUdJT)[^"]+': "PEM",
    r'(?<="token": ")ZXlK[^"]+': "JWT",
}


def rank(obj: Json) -> str:
    """Return a sort key that puts corresponding objects in the same order on both sides."""
    metadata = obj["metadata"]
    spec = obj.get("spec", {})
    status = obj.get("status", {})
    labels = {key: value for key, value in metadata.get("labels", {}).items() if not re.search("hash|uid|zone", key)}
    marks = [
        "generateName" in metadata or "addressType" in obj or metadata["name"],
        labels,
        [container["image"] for container in spec.get("containers", ())],
        [(container["ready"], container["state"]) for container in status.get("containerStatuses", ())],
        ["deletionTimestamp" in metadata, "ownerReferences" in metadata, status.get("phase")],
        [obj.get("addressType"), normalize(obj.get("ports") or [])],
        metadata.get("annotations") or {},
        metadata.get("generateName"),
    ]
    return json.dumps(marks, sort_keys=True)


def snapshot(objects: defaultdict[str, list[Json]], hashes: dict[str, str]) -> Json:
    """Return the normalized objects by name.

    The two sides have different hash functions, so the hash of a pod template is replaced with the template's image.
    ``hashes`` collects these replacements, because a pod can outlive its revision.
    """
    for revision in (*objects["replicasets"], *objects["controllerrevisions"]):
        if hash_value := revision["metadata"]["name"].partition("-")[2]:
            hashes[hash_value] = revision.get("data", revision)["spec"]["template"]["spec"]["containers"][0]["image"]
    text = json.dumps(objects)
    for hash_value, image in hashes.items():
        text = text.replace(hash_value, image)
    for pattern, placeholder in RANDOM.items():
        text = re.sub(pattern, placeholder, text)
    result = {}
    for plural, items in json.loads(text).items():
        for obj in sorted(items, key=rank):
            name = f"{plural}/{obj['metadata']['name']}"
            while name in result:
                name += "'"
            obj["metadata"] = {"labels": {}, "annotations": {}} | obj["metadata"]
            if certificate := obj.get("status", {}).get("certificate"):
                obj["status"]["certificate"] = _describe_certificate(certificate)
            obj.get("spec", {}).pop("request", None)  # the signature of a certificate request is random
            result[name] = normalize(obj)
    return result


def _describe_certificate(encoded: str) -> Json:
    certificate = x509.load_pem_x509_certificate(base64.b64decode(encoded))
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    fields = {
        "subject": sorted(attribute.rfc4514_string() for attribute in certificate.subject),
        "issuer": certificate.issuer.rfc4514_string(),
        "seconds": lifetime.total_seconds(),
    }
    return fields | {type(extension.value).__name__: repr(extension.value) for extension in certificate.extensions}
