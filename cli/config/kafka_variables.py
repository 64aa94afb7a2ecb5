"""Reads the KAFKA_* and KAFKA_CFG_* variables of Kafka's container images, and decides whether they act (`kafka_setup`)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from chronik._values.text import bare, read_text_file
from cli.config.kafka_directories import ran_without_setup
from cli.config.logins import NODE_VARIABLES, USER_VARIABLES, JaasFile
from cli.config.providers import with_provided
from cli.config.settings import Settings
from cli.config.sources import is_service_link, setting_name

SECRETS = Path("/etc/kafka/secrets")
_IN_SECRETS = {
    "KAFKA_SSL_KEYSTORE_FILENAME": "ssl.keystore.location",
    "KAFKA_SSL_TRUSTSTORE_FILENAME": "ssl.truststore.location",
    "KAFKA_SSL_KEY_CREDENTIALS": "ssl.key.password",
    "KAFKA_SSL_KEYSTORE_CREDENTIALS": "ssl.keystore.password",
    "KAFKA_SSL_TRUSTSTORE_CREDENTIALS": "ssl.truststore.password",
}
"""The images of Apache and Confluent take these as names of files in `SECRETS`."""
_BITNAMI_CLIENT_AUTH = re.compile(r"KAFKA_TLS_(?:(\w+)_)?CLIENT_AUTH")


def kafka_variables(env: Mapping[str, str]) -> dict[str, str]:
    """The names of settings, by the variables in `env` that set them. Those of KAFKA_CFG_ come last, and win."""
    names = sorted(_candidates(env), key=lambda name: (name.startswith("KAFKA_CFG_"), name))
    return {name: setting for name in names if (setting := _setting(name.upper()))}


def _candidates(env: Mapping[str, str]) -> list[str]:
    """An empty variable is not set, except the one whose empty value means "off"."""
    given = {name: text for name, text in env.items() if bare(text) or name.endswith("_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM")}
    return [name for name, text in given.items() if name.startswith("KAFKA_") and not is_service_link(name, text)]


def _setting(variable: str) -> str:
    if variable in NODE_VARIABLES:
        return ""
    if found := _BITNAMI_CLIENT_AUTH.fullmatch(variable):
        return (f"listener.name.{found[1].lower()}." if found[1] else "") + "ssl.client.auth"
    return _IN_SECRETS.get(variable) or setting_name(variable, "KAFKA_CFG_") or setting_name(variable, "KAFKA_")


def take_kafka_settings(settings: Settings, env: Mapping[str, str], default_data_dir: Path) -> None:
    """Add the variables, and below them a server.properties file, where none of our own sources has set a value."""
    variables = {} if settings.in_worker else kafka_variables(env)
    if variables and not settings.given("kafka_setup"):
        texts = {name: bare(env[variable]) for variable, name in variables.items()}
        if not ran_without_setup(settings, default_data_dir, texts.get("log.dirs") or texts.get("log.dir", "")):
            settings.put("kafka_setup", True, f"environment {next(iter(variables))}")
    found = dict(settings.properties)
    if variables and settings.values["kafka_setup"]:
        found |= {name: (_value(settings, variable.upper(), env[variable]), f"environment {variable}") for variable, name in variables.items()}
        read_elsewhere = {"KAFKA_OPTS"} if JaasFile(env).path else {*USER_VARIABLES, *NODE_VARIABLES}
        if others := sorted(set(_candidates(env)) - variables.keys() - read_elsewhere):
            settings.warnings.append(f"these variables are no settings of a Kafka broker, and have no effect: {', '.join(others)}")
    elif variables:
        why = "kafka_setup is false" if settings.given("kafka_setup") else "this node has data and has never obeyed such variables"
        settings.warnings.append(
            f"{', '.join(variables)}: ignored, because {why}; to obey them, set CHRONIK_KAFKA_SETUP=true (docs/guides/kafka-setup.md)"
        )
    settings.consumed |= {name for name in found if name.startswith("config.providers")}
    written = {name: bare(text) for name, (text, _) in found.items()}
    own = {_without_unit(name) for name in settings.kafka | settings.only_in_kafka}
    for name, (text, origin) in found.items():
        if _without_unit(name) in own:
            continue
        try:
            settings.put_kafka(name, with_provided(text, written, env), origin)
        except ValueError as error:
            settings.problems.append(f"{name} has a placeholder that cannot be replaced: {error} ({origin})")


def _without_unit(name: str) -> str:
    """Else log.retention.ms of lower precedence would beat log.retention.hours."""
    return re.sub(r"\.(ms|minutes|hours)\Z", ".ms", name)


def _value(settings: Settings, variable: str, text: str) -> str:
    if variable not in _IN_SECRETS:
        return re.sub(r"(?<!\\)\\\r?\n\s*", "", text).strip()  # the images write it into a properties file, where this continues a line
    path = SECRETS / bare(text)
    try:
        return read_text_file(path) if variable.endswith("CREDENTIALS") else str(path)
    except ValueError:  # its text has the name, which may be the password by mistake
        settings.problems.append(f"{variable} names no readable text file in {SECRETS}; mount the file with the password there")
        return ""
