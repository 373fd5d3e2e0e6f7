"""Metrics in Prometheus' text format 0.0.4."""

import resource
import time
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain

from knarr.installation import portable

DISK_BUCKETS_S = tuple(0.001 * 2**power for power in range(14))
"""etcd's histogram buckets for disk operations, 1 ms to 8 s."""

_STARTED = time.time()


class Histogram:
    """A histogram of durations in seconds.

    Only one thread may call ``observe``; others may read slightly old values.
    """

    def __init__(self, buckets: Sequence[float] = DISK_BUCKETS_S) -> None:
        self._bounds = buckets
        self._counts = [0] * (len(buckets) + 1)
        self._sum = 0.0

    def observe(self, seconds: float) -> None:
        """Add one duration."""
        self._counts[bisect_left(self._bounds, seconds)] += 1
        self._sum += seconds

    def lines(self, name: str, labels: str = "") -> Iterator[str]:
        """Yield the sample lines of the metric ``name``. ``labels`` is preformatted text, such as ``verb="GET"``."""
        total = 0
        extra_labels = f",{labels}" if labels else ""
        label_set = f"{{{labels}}}" if labels else ""
        for bound, count in zip((*self._bounds, "+Inf"), self._counts, strict=True):
            total += count
            yield f'{name}_bucket{{le="{bound}"{extra_labels}}} {total}'
        yield f"{name}_sum{label_set} {self._sum}"
        yield f"{name}_count{label_set} {total}"


class Text:
    """Builds the text of a metrics page."""

    def __init__(self) -> None:
        self._metrics: dict[str, list[str]] = {}
        """The output lines, grouped by metric name because the format requires each metric's lines to be adjacent."""

    def gauge(self, name: str, help_text: str, value: float, /, **labels: str) -> None:
        """Add a gauge: a value that can go up and down."""
        self.add("gauge", name, help_text, value, labels)

    def counter(self, name: str, help_text: str, value: float, /, **labels: str) -> None:
        """Add a counter: a value that only grows."""
        self.add("counter", name, help_text, value, labels)

    def counters(self, name: str, help_text: str, values: Iterable[tuple[str, int]]) -> None:
        """Add several samples of one counter, each with its formatted labels."""
        self._lines("counter", name, help_text).extend([f"{name}{{{labels}}} {value}" for labels, value in values])

    def histogram(self, name: str, help_text: str, histogram: Histogram, labels: str = "") -> None:
        """Add a histogram. For ``labels`` see ``Histogram.lines``."""
        self._lines("histogram", name, help_text).extend(histogram.lines(name, labels))

    def add(
        self,
        kind: str,
        name: str,
        help_text: str,
        value: float,
        labels: Mapping[str, str],
        at_ms: int | None = None,
    ) -> None:
        """Add a sample of a metric of type ``kind``, measured at ``at_ms`` or else now."""
        label_text = ",".join([f'{label}="{_escape(text)}"' for label, text in labels.items()])
        line = f"{name}{{{label_text}}} {value}" if label_text else f"{name} {value}"
        self._lines(kind, name, help_text).append(line if at_ms is None else f"{line} {at_ms}")

    def _lines(self, kind: str, name: str, help_text: str) -> list[str]:
        if name not in self._metrics:
            self._metrics[name] = [f"# HELP {name} {help_text}", f"# TYPE {name} {kind}"]
        return self._metrics[name]

    def process(self) -> None:
        """Add the standard process metrics of Prometheus client libraries."""
        usage = resource.getrusage(resource.RUSAGE_SELF)
        self.counter("process_cpu_seconds_total", "CPU time spent.", usage.ru_utime + usage.ru_stime)
        if measured := portable.process_usage():
            virtual, resident, open_files = measured
            self.gauge("process_resident_memory_bytes", "Resident memory.", resident)
            self.gauge("process_virtual_memory_bytes", "Virtual memory.", virtual)
            self.gauge("process_open_fds", "Open file descriptors.", open_files)
        self.gauge("process_max_fds", "Open file descriptor limit.", resource.getrlimit(resource.RLIMIT_NOFILE)[0])
        self.gauge("process_start_time_seconds", "Start time of the process since the Unix epoch.", _STARTED)

    def render(self) -> str:
        """Return the text of the page."""
        return "\n".join(chain.from_iterable(self._metrics.values())) + "\n"


def _escape(text: str) -> str:
    """Escape a label value."""
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
