"""Fake agent that executes directives from its input. Uses only the standard library.

It implements the marker protocol. On reading a line `turn run attempt`, it executes `$OAH_SCRATCH/input` between a
begin marker and an end marker. Plain lines are echoed as `said: <line>`.

Directives have the form `[[name arguments]]`, one per line:
    say TEXT             Print TEXT.
    len N                Print N characters.
    flood N              Write N bytes as fast as possible.
    bytes HEX            Write raw bytes, which may be invalid UTF-8.
    sleep S              Sleep for S seconds.
    until PATH           Wait until the file PATH exists.
    hang, unread         Sleep forever without reading input.
    spinner S            Redraw one line for S seconds.
    dialog TEXT          Prompt and wait for a line.
    echo on|off          Set terminal echo.
    raw, cooked          Set the terminal mode.
    ignore INT,TERM,HUP  Ignore the listed signals.
    exit N               Exit with status N.
    status N             Set this turn's status.
    no-marker            Omit this turn's end marker.
    grandchild S         Start a daemon with an empty environment for S seconds.
    stop                 Suspend itself with SIGSTOP.
    leave                Close the terminal and keep running.
"""

import os
import signal
import sys
import termios
import time
from collections.abc import Callable


class Turn:
    """Executes the directives of one input. `status` is the turn's exit status."""

    def __init__(self) -> None:
        self.status = 0
        self.marker = True

    def run(self, text: str) -> None:
        for line in text.splitlines():
            if line.startswith("[[") and line.endswith("]]"):
                name, _, arguments = line[2:-2].partition(" ")
                self.obey(name.replace("-", "_"), arguments)
            elif line:
                put(f"said: {line}\n")

    def obey(self, name: str, arguments: str) -> None:
        directive: Callable[[str], None] | None = getattr(self, f"do_{name}", None)
        if directive is None:
            put(f"unknown directive {name}\n")
            self.status = 2
        else:
            directive(arguments)

    def do_say(self, arguments: str) -> None:
        put(arguments + "\n")

    def do_len(self, arguments: str) -> None:
        put("x" * int(arguments) + "\n")

    def do_flood(self, arguments: str) -> None:
        left, piece = int(arguments), b"0123456789abcde\n" * 4096
        while left > 0:
            left -= os.write(1, piece[:left])

    def do_bytes(self, arguments: str) -> None:
        data = bytes.fromhex(arguments)
        for index in range(len(data)):  # split multi-byte characters across writes
            os.write(1, data[index : index + 1])

    def do_sleep(self, arguments: str) -> None:
        time.sleep(float(arguments))

    def do_until(self, arguments: str) -> None:
        while not os.path.exists(arguments):
            time.sleep(0.05)

    def do_hang(self, arguments: str) -> None:
        while True:
            time.sleep(3600)

    def do_spinner(self, arguments: str) -> None:
        end, step = time.monotonic() + float(arguments), 0
        while time.monotonic() < end:
            put(f"\r\x1b[2K{'|/-'[step % 3]} working")
            step += 1
            time.sleep(0.02)
        put("\r\x1b[2Kdone\n")

    def do_dialog(self, arguments: str) -> None:
        put(f"{arguments} [y/n] ")
        put(f"\nanswered: {sys.stdin.readline().strip()}\n")

    def do_echo(self, arguments: str) -> None:
        set_modes(termios.ECHO, on=arguments == "on")

    def do_raw(self, arguments: str) -> None:
        set_modes(termios.ICANON | termios.ECHO | termios.ISIG, on=False)

    def do_cooked(self, arguments: str) -> None:
        set_modes(termios.ICANON | termios.ISIG, on=True)

    def do_ignore(self, arguments: str) -> None:
        for name in arguments.split(","):
            signal.signal(getattr(signal, f"SIG{name.strip()}"), signal.SIG_IGN)

    def do_exit(self, arguments: str) -> None:
        sys.stdout.flush()
        os._exit(int(arguments or 0))

    def do_status(self, arguments: str) -> None:
        self.status = int(arguments)

    def do_no_marker(self, arguments: str) -> None:
        self.marker = False

    def do_unread(self, arguments: str) -> None:
        self.do_hang("")

    def do_grandchild(self, arguments: str) -> None:
        pid = os.fork()
        if pid == 0:
            os.setsid()
            if os.fork() == 0:
                os.execve("/bin/sleep", ["sleep", arguments], {})
            os._exit(0)
        os.waitpid(pid, 0)

    def do_stop(self, arguments: str) -> None:
        os.kill(os.getpid(), signal.SIGSTOP)

    def do_leave(self, arguments: str) -> None:
        null = os.open(os.devnull, os.O_RDWR)
        for number in (0, 1, 2):
            os.dup2(null, number)
        self.do_hang("")


def put(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


def set_modes(modes: int, *, on: bool) -> None:
    attributes = termios.tcgetattr(0)
    attributes[3] = attributes[3] | modes if on else attributes[3] & ~modes
    termios.tcsetattr(0, termios.TCSANOW, attributes)


def main() -> None:
    """Serve turns until EOF or a `quit` line."""
    nonce, scratch = os.environ.pop("OAH_NONCE", ""), os.environ.get("OAH_SCRATCH", ".")
    put(f"\x1b]7337;{nonce};0;0\x07")
    while True:
        words = sys.stdin.readline().split()
        if not words or words == ["quit"]:
            return
        number, run, attempt = words
        os.environ.update(OAH_RUN_ID=run, OAH_ATTEMPT=attempt)
        put(f"\x1b]7337;{nonce};{number};begin\x07")
        with open(os.path.join(scratch, "input"), encoding="utf-8") as file:
            text = file.read()
        turn = Turn()
        try:
            turn.run(text)
        except KeyboardInterrupt:
            put("interrupted\n")
            turn.status = 130
        termios.tcflush(0, termios.TCIFLUSH)
        if turn.marker:
            put(f"\x1b]7337;{nonce};{number};{turn.status}\x07")


if __name__ == "__main__":
    main()
