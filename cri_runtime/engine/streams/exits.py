"""Saves the end of each container's log when it exits: see ``knarr.containers.exit_records``."""

import logging
from pathlib import Path

from knarr.containers.exit_records import ExitRecord
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.streams.logs import CHANNELS, LogOptions, read_log
from knarr.storage.files import replace_file

log = logging.getLogger(__name__)

LINES = 20
BYTES_MAX = 8 << 10


class ExitRecorder:
    """An observer of containers that writes their exit records in ``directory``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    async def before_start(self, container: Container) -> None:
        """Do nothing."""

    def started(self, container: Container) -> None:
        """Do nothing, because the previous exit explains why a container keeps restarting."""

    async def ended(self, container: Container) -> None:
        """Save the container's exit code and last lines."""
        state = container.state
        try:
            batches = read_log(container.log_path, LogOptions(CHANNELS.values(), tail=LINES))
            tail = b"".join([data async for batch in batches for _, data in batch])
            text = tail[-BYTES_MAX:].decode(errors="replace")
            image = container.config["Image"]
            record = ExitRecord(container.id, container.name, image, state.exit_code, state.finished_at, text)
            replace_file(self._directory / f"{container.id}.json", record.encode(), durable=False)
        except OSError as err:
            log.warning("cannot save the end of a log", extra={"container": container.name, "cause": str(err)})

    def removed(self, container: Container) -> None:
        """Do nothing, because the record must outlast the container."""
