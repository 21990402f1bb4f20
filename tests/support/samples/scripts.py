"""Shell commands that behave like an agent's tools."""

LISTEN_LIKE_CHROMIUM = (
    'socket="$(mktemp -dt .org.chromium.Chromium.XXXXXX)/SingletonSocket" && '
    """perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(Local => shift, Listen => 1)' "$socket" && """
    'test -S "$socket"'
)
