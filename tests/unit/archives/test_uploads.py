"""An upload's archive is accepted whole or not at all."""

import io
import subprocess
import tarfile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.archives.uploads import pack_uploads, unpack_uploads
from oah.core.model.storage.session_file import Upload
from oah.errors import InvalidRequest
from tests.support.examples import examples
from tests.support.samples.file_trees import create_project

NAMES = st.sampled_from(["a", "dir/b", "ü", "long/" * 25 + "name"])
FILES = st.lists(st.tuples(NAMES, st.sampled_from([1, 511, 512, 1500])), min_size=1, max_size=4)
FORMATS = st.sampled_from([tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])


def pack(files, tar_format):
    """Return the uploads, their archive, the offsets of its headers and that of its end marker."""
    uploads = [Upload(f"{name}{number}", b"x" * size) for number, (name, size) in enumerate(files)]
    archive, headers = io.BytesIO(), set()
    with tarfile.open(fileobj=archive, mode="w", format=tar_format) as tar:
        for each in uploads:
            info = tarfile.TarInfo(each.path)
            info.size = len(each.content)
            headers |= {tar.offset, tar.offset + len(info.tobuf(tar_format)) - 512}
            tar.addfile(info, io.BytesIO(each.content))
        end = tar.offset
    return uploads, archive.getvalue(), sorted(headers), end


def unpack(archive):
    try:
        return unpack_uploads(bytes(archive))
    except InvalidRequest:
        return None


@examples(200)
@given(FILES, FORMATS, st.data())
def test_cut_archive_is_refused(files, tar_format, data):
    uploads, archive, headers, end = pack(files, tar_format)
    length = data.draw(st.integers(0, end + 1100) | st.sampled_from([*headers, end]))
    assert unpack(archive[:length]) == (uploads if length >= end + 1024 else None)


@examples(300)
@given(FILES, FORMATS, st.data())
def test_archive_with_a_damaged_header_is_whole_or_refused(files, tar_format, data):
    """Only headers have a checksum. It is a plain sum, which one changed byte always changes."""
    uploads, archive, headers, _ = pack(files, tar_format)
    damaged = bytearray(archive)
    start = data.draw(st.sampled_from(headers))
    if data.draw(st.booleans()):
        damaged[start + data.draw(st.integers(0, 511))] = data.draw(st.integers(0, 255))
    else:
        damaged[start : start + 512] = data.draw(st.sampled_from([bytes(512), b"\xff" * 512, archive[start:][:100]]))
    assert unpack(damaged) in (uploads, None)


@pytest.mark.parametrize("tar_format", ["gnu", "oldgnu", "pax", "ustar", "v7"])
def test_archive_of_gnu_tar_is_accepted(tmp_path, tar_format):
    name = "short" if tar_format == "v7" else f"{'d' * 90}/{'ü' * 40}"
    (create_project(tmp_path) / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("name")
    uploads = unpack_uploads(subprocess.check_output(["tar", "-c", f"--format={tar_format}", "-C", tmp_path, "."]))
    assert set(uploads) == {
        *map(Upload.of_directory, ("empty", "nested/empty")),
        Upload("plain", b"plain"),
        Upload("bin/run", b"run", executable=True),
        Upload(name, b"name"),
    }
    assert unpack_uploads(pack_uploads(uploads)) == uploads


@pytest.mark.parametrize("paths", [("x/y", "x"), ("x", "x/y/z")])
def test_archive_that_uses_a_file_as_a_directory_is_refused(paths):
    with pytest.raises(InvalidRequest, match="'x' is both a file and a directory"):
        unpack_uploads(pack_uploads(Upload(path, b"content") for path in paths))


def test_global_comment_of_git_archive_is_ignored():
    header = tarfile.TarInfo.create_pax_global_header({"comment": "0" * 40})
    assert unpack_uploads(header + pack_uploads([Upload("a", b"1")])) == [Upload("a", b"1")]
