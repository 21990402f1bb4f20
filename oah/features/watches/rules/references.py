"""Find the issues that the writers' texts refer to, in the same repository and in others."""

import re
from collections.abc import Iterator, Mapping, Sequence

from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.features.watches.rules.passages import Passage

_NUMBER = r"([1-9][0-9]{0,8})\b"
_PATH = r"([\w.-]{1,100}(?:/[\w.-]{1,100}){1,8}?)"
_SHORT = re.compile(rf"(?<![\w/&.:-]){_PATH}#{_NUMBER}|(?<![\w/&])#{_NUMBER}", re.ASCII)
_LINK = re.compile(rf"(https?://[^/]+)/{_PATH}(?:/-)?/(?:issues|work_items)/{_NUMBER}", re.ASCII)


def list_references(passages: Sequence[Passage], item_url: str, granted: Mapping[str, str]) -> Iterator[ItemRef]:
    """Yield the issues that the passages name, starting with the last passage.

    `granted` has the address of each repository that the session may read, by its path. A link to another site counts
    only if it leads to one of those.
    """
    origin, own = split_address(item_url)
    for visible in (each.visible for each in reversed(passages) if each.instructs):
        named = [(path, other or number) for path, other, number in _SHORT.findall(visible.prose)]
        for site, path, number in (found.groups() for link in visible.links if (found := _LINK.match(link))):
            if site == origin or granted.get(path.casefold()) == f"{site}/{path}".casefold():
                named.append((path, number))
        for path, number in named:
            is_own = f"/{own}".casefold().endswith(f"/{path}".casefold())  # The forge may be installed below a path.
            yield ItemRef(ItemKind.ISSUE, int(number), "" if is_own else path.casefold())


def split_address(item_url: str) -> tuple[str, str]:
    """Return the origin of an item's address, and its repository's path."""
    parts = item_url.rsplit("/", 2)[0].removesuffix("/-").split("/")
    return "/".join(parts[:3]), "/".join(parts[3:])
