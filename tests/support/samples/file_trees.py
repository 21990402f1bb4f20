"""A small directory with each kind of entry that a transfer keeps."""

from pathlib import Path


def create_project(root: Path) -> Path:
    for name in ("bin", "empty", "nested/empty"):
        (root / name).mkdir(parents=True)
    (root / "plain").write_text("plain")
    (root / "bin/run").write_text("run")
    (root / "bin/run").chmod(0o755)
    return root


def describe(root: Path) -> dict[str, tuple[str, bool] | None]:
    """Return each file's text and whether it is executable, and None for each directory."""
    return {
        str(each.relative_to(root)): None if each.is_dir() else (each.read_text(), bool(each.stat().st_mode & 0o100))
        for each in (root, *root.rglob("*"))
    }
