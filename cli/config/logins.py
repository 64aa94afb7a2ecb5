"""Configuration of logins from outside Kafka's settings: the short form `[oauth]`, and the JAAS file that KAFKA_OPTS names."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from broker.settings.endpoints import items
from broker.settings.issuers import AUDIENCE, ISSUER, ISSUER_SETTINGS, JWKS_URL, USER_CLAIM, issuer_of, needed_settings
from chronik._kafka.security.credentials import MECHANISMS, OAUTHBEARER
from chronik._kafka.security.jaas import login_in_file, users_in_file
from chronik._values.text import bare, read_text_file
from cli.config.settings import Settings

_SHORT_FORM = {"oauth.jwks_url": JWKS_URL, "oauth.issuer": ISSUER, "oauth.audience": AUDIENCE, "oauth.user_claim": USER_CLAIM}
USER_VARIABLES = ("KAFKA_CLIENT_USERS", "KAFKA_CLIENT_PASSWORDS")
NODE_VARIABLES = ("KAFKA_CONTROLLER_USER", "KAFKA_CONTROLLER_PASSWORD", "KAFKA_INTER_BROKER_USER", "KAFKA_INTER_BROKER_PASSWORD")
"""Bitnami's image writes its JAAS file from these and `USER_VARIABLES`."""
_MADE_BY_BITNAMI = "/opt/bitnami/kafka/config/kafka_jaas.conf"
_JAAS_OPTION = re.compile(r"""-Djava\.security\.auth\.login\.config==?("[^"]+"|'[^']+'|[^\s"']+)""")
_PROPERTY = re.compile(r"(?<!\S)-D([^\s=]+)=(\S*)")


def take_short_form(settings: Settings) -> None:
    for key, name in _SHORT_FORM.items():
        if settings.text(key):
            settings.put_kafka(name, settings.text(key), settings.origins[key])


def read_issuer(settings: Settings) -> None:
    """Set `settings.issuer`, after the listeners have been read."""
    given = {name: text for name, text in settings.kafka.items() if name in ISSUER_SETTINGS and text}
    # The HTTP ports accept this issuer, so it must be no way around the issuer or the audience of a listener.
    needed = set(needed_settings({} if settings.listeners else given))
    if not needed & given.keys() or (settings.listeners and needed - given.keys()):  # a listener may have the rest
        return
    try:
        settings.issuer = issuer_of(given, settings.inputs.issuer_ca_file, settings.warnings.append)
    except ValueError as error:
        text = str(error)
        if any(map(settings.text, _SHORT_FORM)):
            for key, name in _SHORT_FORM.items():
                text = text.replace(name, key)
        (settings.warnings if settings.listeners else settings.problems).append(text)
    if settings.issuer and (unchecked := [one.name for one in settings.listeners if one.closed or OAUTHBEARER in one.unusable]):
        settings.issuer = None  # the listener may be meant to refuse some of its tokens
        settings.warnings.append(f"until listener {unchecked[0]} is corrected, the HTTP ports accept only the bearer tokens of other listeners")
    elif settings.listeners and not any(one.issuer or one.closed for one in settings.listeners):
        settings.warnings.append(f"no listener accepts bearer tokens; add {OAUTHBEARER} to sasl.enabled.mechanisms of one with SASL")
    settings.warnings[:] = dict.fromkeys(settings.warnings)  # each listener has warned of the same issuer


def read_for_issuer(settings: Settings, name: str) -> bool:
    """Whether Kafka's setting `name` acts as written because there is an issuer."""
    if name == "sasl.enabled.mechanisms" and settings.issuer:
        return set(items(settings.kafka[name])) <= {*MECHANISMS, OAUTHBEARER}
    return name.endswith(ISSUER_SETTINGS) and (any(one.issuer for one in settings.listeners) or bool(settings.issuer and name in ISSUER_SETTINGS))


class JaasFile:
    """`path` "": none is named. It is read only if a listener needs it."""

    def __init__(self, env: Mapping[str, str]) -> None:
        found = _JAAS_OPTION.findall(env.get("KAFKA_OPTS", ""))
        self.path = re.sub(r"\Afile:(//)?", "", bare(found[-1])) if found else ""
        if self.path == _MADE_BY_BITNAMI and not os.path.lexists(self.path) and any(map(env.get, (*USER_VARIABLES, *NODE_VARIABLES))):
            self.path = ""
        self.used = False
        self._env = env
        self._properties = {name: bare(value) for name, value in _PROPERTY.findall(env.get("KAFKA_OPTS", ""))}
        self.names, self._passwords = (re.findall(r"[^,;\s]+", env.get(name, "")) for name in USER_VARIABLES)

    def users(self, listener: str) -> dict[str, str] | None:
        """Passwords for PLAIN; None without a file or `USER_VARIABLES`. Raises ValueError."""
        self.used = True
        if not self.path:
            if len(self.names) != len(self._passwords):
                raise ValueError(f"{' and '.join(USER_VARIABLES)} differ in length; give one password for each user")
            return dict(zip(self.names, self._passwords, strict=True)) or None
        return self._read(partial(users_in_file, listener=listener, properties=self._properties))

    def node_options(self, controllers: list[str], listener: str, mechanism: str) -> dict[str, str]:
        """The options of the login module with which this node logs in on `listener`. Raises ValueError."""
        if not self.path:
            user, password = NODE_VARIABLES[:2] if listener in controllers else NODE_VARIABLES[2:]
            return {"username": self._env.get(user) or "node", "password": self._env.get(password, "")}
        users = {f"user_{name}": password for name, password in (self.users(listener) or {}).items()}
        return users | self._read(partial(login_in_file, listener=listener, mechanism=mechanism, properties=self._properties))

    def _read(self, parse: Callable[[str], dict[str, str]]) -> dict[str, str]:
        try:
            return parse(read_text_file(Path(self.path)))
        except ValueError as error:
            raise ValueError(f"the JAAS file in KAFKA_OPTS cannot be used: {error}") from None
