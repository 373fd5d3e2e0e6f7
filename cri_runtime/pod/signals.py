"""Converts signals between numbers, CRI's enum and the names in images. This module is pure (it does no I/O)."""

import signal

from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.formats.units import is_number
from knarr.linux.constants import SIGNALS
from knarr.protos.cri import runtime_pb2 as cri


def number_of(name: str) -> int:
    """The number of ``SIGTERM``, ``TERM``, ``SIGRTMIN+3`` or ``15``. Raises InvalidConfig."""
    text = name.upper()
    if is_number(text) and 0 < int(text) <= signal.SIGRTMAX:
        return int(text)
    text = text if text.startswith("SIG") else f"SIG{text}"
    for base, first, sign in (("SIGRTMIN", signal.SIGRTMIN, "+"), ("SIGRTMAX", signal.SIGRTMAX, "-")):
        offset = text.removeprefix(base + sign)
        if text == base:
            return int(first)
        if is_number(offset) and int(offset) <= signal.SIGRTMAX - signal.SIGRTMIN:
            return first + int(sign + offset)
    if text not in SIGNALS:
        raise InvalidConfig("stop_signal", f'unknown signal "{name}"')
    return SIGNALS[text]


def from_cri(value: int) -> int:
    """Convert a CRI ``Signal`` to a signal number, or to 0 for the runtime's default."""
    if value == cri.SIGNAL_RUNTIME_DEFAULT:
        return 0
    name = cri.Signal.Name(value).removeprefix("SIGNAL_")
    return number_of(name.replace("PLUS", "+").replace("MINUS", "-"))


def to_cri(number: int) -> int:
    """CRI's value for a signal number."""
    for value in cri.Signal.values():
        if from_cri(value) == number:
            return value
    return cri.SIGNAL_RUNTIME_DEFAULT


def effective(configured: int, image: str) -> int:
    """Return a container's stop signal. The CRI config overrides the image, and the default is SIGTERM."""
    if configured:
        return from_cri(configured)
    try:
        return number_of(image) if image else signal.SIGTERM
    except InvalidConfig:
        return signal.SIGTERM  # an image with a bad name still has to stop
