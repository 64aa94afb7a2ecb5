"""The error for a wrong setting. Each front end has its own names for the settings, such as flags or arguments."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from chronik._kafka.client.errors import Cause, ClientError

ARGUMENTS = {
    "servers": "bootstrap_servers=",
    "admin": "admin=",
    "registry": "registry=",
    "user": "user=",
    "sasl_mechanism": "sasl_mechanism=",
    "tls_ca": "tls_ca=",
    "tls_cert": "tls_cert=",
    "client_file": "command_config=",
}
"""The names in Python, by the key of a setting."""


class SettingError(ClientError):
    """`template` has the keys of settings and of `facts` in braces. A user's text is always a fact, so its own braces stay text."""

    def __init__(self, template: str, cause: Cause | None = None, **facts: object) -> None:
        self.template = template
        self.facts = facts
        super().__init__(self.worded(ARGUMENTS), cause)

    def worded(self, names: Mapping[str, str]) -> str:
        """Its text, with a front end's names for the settings."""
        return self.template.format_map({**names, **self.facts})


@contextmanager
def reading(source: str) -> Iterator[None]:
    """Report the ValueError of a reader as a mistake in `source`, which is a template."""
    try:
        yield
    except ValueError as error:
        raise SettingError(source + ": {why}", why=error) from None
