"""Archives that an upload refuses. Each fits in a request, and has a part of its refusal's message."""

import tarfile
from tarfile import DIRTYPE, GNUTYPE_LONGNAME, GNUTYPE_SPARSE, LNKTYPE, REGTYPE, SYMTYPE, XGLTYPE, XHDTYPE

END = bytes(1024)


def member(name, content=b"", kind=REGTYPE, *, size=None):
    info = tarfile.TarInfo(name)
    info.type = kind
    info.size = len(content) if size is None else size
    return info.tobuf(tarfile.GNU_FORMAT) + content + bytes(-len(content) % 512)


def pax(records, kind=XHDTYPE):
    lines = (f" {key}={value}\n" for key, value in records.items())
    return member("pax", "".join(f"{len(line) + 8:08}{line}" for line in lines).encode(), kind)


def keys(count, prefix="k"):
    return {f"{prefix}{number}": "v" for number in range(count)}


def files(count, kind=REGTYPE):
    return b"".join(member(f"f{number}", kind=kind) for number in range(count))


def after_a_file(*parts):
    return b"".join((member("first", b"whole"), *parts))


HOSTILE_ARCHIVES = {
    "large global header": (lambda: pax(keys(40_000), XGLTYPE) + files(3000) + END, "extended header"),
    "large global header and few files": (lambda: pax(keys(10_000), XGLTYPE) + files(400) + END, "extended header"),
    "many global headers": (
        lambda: b"".join(pax(keys(2000, f"{number}-"), XGLTYPE) for number in range(40)) + files(3000) + END,
        "up to 500 files",
    ),
    "global path": (lambda: pax({"path": "other"}, XGLTYPE) + files(2) + END, "global header"),
    "chain of extended headers": (lambda: after_a_file(pax({"path": "a"}) * 5000, END), "no member"),
    "invalid record": (lambda: after_a_file(member("pax", b"0 a=b\n", XHDTYPE), files(1), END), "damaged"),
    "long name": (lambda: member("n", b"a/" * 4_000_000, GNUTYPE_LONGNAME) + files(1) + END, "extended header"),
    "many files": (lambda: files(15_000) + END, "up to 500 files"),
    "many directories": (lambda: files(15_000, DIRTYPE) + END, "up to 500 files"),
    "size beyond the end": (lambda: after_a_file(member("a", size=2**60), END), "ends within"),
    "negative size": (lambda: after_a_file(member("a", size=-512), END), "damaged"),
    "size that is no number": (lambda: after_a_file(pax({"size": "x"}), files(1), END), "damaged"),
    "sparse file": (lambda: after_a_file(member("holes", kind=GNUTYPE_SPARSE), END), "'holes'"),
    "sparse file in pax": (lambda: after_a_file(pax({"GNU.sparse.size": 2**40}), member("holes"), END), "'holes'"),
    "hard link": (lambda: after_a_file(member("second", kind=LNKTYPE), END), "'second'"),
    "symbolic link": (lambda: after_a_file(member("link", kind=SYMTYPE), END), "'link'"),
    "path outside": (lambda: after_a_file(member("../a"), END), "'..'"),
    "damaged header": (lambda: after_a_file(b"XXXX" + member("second")[4:], END), "damaged"),
    "header of zeros": (lambda: after_a_file(bytes(512), files(1), END), "damaged"),
    "cut in a header": (lambda: after_a_file(member("second")[:100]), "damaged"),
    "cut between members": (after_a_file, "end marker"),
    "two archives": (lambda: after_a_file(END, files(1), END), "damaged"),
}
