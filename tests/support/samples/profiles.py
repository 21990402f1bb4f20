"""Build a profile from a test's TOML text."""

import tomllib

from oah.core.dialogue.config.profile import profile_from_table


def parse_profile(text, *, source):
    return profile_from_table(tomllib.loads(text), source=source)
