"""Answers to health checks: /livez, /readyz and the older /healthz, and their results as metrics.

Source: Kubernetes' pages "Kubernetes API health endpoints" and "Kubernetes Component SLI Metrics".
"""

from collections import Counter
from collections.abc import Collection, Mapping

from knarr.metrics import Text

PAGES = ("/healthz", "/livez", "/readyz")
WITH_STORE = ("/healthz", "/readyz")
"""The pages that fail without the store. /livez does not: to restart the server would not help."""


class Health:
    """Answers the checks of one server, and counts their results."""

    def __init__(self) -> None:
        self._results = Counter[tuple[str, str, str]]()

    def answer(self, path: str, is_verbose: bool, excluded: Collection[str], store: str) -> tuple[int, str] | None:
        """Status and text for a path; None if it is no health check. ``/readyz/NAME`` is one check alone.

        ``store`` says why the store cannot be used, or is "".
        """
        page, name = f"/{path.strip('/').partition('/')[0]}", path.strip("/").partition("/")[2]
        checks = _checks(page, store)
        if page not in PAGES or (name and name not in checks):
            return None
        asked = {each: why for each, why in checks.items() if each not in excluded and name in ("", each)}
        self._results.update((page[1:], each, "error" if why else "success") for each, why in asked.items())
        failed = any(asked.values())
        if not failed and not is_verbose:
            return 200, "ok"
        lines = [f"[-]{each} failed: {why}" if why else f"[+]{each} ok" for each, why in asked.items()]
        return (500 if failed else 200), "\n".join([*lines, f"{page[1:]} check {'failed' if failed else 'passed'}", ""])

    def metrics(self, store: str) -> str:
        """The page /metrics/slis."""
        text = Text()
        for page in PAGES:
            for name, why in _checks(page, store).items():
                text.gauge("kubernetes_healthcheck", "Whether a check passes.", int(not why), name=name, type=page[1:])
        for (page, name, status), count in sorted(self._results.items()):
            text.counter("kubernetes_healthchecks_total", "Results.", count, name=name, status=status, type=page)
        return text.render()


def _checks(page: str, store: str) -> Mapping[str, str]:
    return {"ping": "", "etcd": store} if page in WITH_STORE else {"ping": ""}
