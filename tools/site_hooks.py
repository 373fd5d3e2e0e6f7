"""MkDocs hooks that keep the repository's layout on the site, so that relative links work in both.

The site contains every file that is reachable by links from the README. Its navigation is built from
``docs/README.md``.
"""

import os
import re
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File, Files

ROOT = Path(__file__).parents[1]
LINK = re.compile(r"\]\((?!https?:)([^)\s#]+)")
INDEX_ENTRY = re.compile(r"^(?:## (.+)|- \[(.+?)\]\((.+?)\))", re.MULTILINE)


def on_config(config: Any) -> None:
    """Build the site's navigation from the headings and links in ``docs/README.md``."""
    config.nav = [{"Overview": "README.md"}, {"Contents": "docs/README.md"}]
    for heading, title, target in INDEX_ENTRY.findall((ROOT / "docs/README.md").read_text()):
        if heading:
            config.nav.append({heading: (section := [])})
        else:
            section.append({title: os.path.normpath(f"docs/{target}")})


def on_files(files: Files, config: Any) -> Files:
    """Replace the files of ``docs`` by the reachable files of the repository."""
    theme = [file for file in files if file.src_dir != config.docs_dir]
    pages = [File(name, str(ROOT), config.site_dir, config.use_directory_urls) for name in sorted(reachable_files())]
    return Files([*theme, *pages])


def on_page_markdown(markdown: str, **_: Any) -> str:
    """Render the Markdown inside ``details`` elements, as GitHub does."""
    return markdown.replace("<details>", "<details markdown>")


def reachable_files() -> set[str]:
    """Return the repository paths of all files that are reachable by following links from the README."""
    found = set()
    pending = ["README.md"]
    while pending:
        name = pending.pop()
        if name not in found and (ROOT / name).is_file():
            found.add(name)
            if name.endswith(".md"):
                targets = LINK.findall((ROOT / name).read_text())
                pending += [os.path.normpath(Path(name).parent / target) for target in targets]
    return found
