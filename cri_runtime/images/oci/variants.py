"""Architecture variants: which programs run on which CPU.

Source: x86-64 psABI, "Micro-Architecture Levels"; OCI image-spec, image-index.md, "Platform Variants".
"""

import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path

_ORDERED = {"amd64": ("v1", "v2", "v3", "v4"), "arm": ("v5", "v6", "v7", "v8")}
"""The variants of each architecture, oldest first. Each variant can run programs built for older variants."""
_DEFAULT_VARIANTS = {"amd64": "v1", "arm": "v7", "arm64": "v8"}
"""The variant that is assumed if none is specified."""
_AMD64_FEATURES = {
    "v2": {"cx16", "lahf_lm", "popcnt", "ssse3", "sse4_1", "sse4_2"},
    "v3": {"abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"},
    "v4": {"avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"},
}


def normalize_variant(architecture: str, variant: str) -> str:
    """Return the usual spelling of an ARM variant, such as "v8" for "8" or "v8.0". Other variants are unchanged."""
    if architecture in ("arm", "arm64") and (match := re.fullmatch(r"[vV]?(\d(\.\d)?)", variant)):
        return "v" + match[1].removesuffix(".0")
    return variant


def compatible_variants(architecture: str, variant: str) -> tuple[str, ...]:
    """Return the variants whose programs run on a CPU of ``variant``, newest first."""
    target = normalize_variant(architecture, variant) or _DEFAULT_VARIANTS.get(architecture, "")
    if architecture == "arm64" and (match := re.fullmatch(r"v([89])(?:\.(\d))?", target)):
        return _arm64_variants(int(match[1]), int(match[2] or 0))
    order = _ORDERED.get(architecture, ())
    return order[: order.index(target) + 1][::-1] if target in order else (target,)


def _arm64_variants(major: int, minor: int) -> tuple[str, ...]:
    """Return an arm64 version and those that it includes, newest first. v9.0 includes v8.5, v9.1 v8.6, and so on."""
    variants = tuple(f"v{major}.{number}".removesuffix(".0") for number in range(minor, -1, -1))
    return variants + _arm64_variants(8, min(minor + 5, 9)) if major == 9 else variants


def amd64_level(features: Iterable[str]) -> str:
    """Return the x86-64 microarchitecture level (``v1`` to ``v4``) for the CPU flags from /proc/cpuinfo."""
    level = "v1"
    present = set(features)
    for name, needed in _AMD64_FEATURES.items():
        if not needed <= present:
            break
        level = name
    return level


@cache
def host_cpu_level() -> str:
    """Return the x86-64 microarchitecture level of this host's CPU, such as ``v3``."""
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return "v1"
    return amd64_level(next((line.partition(":")[2].split() for line in lines if line.startswith("flags")), ()))
