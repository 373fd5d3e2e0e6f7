"""Validates an audit policy (kind Policy of audit.k8s.io), for the API server and for ``ctl up``.

This module is pure (it does no I/O).
"""

from collections.abc import Collection
from typing import Any

from knarr.control.api.codec import yaml_documents

LEVELS = ("None", "Metadata", "Request", "RequestResponse")
STAGES = ("RequestReceived", "ResponseStarted", "ResponseComplete", "Panic")
DEFAULT = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: Metadata\n"
_LISTS = ("users", "userGroups", "verbs", "namespaces", "nonResourceURLs", "omitStages")


def parse_rules(text: str) -> list[dict[str, Any]]:
    """Parse an audit policy and return its rules. Raises ValueError if the policy is invalid."""
    documents = yaml_documents(text)
    if len(documents) != 1 or not isinstance(policy := documents[0], dict) or policy.get("kind") != "Policy":
        raise ValueError("its kind is not Policy")
    _check_fields(
        policy, "the policy", ("omitStages",), ("apiVersion", "kind", "metadata", "rules", "omitManagedFields")
    )
    if policy.get("apiVersion", "audit.k8s.io/v1") != "audit.k8s.io/v1":
        raise ValueError("its apiVersion is not audit.k8s.io/v1")
    if not policy.get("rules") or not isinstance(policy["rules"], list):
        raise ValueError("'rules' is missing, or is not a list of at least one rule")
    for index, rule in enumerate(policy["rules"]):
        _check_rule(rule, f"rules[{index}]")
        omitted = {*(policy.get("omitStages") or ()), *(rule.get("omitStages") or ())}
        if unknown := omitted.difference(STAGES):
            raise ValueError(f"omitStages has {min(unknown)!r}: use {', '.join(STAGES)}")
        # knarr logs only this stage, so a rule that omits it logs nothing.
        if "ResponseComplete" in omitted:
            rule["level"] = "None"
        if rule.get("omitManagedFields") is None:
            rule["omitManagedFields"] = bool(policy.get("omitManagedFields"))
    return policy["rules"]


def _check_rule(rule: Any, path: str) -> None:
    _check_fields(rule, path, _LISTS, ("level", "resources", "omitManagedFields"))
    if rule.get("level") not in LEVELS:
        raise ValueError(f"{path} has the level {rule.get('level')!r}: use one of {', '.join(LEVELS)}")
    if not isinstance(resources := rule.get("resources") or [], list):
        raise ValueError(f"{path}.resources is not a list")
    for index, entry in enumerate(resources):
        _check_fields(entry, f"{path}.resources[{index}]", ("resources", "resourceNames"), ("group",))


def _check_fields(entry: object, path: str, lists: Collection[str], others: Collection[str]) -> None:
    """Reject unknown fields and malformed lists, because a misspelled field could make a rule match every request."""
    if not isinstance(entry, dict):
        raise ValueError(f"{path} is not a mapping")
    for name, value in entry.items():
        if name not in lists and name not in others:
            raise ValueError(f"{path} has the unknown field {name!r}")
        is_list = isinstance(value, list) and all(isinstance(item, str) for item in value)
        if name in lists and value is not None and not is_list:
            raise ValueError(f"{name} of {path} is not a list of strings")
