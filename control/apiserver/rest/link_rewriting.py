"""Rewrite the links in an HTML page that is served below another path, so that they lead through the proxy.

This module is pure (it does no I/O).
"""

from html import escape
from html.parser import HTMLParser
from urllib.parse import urlsplit

ATTRIBUTES = frozenset(
    [
        *("action", "archive", "background", "cite", "classid", "codebase", "data", "formaction", "href"),
        *("icon", "longdesc", "poster", "profile", "src", "usemap"),
    ]
)
"""The attributes whose values are URLs."""


def add_prefix(address: str, prefix: str, host: str) -> str:
    """Add ``prefix`` to a URL on the server ``host``. Relative URLs and those of other servers are unchanged."""
    parts = urlsplit(address)
    if parts.netloc not in ("", host) or not parts.path.startswith("/") or parts.path.startswith(prefix):
        return address
    return parts._replace(scheme="", netloc="", path=prefix.rstrip("/") + parts.path).geturl()


def rewrite(page: str, prefix: str, host: str) -> str:
    """Add ``prefix`` to the links in an HTML page that have an absolute path on ``host``."""
    writer = _Writer(prefix, host)
    writer.feed(page)
    writer.close()
    return writer.result(page)


class _Writer(HTMLParser):
    """An HTML parser that collects the tags whose links are rewritten, with their positions in the page."""

    def __init__(self, prefix: str, host: str) -> None:
        super().__init__(convert_charrefs=False)
        self._prefix = prefix
        self._host = host
        self._changes: list[tuple[tuple[int, int], str, str]] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        """See :class:`html.parser.HTMLParser`."""
        before = self.get_starttag_text() or ""
        after = before
        for name, value in attrs:
            if name in ATTRIBUTES and value and (new := add_prefix(value, self._prefix, self._host)) != value:
                after = after.replace(value, new, 1) if value in after else after.replace(escape(value), escape(new), 1)
        if after != before:
            self._changes.append((self.getpos(), before, after))

    def result(self, page: str) -> str:
        """Return the page with the rewritten tags substituted."""
        starts = [0]
        for line in page.split("\n"):
            starts.append(starts[-1] + len(line) + 1)
        parts = []
        end = 0
        for (line_number, column), before, after in self._changes:
            start = starts[line_number - 1] + column
            parts += [page[end:start], after]
            end = start + len(before)
        return "".join([*parts, page[end:]])
