"""Converts traces to the OpenTelemetry protocol (OTLP), for collectors. This module is pure (it does no I/O)."""

from typing import Any

from knarr.control.api.formats.times import parse_rfc3339
from knarr.protos.knarr import insight_pb2 as pb

PATH = "/v1/traces"
"""The path at which a collector accepts traces, relative to its URL."""


def request_of(trace: pb.TraceResponse) -> dict[str, Any]:
    """The trace as OpenTelemetry's ExportTraceServiceRequest in JSON.

    Source: opentelemetry.io, OTLP specification, JSON Protobuf encoding.
    """
    by_service: dict[str, list[dict[str, Any]]] = {}
    for number, span in enumerate(trace.spans, 1):
        seconds, nanos = parse_rfc3339(span.begin)
        begin = seconds * 10**9 + nanos
        by_service.setdefault(span.service, []).append(
            {
                "traceId": trace.trace_id,
                "spanId": f"{number:016x}",
                "name": span.name,
                "kind": 1,
                "startTimeUnixNano": str(begin),
                "endTimeUnixNano": str(begin + int(span.seconds * 1e9)),
                "attributes": [{"key": "detail", "value": {"stringValue": span.detail}}] if span.detail else [],
                "status": {"code": 2} if span.is_error else {},
            }
        )
    return {
        "resourceSpans": [
            {
                "resource": {"attributes": [{"key": "service.name", "value": {"stringValue": f"knarr-{service}"}}]},
                "scopeSpans": [{"scope": {"name": "knarr"}, "spans": spans}],
            }
            for service, spans in by_service.items()
        ]
    }
