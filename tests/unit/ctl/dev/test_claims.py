"""Which claims of a StatefulSet ``ctl dev --down --volumes`` may delete."""

import pytest

from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets.pods.objects.claims import deletes_claims, mark_of, was_created_by, with_marked_claims
from knarr.ctl.projects.origin import ORIGIN
from knarr.protos.k8s.apps_v1_pb2 import StatefulSet
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim


def stateful_set(**template_metadata):
    template = {"metadata": {"name": "data", **template_metadata}}
    return StatefulSet(
        metadata={"name": "db", "creationTimestamp": {"seconds": 100}},
        spec={"selector": {"matchLabels": {"app": "db"}}, "volumeClaimTemplates": [template]},
    )


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, True),
        ({"creationTimestamp": {"seconds": 101}}, True),
        ({"creationTimestamp": {"seconds": 99}}, False),
        ({"name": "data-db-0-backup"}, False),
        ({"labels": {"app": "other"}}, False),
        ({"labels": {"app": "db", PROJECT: "other"}}, False),
    ],
)
def test_an_older_or_unrelated_claim_is_not_the_stateful_sets(change, expected):
    metadata = {"name": "data-db-0", "creationTimestamp": {"seconds": 100}, "labels": {"app": "db"}}
    assert was_created_by(PersistentVolumeClaim(metadata=metadata | change), stateful_set()) is expected


def test_data_is_lost_only_with_claims_and_the_delete_policy():
    database = stateful_set()
    assert not deletes_claims(database)
    database.spec.persistentVolumeClaimRetentionPolicy.whenDeleted = "Delete"
    assert deletes_claims(database)
    database.spec.ClearField("volumeClaimTemplates")
    assert not deletes_claims(database)


def test_only_new_claim_templates_are_marked_as_the_projects():
    def mark(live):
        document = {"spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}}
        return with_marked_claims(document, live, "shop", "/shop")["spec"]["volumeClaimTemplates"][0]["metadata"]

    other = {"name": "data", "labels": {PROJECT: "blog"}, "annotations": {ORIGIN: "/blog"}}
    assert mark(None) == {"name": "data", "labels": {PROJECT: "shop"}, "annotations": {ORIGIN: "/shop"}}
    assert mark(stateful_set()) == {"name": "data"}
    assert mark(stateful_set(**other)) == other
    assert with_marked_claims({"spec": {}}, None, "shop", "/shop") == {"spec": {}}


@pytest.mark.parametrize(
    ("namespace", "origin", "owner"), [("n", "/old", "new"), ("other", "/old", "old"), ("n", "/remarked", "old")]
)
def test_a_claim_with_the_mark_of_its_template_follows_a_stateful_set_that_was_taken_over(namespace, origin, owner):
    template = {"metadata": {"name": "data", "labels": {PROJECT: "old"}, "annotations": {ORIGIN: "/old"}}}
    metadata = {"name": "db", "namespace": "n", "labels": {PROJECT: "new"}}
    taken = StatefulSet(metadata=metadata, spec={"volumeClaimTemplates": [template]})
    metadata = template["metadata"] | {"name": "data-db-0", "namespace": namespace, "annotations": {ORIGIN: origin}}
    assert mark_of(PersistentVolumeClaim(metadata=metadata), [taken]).project == owner
