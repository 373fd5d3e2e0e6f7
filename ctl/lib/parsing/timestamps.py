"""Parses past points in time: ``10m``, ``2 hours ago``, ``14:05``, a date, or a resource version.

This module is pure (it does no I/O).
"""

import re
from datetime import datetime, timedelta

from knarr.control.api.formats import times
from knarr.ctl.lib.errors import CtlError
from knarr.protos.knarr import insight_pb2 as pb

UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
UNIT_NAME = r"(?:second|sec|minute|min|hour|hr|day|week|wk)s?|[smhdw]"
AGO = re.compile(rf"(?:(\d+(?:\.\d+)?)\s*|an?\s+)({UNIT_NAME})(?![a-z])\s*", re.IGNORECASE)
FORMS = ("%H:%M", "%H:%M:%S", "%Y-%m-%d", "%Y-%m-%d %H:%M", "%Y-%m-%d %H:%M:%S", "%Y-%m-%dT%H:%M:%S")
EXAMPLES = "use '10m', '2 hours ago', '14:05', '2026-01-31 14:05' or a resource version"


def parse_moment(text: str, now: datetime) -> pb.MomentRequest:
    """Parse a point in time or a resource version. Local times use the time zone of ``now``. Raises CtlError."""
    text = text.strip()
    if text.isdecimal():
        return pb.MomentRequest(resource_version=text)
    if text in ("", "now"):
        return pb.MomentRequest()
    if seconds := _seconds_ago(text):
        return pb.MomentRequest(seconds_ago=seconds)
    if times.RFC3339.fullmatch(text):
        return pb.MomentRequest(time=text)
    for form in FORMS:
        try:
            moment = datetime.strptime(text, form)
        except ValueError:
            continue
        if form.startswith("%H"):
            moment = datetime.combine(now.date(), moment.time())
            if moment > now.replace(tzinfo=None):
                moment -= timedelta(days=1)
        return pb.MomentRequest(time=moment.replace(tzinfo=now.tzinfo).isoformat())
    raise CtlError(f"{text!r} is not a valid time: {EXAMPLES}")


def _seconds_ago(text: str) -> float:
    """Parse text such as ``1h 30m`` or ``5 minutes ago`` into seconds. Return 0 if it is not a duration."""
    body = re.sub(r"\s*\bago$", "", text)
    parts = AGO.findall(body)
    if not parts or AGO.sub("", body):
        return 0.0
    return sum(float(number or 1) * UNITS[unit[0].lower()] for number, unit in parts)


def format_local(text: str, now: datetime) -> str:
    """Format an RFC 3339 time in the user's time zone, without the date if it is today."""
    if not text:
        return "<unknown>"
    at = datetime.fromisoformat(text.replace("Z", "+00:00")).astimezone(now.tzinfo)
    return at.strftime("%H:%M:%S" if at.date() == now.date() else "%Y-%m-%d %H:%M:%S")


def age(text: str, now: datetime) -> str:
    """How long ago an RFC 3339 time was, such as ``5m``."""
    if not text:
        return "<unknown>"
    return times.human_duration((now - datetime.fromisoformat(text.replace("Z", "+00:00"))).total_seconds())
