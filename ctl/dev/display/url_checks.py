"""Checks the URLs of ready services and reports those that fail, so that a broken URL is never shown as ready."""

from collections.abc import Callable, Sequence
from urllib.parse import urlsplit

from knarr.ctl.client.urls.browser import HttpUrl
from knarr.ctl.client.urls.responses import UrlCheck
from knarr.ctl.dev.targets.status import ServiceStatus, State
from knarr.ctl.projects.progress import report_progress


class UrlChecks:
    """Checks the HTTP URLs of the ready services. ``wake`` is called when a response has arrived."""

    def __init__(self, wake: Callable[[], object]) -> None:
        self._wake = wake
        self._checks: dict[str, UrlCheck] = {}
        self._reported: dict[str, int] = {}
        """The HTTP status that was last reported for each failing URL."""

    def repeat(self) -> None:
        """Check all URLs again, because the user has saved a file."""
        for check in self._checks.values():
            check.repeat()

    def apply_to(self, statuses: Sequence[ServiceStatus]) -> None:
        """Remove the failing URLs from each ready service. A service with no working URL is no longer ready."""
        is_starting = any(status.state in (State.BUILDING, State.STARTING) for status in statuses)
        ready = [status for status in statuses if status.state is State.READY]
        for url in self._checks.keys() - {url for status in ready for url in status.urls}:
            self._checks[url].reset()
        for status in ready:
            self._apply_to(status, is_starting)

    def _apply_to(self, status: ServiceStatus, is_starting: bool) -> None:
        urls = [url for url in status.urls if isinstance(url, HttpUrl)]
        checks = [self._checks.setdefault(url, UrlCheck(url, self._wake)) for url in urls]
        # An HTTPS URL leads to the same server as an HTTP URL, so it is checked only after the HTTP URLs work.
        plain = [check for check in checks if check.url.startswith("http:")]
        if not all(check.works and check.status for check in plain):
            if not all(check.works for check in plain):
                status.urls = [url for url in status.urls if url not in urls or url.startswith("http:")]
            checks = plain
        for check in checks:
            # If another URL works, a status 400 lasts until the application's settings change, so it is not retried.
            check.poll(retries_400=not any(other.works for other in checks))
            self._report(status, check, is_starting)
        failing = {check.url for check in checks if not check.works}
        status.urls = [url for url in status.urls if url not in failing]
        if checks and not any(check.works for check in checks):
            first = checks[0]
            status.state = State.FAILED if first.failures and first.url in self._reported else State.STARTING
            status.error = f"{first.url} {first.problem}" if first.failures else f"waiting for {first.url}"

    def _report(self, status: ServiceStatus, check: UrlCheck, is_starting: bool) -> None:
        if check.works and self._reported.pop(check.url, None) is not None:
            report_progress(f"{status.name}: {check.url} works now")
        # A failure may end by itself while the server reloads, or while its backend starts.
        tolerated = 0 if check.status == 400 else 3 if is_starting or not check.status else 1
        if check.failures <= tolerated or self._reported.get(check.url) == check.status:
            return
        advice = f"Look for the cause in the log of {status.name}, and of the services that it uses."
        if check.status == 400:
            advice = (
                f"The application may reject the hostname {urlsplit(check.url).hostname}.\n"
                "  Add it to the allowed hosts, such as ALLOWED_HOSTS in Django."
            )
        self._reported[check.url] = check.status
        report_progress(f"Warning: {status.name}: {check.url} {check.problem}\n  {advice}")
