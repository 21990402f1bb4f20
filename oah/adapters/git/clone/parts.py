"""Build the parts of a clone."""

from oah.adapters.git.clone.files import GitFiles
from oah.adapters.git.clone.generated import GitGeneratedFiles
from oah.adapters.git.clone.history import GitHistory
from oah.adapters.git.clone.publication import GitPublication
from oah.adapters.git.clone.setup import GitSetup
from oah.adapters.git.clone.shell import CloneShell
from oah.adapters.git.clone.submodules import CloneSubmodules
from oah.adapters.git.clone.transfer import CloneTransfer
from oah.adapters.git.clone.turn_notes import GitTurnNotes


class GitClone:
    """The parts of one clone, which share its last scan. Implements `Clone`."""

    def __init__(self, shell: CloneShell) -> None:
        self.shell = shell
        self.files = GitFiles(shell)
        self.setup = GitSetup(shell)
        self.generated = GitGeneratedFiles(shell, self.files)
        self.notes = GitTurnNotes(shell)
        self.submodules = CloneSubmodules(shell)
        self.history = GitHistory(shell, self.files, self.submodules)
        self.publication = GitPublication(shell, self.files)
        self.transfer = CloneTransfer(shell)
