"""Test the list of commands in `oah --help`."""

import subprocess
import sys

from oah.cli.command_summaries import COMMAND_SUMMARIES
from oah.cli.main import oah

LIST_LOADED_COMMANDS = """
import sys
from oah.cli.main import oah
oah.main(["--help"], standalone_mode=False)
print(*sorted(name for name in sys.modules if name.startswith("oah.cli.commands.")), file=sys.stderr)
"""


def test_every_command_is_listed_once_with_its_own_summary():
    listed = [each for summaries in COMMAND_SUMMARIES.values() for each in summaries.items()]
    assert sorted(listed) == sorted((name, each.short_help) for name, each in oah.commands.items() if not each.hidden)


def test_help_loads_no_command():
    done = subprocess.run([sys.executable, "-c", LIST_LOADED_COMMANDS], capture_output=True, text=True, check=True)
    assert "Manage agent sessions." in done.stdout
    assert done.stderr.split() == ["oah.cli.commands.serve", "oah.cli.commands.top_level"]
