"""Each drawing capability of the advertised terminal type gives the same text as in tmux."""

import shlex
import subprocess

import pytest

from oah.adapters.agents.terminal.emulator import ScreenEmulator
from tests.support import eventually

ROWS, COLUMNS = 8, 30
TEXT = b"\r\n".join(b"%d abcdefghijklmnopqrstuvw" % row for row in range(6))
CASES = (
    *[
        "cr",
        "cub1",
        "cud1",
        "cuf1",
        "cuu1",
        "home",
        "ht",
        "cbt",
        "nel",
        "ind",
        "ri",
        "clear",
        "ed",
        "el",
        "el1",
        "dch1",
        "rs1",
        "bel",
    ],
    *(f"{name} 3" for name in ["cub", "cud", "cuf", "cuu", "hpa", "vpa", "dch", "ech", "ich", "indn", "rin"]),
    # Terminals disagree on the column after these, so terminfo requires the first.
    *(f"cr, {name}" for name in ("dl1", "il1", "dl 3", "il 3")),
    *(f"csr 1 4, cup {row} 0, {name}" for row in (1, 4) for name in ("ind", "ri", "indn 2", "rin 2", "dl 2", "il 2")),
    "rep 61 5",
    "hts, cr, ht, ht",
    "tbc, cr, ht",
    "sc, home, rc, home, rc",
    "smir",
    "smir, rmir",
    "hpa 29",
    "rmam, smam, hpa 29",
    "smcup, home",
    "smcup, clear, rmcup",
    "bold, smul, rev, setaf 200, setab 3, civis, sgr0",
)


def draw_in_tmux(data, directory):
    def tmux(*arguments):
        return subprocess.check_output(["tmux", "-f", "/dev/null", "-S", directory / "s", *arguments], text=True)

    (directory / "data").write_bytes(data + b"\x1b]2;drawn\x07")
    script = f"stty -opost; exec cat {shlex.quote(str(directory / 'data'))} -"
    tmux("new-session", "-d", "-x", str(COLUMNS), "-y", str(ROWS), "sh", "-c", script)
    try:
        eventually(lambda: tmux("display-message", "-p", "#{pane_title}") == "drawn\n", within=30)
        return tmux("capture-pane", "-p").splitlines()
    finally:
        tmux("kill-server")


@pytest.mark.parametrize("capabilities", CASES)
def test_capability_draws_as_in_tmux(capabilities, short_tmp):
    script = f"cup 2 11, {capabilities}".replace(", ", "\n") + "\n"
    data = TEXT + subprocess.check_output(["tput", "-T", "xterm-256color", "-S"], input=script.encode()) + b"XY"
    emulator = ScreenEmulator(rows=ROWS, columns=COLUMNS)
    emulator.feed(data)
    assert list(emulator.capture().lines) == draw_in_tmux(data, short_tmp)
