"""The type of a field that holds a host list."""

from typing import Annotated

from pydantic import AfterValidator, Field

from oah.core.parsing.hosts import MAX_HOSTS, normalize_hosts

HostList = Annotated[list[str], Field(max_length=MAX_HOSTS), AfterValidator(normalize_hosts)]
