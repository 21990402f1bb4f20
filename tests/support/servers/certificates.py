"""Issue certificates from a CA as people make one by hand. It has no key usage, which Python's default refuses."""

import subprocess
import uuid


def _openssl(*words):
    return subprocess.run(["openssl", *map(str, words)], check=True, capture_output=True).stdout


class Authority:
    def __init__(self, directory):
        self._directory = directory
        name = uuid.uuid4().hex
        self.file, self._key = directory / f"{name}.pem", directory / f"{name}.key"
        _openssl("req", "-x509", *self._request(self._key, f"CA {name}"), "-days", "2", "-out", self.file)
        assert b"Key Usage" not in _openssl("x509", "-text", "-in", self.file)

    def issue(self, names, *, days=2):
        """Return the file of a new certificate with its chain, and the file of its key."""
        stem = self._directory / uuid.uuid4().hex
        certificate, key, request = (stem.with_suffix(each) for each in (".pem", ".key", ".csr"))
        _openssl("req", *self._request(key, "server"), "-addext", f"subjectAltName={names}", "-out", request)
        signing = ("-CA", self.file, "-CAkey", self._key, "-copy_extensions", "copy", "-days", days)
        certificate.write_bytes(_openssl("x509", "-req", "-in", request, *signing) + self.file.read_bytes())
        return certificate, key

    @staticmethod
    def _request(key, name):
        return "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-subj", f"/CN={name}"
