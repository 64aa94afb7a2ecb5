"""The login that a user's name and the variables give."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

from chronik._kafka.client.connection.login import Login
from chronik._kafka.client.settings.errors import SettingError, reading
from chronik._kafka.security.credentials import MECHANISMS, OAUTHBEARER, SHA_512
from chronik._values.secret import read_secret, read_token
from chronik._values.text import bare

PASSWORD = "CHRONIKCTL_PASSWORD"
BEARER_TOKEN = "CHRONIKCTL_BEARER_TOKEN"
DELEGATION_TOKEN = "CHRONIKCTL_DELEGATION_TOKEN"


def read_login(user: str | None, sasl_mechanism: str | None, ask_password: Callable[[str], str], secret: str | None = None) -> Login | None:
    """A user has precedence over tokens in the environment, and `secret`, a password or bearer token, over its variable. Raises SettingError."""
    mechanism = bare(SHA_512 if sasl_mechanism is None else sasl_mechanism).upper().replace("_", "-")
    if mechanism == OAUTHBEARER or (not user and os.environ.get(BEARER_TOKEN)):
        return Login("", secret or _token_in(BEARER_TOKEN), OAUTHBEARER)
    if not user and not os.environ.get(DELEGATION_TOKEN):
        return None
    if mechanism not in MECHANISMS:
        raise SettingError("{sasl_mechanism} is '{given}', but must be one of {known}", given=mechanism, known=", ".join((*MECHANISMS, OAUTHBEARER)))
    if not user:
        token_id, _, password = _token_in(DELEGATION_TOKEN).partition(":")
        if not password:
            raise SettingError(f"{DELEGATION_TOKEN} must be ID:PASSWORD, from `chronik token create`")
        return Login(token_id, password, mechanism, delegated=True)
    user = user.rstrip("\r\n")
    password = os.environ.get(PASSWORD, "")
    with suppress(ValueError):  # other tools can set a password with control characters
        password = read_secret(password)
    return Login(user, secret or password or ask_password(f"Password of {user}: "), mechanism)


def _token_in(variable: str) -> str:
    with reading(variable):
        token = read_token(bare(os.environ.get(variable, ""))).removeprefix("Bearer ")
    if not token:
        raise SettingError(f"a token is needed; set {variable}")
    return token
