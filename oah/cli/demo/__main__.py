"""Entry point of `python -m oah.cli.demo`."""

from oah.cli.demo.command import demo

if __name__ == "__main__":
    demo.main(prog_name="python -m oah.cli.demo")
