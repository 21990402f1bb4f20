"""The released versions and their commits."""

COMMITS = {
    "0.1.0": "66030c2",
    "0.2.0": "8a492adb",
    "0.3.0": "e1ac93f6",
    "0.4.0": "730db08d",
    "0.5.0": "7c6b7790",
    "0.6.0": "b2475aa3",
    "0.7.0": "0fbb8368",
    "0.8.0": "6cb7ab56",
    "0.9.0": "9507c8d2",
    "0.10.0": "8c4f8b57",
    "0.11.0": "fd73bd5a",
    "0.12.0": "4c45b8a3",
}
PREVIOUS = list(COMMITS)[-1]


def list_versions(*, since: str) -> list[str]:
    versions = list(COMMITS)
    return versions[versions.index(since) :]


def list_cases(*variants: str, since: str = "0.1.0") -> list[str]:
    """Return a test parameter such as `0.2.0/sqlite` for each variant of each release."""
    return [f"{version}/{variant}" for version in list_versions(since=since) for variant in variants]
