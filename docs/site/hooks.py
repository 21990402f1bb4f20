"""Build the site from the pages as they read in the repository.

The navigation follows the tables in docs/README.md. A linked file outside docs/ is published below `repository/`.
"""

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parents[1]
LINK = re.compile(r"\[([^\]]*)\]\((?![a-z]+:)([^)#\s]+)")


def on_config(config: MkDocsConfig) -> None:
    """Make a tab of each section of the index, and a group of each table row."""
    config.nav = [{"Contents": "README.md"}]
    for section in (DOCS / "README.md").read_text().split("\n## ")[1:]:
        groups = [
            {row.split("|")[1].strip(): [{title: _site_path(DOCS / target)} for title, target in links]}
            for row in section.splitlines()
            if row.startswith("|") and (links := LINK.findall(row))
        ]
        config.nav.append({section.splitlines()[0]: groups})


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the linked files that are outside docs/."""
    pages = list(DOCS.rglob("*.md"))
    while pages:
        page = pages.pop()
        for _, target in LINK.findall(page.read_text()):
            path = (page.parent / target).resolve()
            if path.is_file() and (name := _site_path(path)) not in files.src_uris:
                files.append(File.generated(config, name, abs_src_path=str(path), inclusion=InclusionLevel.NOT_IN_NAV))
                pages += [path] if path.suffix == ".md" else []


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Point links at the published files. MkDocs reports the links that remain broken."""

    def relink(link: re.Match[str]) -> str:
        path = Path(page.file.abs_src_path).parent / link[2]
        if not path.is_file():
            return link[0]
        return f"[{link[1]}]({os.path.relpath(_site_path(path), Path(page.file.src_uri).parent)}"

    return LINK.sub(relink, markdown)


def _site_path(path: Path) -> str:
    path = path.resolve()
    return str(path.relative_to(DOCS) if path.is_relative_to(DOCS) else "repository" / path.relative_to(DOCS.parent))
