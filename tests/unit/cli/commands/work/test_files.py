"""Select the local files of an upload."""

import os

from oah.cli.commands.work.files import _list_sources


def test_upload_says_why_it_skips_each_entry(tmp_path, capsys):
    (tmp_path / "data").mkdir()
    (tmp_path / "link").symlink_to("data")
    os.mkfifo(tmp_path / "pipe")
    assert _list_sources(tmp_path, "", tmp_path / "data") == []
    assert capsys.readouterr().err.splitlines() == [
        f"skipped {tmp_path}/data: it is OAH's data directory",
        f"skipped {tmp_path}/link: it is a symbolic link; to upload its target, name it as the source",
        f"skipped {tmp_path}/pipe: it is a pipe, a socket or a device",
    ]
