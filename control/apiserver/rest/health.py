"""The health endpoints /livez, /readyz and the older /healthz, and their results as metrics.

Source: Kubernetes' pages "Kubernetes API health endpoints" and "Kubernetes Component SLI Metrics".
"""

from collections import Counter
from collections.abc import Collection, Mapping

from knarr.processes.metrics import Text

ENDPOINTS = ("/healthz", "/livez", "/readyz")
WITH_STORE = ("/healthz", "/readyz")
"""The health endpoints that fail when the store is down. /livez is excluded, because a restart would not help."""


class Health:
    """Runs the health checks of one server, and counts their results."""

    def __init__(self) -> None:
        self._results = Counter[tuple[str, str, str]]()

    def respond(self, path: str, is_verbose: bool, excluded: Collection[str], store: str) -> tuple[int, str] | None:
        """Return the HTTP status and body for a health endpoint, or None for any other path.

        A path such as ``/readyz/NAME`` runs a single check. ``store`` is the store's error message, or "" if it is
        healthy.
        """
        endpoint = f"/{path.strip('/').partition('/')[0]}"
        name = path.strip("/").partition("/")[2]
        checks = _checks(endpoint, store)
        if endpoint not in ENDPOINTS or (name and name not in checks):
            return None
        results = {check: error for check, error in checks.items() if check not in excluded and name in ("", check)}
        self._results.update((endpoint[1:], check, "error" if error else "success") for check, error in results.items())
        failed = any(results.values())
        if not failed and not is_verbose:
            return 200, "ok"
        lines = [f"[-]{check} failed: {error}" if error else f"[+]{check} ok" for check, error in results.items()]
        return (500 if failed else 200), "\n".join(
            [*lines, f"{endpoint[1:]} check {'failed' if failed else 'passed'}", ""]
        )

    def metrics(self, store: str) -> str:
        """The body of /metrics/slis."""
        text = Text()
        for endpoint in ENDPOINTS:
            for name, error in _checks(endpoint, store).items():
                text.gauge(
                    "kubernetes_healthcheck", "Whether a check passes.", int(not error), name=name, type=endpoint[1:]
                )
        for (endpoint, name, status), count in sorted(self._results.items()):
            text.counter("kubernetes_healthchecks_total", "Results.", count, name=name, status=status, type=endpoint)
        return text.render()


def _checks(endpoint: str, store: str) -> Mapping[str, str]:
    return {"ping": "", "etcd": store} if endpoint in WITH_STORE else {"ping": ""}
