"""Name the cases of parametrized tests."""


def plain_id(value):
    """Return a short ID without backslashes.

    pytest escapes generated IDs again whenever a process collects them, so `make mutants` would not find the test.
    """
    return ascii(value).replace("\\", "%")[-40:]
