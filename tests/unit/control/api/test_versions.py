"""Kinds that are stored in another version: conversion is lossless in both directions."""

import json
from random import Random
from typing import Any

import pytest
from support.random_objects import random_autoscaler, random_json
from support.readable import check_readable

from knarr.control.api.codec import DecodeError, from_json, to_json
from knarr.control.api.kind import load
from knarr.control.api.kinds import KINDS, VERSIONS, by_kind, stored_kind
from knarr.control.api.printers import printer_of

ALPHA = "autoscaling.alpha.kubernetes.io/"
TARGET = {"kind": "Deployment", "name": "web", "apiVersion": "apps/v1"}


def from_storage(api_version: str, data: dict[str, Any]) -> dict[str, Any]:
    """Convert a stored object to another version."""
    return to_json(load(by_kind(api_version, data["kind"]).from_stored)(from_json(data)))


def to_storage(data: dict[str, Any]) -> dict[str, Any]:
    return to_json(load(by_kind(data["apiVersion"], data["kind"]).to_stored)(from_json(data)))


def metric(type_: str, target: dict[str, Any], **members: Any) -> dict[str, Any]:
    return {"type": type_, type_[0].lower() + type_[1:]: {**members, "target": target}}


def test_versions_have_a_stored_kind() -> None:
    assert {kind.api_version for kind in VERSIONS} >= {"events.k8s.io/v1", "autoscaling/v1"}
    for kind in VERSIONS:
        storage_kind = stored_kind(kind)
        assert (storage_kind.kind, storage_kind.registry_prefix, storage_kind.stored_as) == (
            kind.kind,
            kind.registry_prefix,
            "",
        )
        assert set(kind.subresources) == set(storage_kind.subresources)
        assert kind.to_stored and kind.from_stored and kind.description


@pytest.mark.parametrize("count", [5, pytest.param(200, marks=pytest.mark.long)])
def test_generated_objects_of_every_kind_are_readable(count: int) -> None:
    for kind in KINDS:
        for random in map(Random, range(count)):
            is_autoscaler = kind.kind == "HorizontalPodAutoscaler"  # its columns rely on a valid spec
            data = random_autoscaler(random) if is_autoscaler else random_json(kind.message, random)
            check_readable(from_json(data, kind.message))


@pytest.mark.parametrize("names", [("cpu", "memory"), ("memory", "cpu"), ("memory", "storage", "cpu")])
@pytest.mark.parametrize("unavailable", ["", "cpu", "memory"])
def test_both_versions_of_an_autoscaler_have_the_same_columns(names: tuple[str, ...], unavailable: str) -> None:
    old, new = (by_kind(f"autoscaling/{version}", "HorizontalPodAutoscaler") for version in ("v1", "v2"))
    scaler = new.message()
    for percent, name in enumerate(names):
        scaler.spec.metrics.add(**metric("Resource", {"averageUtilization": 50}, name=name))
        current = {"type": "Resource", "resource": {"name": name, "current": {"averageUtilization": percent}}}
        scaler.status.currentMetrics.add(**({} if name == unavailable else current))
    assert printer_of(old).cells(load(old.from_stored)(scaler), 0) == printer_of(new).cells(scaler, 0)


def test_an_event_keeps_all_its_fields() -> None:
    pod = {"kind": "Pod", "name": "web", "namespace": "default"}
    node = {"kind": "Node", "name": "n1"}
    time = "2026-01-01T00:00:00Z"
    micro = "2026-01-01T00:00:00.000001Z"
    event = {
        "apiVersion": "events.k8s.io/v1",
        "kind": "Event",
        "metadata": {"name": "e", "namespace": "default", "labels": {"a": "b"}},
        "eventTime": micro,
        "series": {"count": 2, "lastObservedTime": micro},
        "reportingController": "example.com/ours",
        "reportingInstance": "ours-1",
        "action": "Start",
        "reason": "Started",
        "regarding": pod,
        "related": node,
        "note": "It runs.",
        "type": "Normal",
        "deprecatedSource": {"component": "ours"},
        "deprecatedFirstTimestamp": time,
        "deprecatedLastTimestamp": time,
        "deprecatedCount": 3,
    }
    core = to_storage(event)
    assert (core["involvedObject"], core["message"], core["reportingComponent"]) == (
        pod,
        "It runs.",
        "example.com/ours",
    )
    assert (core["source"], core["firstTimestamp"], core["count"]) == ({"component": "ours"}, time, 3)
    assert from_storage("events.k8s.io/v1", core) == event


def test_a_v1_autoscaler_keeps_v2_fields_in_annotations() -> None:
    value = {"type": "Value", "value": "5"}
    selector = {"matchLabels": {"a": "b"}}
    average = {"type": "AverageValue", "averageValue": "1k"}
    used = {"averageUtilization": 4, "averageValue": "8m"}
    metrics = [
        metric("ContainerResource", {"type": "Utilization", "averageUtilization": 70}, name="cpu", container="c"),
        metric("Pods", average, metric={"name": "hits", "selector": selector}),
        metric("Object", value, describedObject=TARGET, metric={"name": "hits"}),
        metric("External", average, metric={"name": "jobs", "selector": selector}),
        metric("Resource", {"type": "Utilization", "averageUtilization": 50}, name="cpu"),
    ]
    scaler = {
        "apiVersion": "autoscaling/v2",
        "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "web", "annotations": {"note": "ours"}},
        "spec": {
            "scaleTargetRef": TARGET,
            "minReplicas": 1,
            "maxReplicas": 3,
            "metrics": metrics,
            "behavior": {"scaleDown": {"selectPolicy": "Disabled"}},
        },
        "status": {
            "currentReplicas": 2,
            "desiredReplicas": 2,
            "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu", "current": used}}, {"type": ""}],
            "conditions": [{"type": "AbleToScale", "status": "True", "lastTransitionTime": None}],
        },
    }
    old = from_storage("autoscaling/v1", scaler)
    assert (old["spec"]["targetCPUUtilizationPercentage"], old["status"]["currentCPUUtilizationPercentage"]) == (50, 4)
    annotated = json.loads(old["metadata"]["annotations"][f"{ALPHA}metrics"])
    assert annotated[1] == {
        "type": "Pods",
        "pods": {"metricName": "hits", "selector": selector, "targetAverageValue": "1k"},
    }
    assert annotated[2]["object"] == {"target": TARGET, "metricName": "hits", "targetValue": "5"}
    assert to_storage(old) == scaler


def test_conversion_annotations_on_the_stored_version_are_ignored() -> None:
    metadata = {"name": "web", "annotations": {f"{ALPHA}metrics": "[1]"}}
    scaler = {"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": metadata, "spec": {}}
    assert "annotations" not in from_storage("autoscaling/v1", scaler)["metadata"]


@pytest.mark.parametrize(
    "text", ["{", "5", "[1]", '[{"type": "Pods"}]', '[{"type": "Pods", "pods": {"metricName": 1}}]']
)
def test_a_malformed_conversion_annotation_is_rejected(text: str) -> None:
    metadata = {"name": "web", "annotations": {f"{ALPHA}metrics": text}}
    with pytest.raises(DecodeError):
        to_storage(
            {"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": metadata, "spec": {}}
        )
