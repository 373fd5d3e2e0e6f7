"""Formats the progress of a layer as dockerd does."""

from knarr.containers.docker_responses import JsonMessage
from knarr.formats.units import human_size
from knarr.protos.knarr import images_pb2 as pb

_BAR_CHARACTERS = 50


def layer_line(digest: str, status: str, progress: pb.Progress | None = None) -> JsonMessage:
    """Return the message for a layer's status. It has a progress bar if ``progress`` reports ongoing work."""
    line: JsonMessage = {"status": status, "progressDetail": {}, "id": digest.partition(":")[2][:12]}
    if progress is not None and progress.status in ("downloading", "unpacking", "pushing"):
        current = progress.current_bytes
        total = progress.total_bytes
        filled = min(_BAR_CHARACTERS * current // max(total, 1), _BAR_CHARACTERS)
        bar = "=" * filled + ">" + " " * (_BAR_CHARACTERS - filled)
        line["progressDetail"] = {"current": current, "total": total}
        # The docker command draws its own bar, but other clients print this text.
        line["progress"] = f"[{bar}] {human_size(current):>8}/{human_size(total)}"
    return line
