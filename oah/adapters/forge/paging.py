"""Read all pages of a forge's list.

The `Link` header decides whether a page is the last. Its length does not, because GitLab and Gitea remove the entries
that a token may not read after they have cut the page.
"""

from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlencode, urlsplit

from oah.adapters.forge.client import ForgeClient, Page
from oah.errors import AgentError

_PAGE_SIZE = 100
_MAX_PAGES = 200


def list_entries(
    client: ForgeClient,
    token: str,
    url: str,
    query: Mapping[str, object] = {},
    *,
    is_gitea: bool,
    within: str | None = None,
) -> Iterator[Any]:
    """Yield the entries of a list, which may be the field `within` of each page. Raises AgentError.

    Only the query of a link is used. A forge behind a proxy can name another host, which must not get the token.
    """
    link = None
    size = int(str(query.get("per_page", _PAGE_SIZE)))
    for number in range(1, _MAX_PAGES + 1):
        numbered = {**query, "page": number, "limit" if is_gitea else "per_page": size}
        page = client.poll_page(token, f"{url}?{urlsplit(link).query if link else urlencode(numbered)}")
        entries = (page.document[within] if within and page.document else page.document) or []
        yield from entries
        link = page.links.get("next")
        if link is None and not _may_continue(page, len(entries), size=size, is_gitea=is_gitea):
            return
    raise AgentError(f"{url} has more than {_MAX_PAGES} pages", code="pull_request_failed")


def _may_continue(page: Page, length: int, *, size: int, is_gitea: bool) -> bool:
    """Return whether a page without a link to the next one can still have a successor."""
    if is_gitea:  # It has its own page size, and the links of several lists are missing or wrong.
        return length > 0
    if not page.links:
        return length >= size
    return page.has_cached_links and length > 0
