"""Keep a path in a prompt from making the program read a file outside its permission checks."""

from collections import deque
from functools import cache
from pathlib import PurePath

from oah.adapters.agents.host.sandbox import file_server
from oah.adapters.agents.session_files import SessionFiles
from oah.core.dialogue.config.profile import Kind, Profile
from oah.core.dialogue.input import mentions
from oah.core.dialogue.input.injection import sanitize_input

ESCAPED_WARNING = (
    "OAH put a backslash before each @ that may name a file, so that the program does not read it unasked; "
    "the agent can use its own tool, or you can attach the file"
)
UNCHECKED_WARNING = (
    "an @ in the text may name a file, which this program may have read without an approval or a deny rule"
)
IMAGE_WARNING = "a line ends with an image's path, which this program may have read without an approval or a deny rule"


class PromptPaths:
    """Applies a profile's `options.mentions` to each text for one agent. Thread-safe."""

    def __init__(self, files: SessionFiles, profile: Profile) -> None:
        self._files = files
        self._profile = profile
        self._warnings: deque[str] = deque()

    def protect(self, text: str) -> str:
        """Return the text to send, and record a warning if it differs or if the program may still read a file."""
        if not self._profile.has_model:
            return text
        # A terminal gets no control characters, and their removal can join a mention.
        sent = text if self._profile.kind is Kind.ACP else sanitize_input(text)
        if self._profile.kind is Kind.SCREEN and mentions.has_image_path(sent):
            self._warnings.append(IMAGE_WARNING)
        handling = self._profile.options.mentions
        offsets = [] if handling == "checked" else mentions.find_file_mentions(sent, cache(self._list_names))
        if not offsets:
            return text
        self._warnings.append(ESCAPED_WARNING if handling == "escape" else UNCHECKED_WARNING)
        return mentions.escape_mentions(sent, offsets) if handling == "escape" else text

    def take_warnings(self) -> tuple[str, ...]:
        """Return and forget the recorded warnings."""
        return tuple(dict.fromkeys(self._warnings.popleft() for _ in range(len(self._warnings))))

    def _list_names(self, directory: str) -> frozenset[str] | None:
        place = self._files.reach(PurePath(self._files.spec.start_directory, directory))
        try:
            return frozenset(map(mentions.normalize_name, place.call(file_server.list_names)))
        except OSError:
            return None
