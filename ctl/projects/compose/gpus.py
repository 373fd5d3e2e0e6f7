"""Converts the GPUs of a Compose service to the resource limits of a pod. This module is pure (it does no I/O)."""

from collections.abc import Callable

from knarr.ctl.projects.compose.model import Service


def gpu_limits(service: Service, note: Callable[[str], None]) -> dict[str, str]:
    """Return limits such as ``{"nvidia.com/gpu": "1"}``, and call ``note`` for each request that a pod cannot make."""
    reserved = service.get("deploy", {}).get("resources", {}).get("reservations", {}).get("devices", ())
    limits: dict[str, str] = {}
    for request in (*service.get("gpus", ()), *reserved):
        capabilities = request.get("capabilities", ["gpu"])
        driver = request.get("driver") or ("amd" if "amd" in capabilities else "nvidia")
        if driver not in ("nvidia", "amd") or not (request.get("driver") or "gpu" in capabilities):
            note("omitted: a request for devices that are not the GPUs of the driver nvidia or amd")
            continue
        ids = request.get("device_ids", ())
        count = len(ids) or request.get("count", -1)
        resource = f"{driver}.com/gpu"
        if ids or count < 0:
            count = max(count, 1)
            note(f"a pod cannot ask for all GPUs or for particular ones, so it asks for {count} of {resource}")
        if count:
            limits[resource] = str(int(limits.get(resource, 0)) + count)
    return limits
