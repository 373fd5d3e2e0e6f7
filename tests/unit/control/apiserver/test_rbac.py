"""RBAC: the requests that a rule allows, and the permissions that a user may grant."""

from typing import Any

import pytest

from knarr.control.api.security.rules import allows, covers
from knarr.control.apiserver.auth.default_roles import AUTOUPDATE, EDIT, VIEW, built_in, reconcile_role
from knarr.control.client import Client
from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole, PolicyRule


def rule(verbs: str, groups: str = "core", resources: str = "", names: str = "", urls: str = "") -> PolicyRule:
    """A rule from space-separated lists; ``core`` stands for the core API group."""
    return PolicyRule(
        verbs=verbs.split(),
        apiGroups=[group.replace("core", "") for group in groups.split()] if resources else [],
        resources=resources.split(),
        resourceNames=names.split(),
        nonResourceURLs=urls.split(),
    )


READER = rule("get list", "core apps", "pods pods/log deployments")


@pytest.mark.parametrize(
    ("given", "request_", "is_allowed"),
    [
        (READER, ("get", "", "pods"), True),
        (READER, ("get", "apps", "deployments"), True),
        (READER, ("get", "", "pods/log"), True),
        (READER, ("get", "", "pods/exec"), False),
        (READER, ("delete", "", "pods"), False),
        (READER, ("get", "batch", "jobs"), False),
        (rule("*", "*", "*"), ("escalate", "x", "y/z"), True),
        (rule("update", "*", "*/scale"), ("update", "apps", "deployments/scale"), True),
        (rule("update", "*", "*/scale"), ("update", "apps", "deployments"), False),
        (rule("get", resources="secrets", names="mine"), ("get", "", "secrets", "mine"), True),
        (rule("get", resources="secrets", names="mine"), ("get", "", "secrets", "other"), False),
        (rule("get", resources="secrets", names="mine"), ("get", "", "secrets"), False),
        (rule("get", urls="*"), ("get", "", "pods"), False),
    ],
)
def test_a_rule_allows_what_it_names(given: PolicyRule, request_: Any, is_allowed: bool) -> None:
    assert allows(given, *request_) is is_allowed


def test_a_user_can_grant_only_the_permissions_that_they_hold() -> None:
    held = [READER, rule("watch", resources="pods"), rule("get", urls="/metrics")]
    assert covers(held, rule("get watch", resources="pods"))
    assert covers(held, rule("get", resources="pods", names="one"))
    assert covers(held, rule("get", urls="/metrics"))
    assert not covers(held, rule("*", resources="pods"))
    assert not covers(held, rule("get", resources="secrets pods"))
    assert not covers(held, rule("get", urls="/other"))
    assert not covers([rule("get", resources="secrets", names="mine")], rule("get", resources="secrets"))


def test_the_auth_delegator_role_allows_token_and_access_reviews() -> None:
    roles = {role.metadata.name: role.rules for role in built_in() if isinstance(role, ClusterRole)}
    for group, plural in (("authentication", "tokenreviews"), ("authorization", "subjectaccessreviews")):
        request = ("create", f"{group}.k8s.io", plural)
        assert any(allows(rule, *request) for rule in roles["system:auth-delegator"])
        assert not any(allows(rule, *request) for rule in roles["edit"])
    assert not any(allows(rule, "update", "events.k8s.io", "events") for rule in roles["edit"])


def test_a_rule_with_a_hundred_million_combinations_is_checked_without_enumerating_them() -> None:
    words = " ".join(f"w{number}" for number in range(100))
    huge = rule(words, words, words, words)
    assert covers([rule("*", "*", "*")], huge)
    assert not covers([rule("*", "*", words.removesuffix(" w99"))], huge)


def test_an_upgrade_removes_overly_broad_rules_and_keeps_added_ones() -> None:
    writes = "get list watch create delete deletecollection patch update"
    former = [
        rule(writes, "core", "pods pods/status secrets podtemplates"),
        rule(writes, "apps", "deployments deployments/status controllerrevisions"),
        rule("get list watch", "storage.k8s.io", "csistoragecapacities"),
    ]
    added = rule("get list watch", "core", "nodes")
    upgraded = reconcile_role(ClusterRole(metadata={"name": "edit"}, rules=[*former, added]))
    assert [*upgraded.rules] == [added, *EDIT]
    upgraded.rules.append(former[2])  # an administrator adds the rule back
    assert reconcile_role(upgraded) == upgraded


def test_missing_rules_are_restored_unless_autoupdate_is_off() -> None:
    emptied = ClusterRole(metadata={"name": "view", "annotations": {AUTOUPDATE: "true"}})
    assert [*reconcile_role(emptied).rules] == [*VIEW]
    emptied.metadata.annotations[AUTOUPDATE] = "false"
    assert not reconcile_role(emptied).rules


async def test_a_restart_restores_the_built_in_roles_and_keeps_added_rules(server: Any, client: Any) -> None:
    added = rule("get", resources="secrets")
    role = await client.get(ClusterRole, "system:discovery")
    built_in_rules = [*role.rules]
    await client.update(ClusterRole(metadata=role.metadata, rules=[added]))
    await client.delete(ClusterRole, "system:basic-user")
    await server.stop()
    await server.start()
    async with Client(server.address) as restarted:
        assert [*(await restarted.get(ClusterRole, "system:discovery")).rules] == [added, *built_in_rules]
        assert (await restarted.get(ClusterRole, "system:basic-user")).rules
