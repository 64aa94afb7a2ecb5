"""Reads `sasl.jaas.config` and JAAS files. Errors never quote the text, which contains passwords."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
_STANDARD_MODULES = ("org.apache.kafka.common.security.", "com.sun.security.auth.module.Krb5LoginModule")
_WORD = r"""(?:"(?:[^"\\\n]|\\.)*+"|'(?:[^'\\\n]|\\.)*+'|[\w.$@*-]++)"""
_COMMENT = re.compile(rf"({_WORD})|(?://|(?<!\S)/(?!\*))[^\n]*|/\*[\s\S]*?\*/|\\(?=\s)")
"""Also the backslash of a continued line that YAML has folded."""
_OPTION = re.compile(rf"\s*({_WORD})\s*=\s*({_WORD})")
_ENTRY = re.compile(rf"\s*(?P<module>[\w.$]+)\s+(?i:required|requisite|sufficient|optional)\b(?P<options>(?:{_OPTION.pattern})*+)\s*;\s*")
_SECTION = re.compile(rf"(?P<name>{_WORD})\s*\{{(?P<entries>(?:{_ENTRY.pattern})*+)\s*\}}\s*;\s*")
_ESCAPE = re.compile(r"\\(?:([0-3][0-7]{2}|[0-7]{1,2})|(.))")
_CONTROLS = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))


def read_entry(text: str) -> tuple[str, dict[str, str]]:
    """The login module and its options; "" and none if the text is not valid."""
    entry = _ENTRY.fullmatch(_without_comments(text))
    if entry is None:
        return "", {}
    return entry["module"], {_unquoted(name): _unquoted(value) for name, value in _OPTION.findall(entry["options"])}


def plain_users(text: str) -> dict[str, str]:
    """Passwords by user, from the options `user_NAME="password"`. Raises ValueError."""
    module, options = read_entry(text)
    if module != PLAIN_MODULE:
        raise ValueError(f'sasl.jaas.config of PLAIN is not valid, or has another module; write {PLAIN_MODULE} required user_NAME="PASSWORD" and ";"')
    users = {name.removeprefix("user_"): value for name, value in options.items() if name.startswith("user_")}
    check_no_placeholder(users.values())
    return users


def check_no_placeholder(passwords: Iterable[str]) -> None:
    if any(re.search(r"\$\{[^}:]+:[^}]*\}", password) for password in passwords):
        raise ValueError("sasl.jaas.config has a placeholder of config.providers, which would become the password; write the password itself")


def users_in_file(text: str, listener: str, properties: Mapping[str, str] = {}) -> dict[str, str]:
    """The users of PLAIN in a JAAS file. `properties`: Java's system properties. Raises ValueError."""
    users: dict[str, str] = {}
    for module, options in _entries(text, listener):
        if module == PLAIN_MODULE:
            users = {name.removeprefix("user_"): _expanded(value, properties) for name, value in options.items() if name.startswith("user_")} | users
    return users


def login_in_file(text: str, listener: str, mechanism: str, properties: Mapping[str, str] = {}) -> dict[str, str]:
    """The node's own `username` and `password` in a JAAS file, preferably of the module for `mechanism`. Raises ValueError."""
    logins = [(module, options) for module, options in _entries(text, listener) if "username" in options]
    _, options = min(logins, key=lambda login: (login[0] == PLAIN_MODULE) != (mechanism == "PLAIN"), default=("", dict[str, str]()))
    return {name: _expanded(value, properties) for name, value in options.items() if name in ("username", "password")}


def _entries(text: str, listener: str) -> list[tuple[str, dict[str, str]]]:
    """Modules and options of the section `<listener>.KafkaServer`, or else of `KafkaServer`."""
    sections = _sections(_without_comments(text).strip())
    section = sections.get(f"{listener.lower()}.KafkaServer", sections.get("KafkaServer"))
    if section is None:
        raise ValueError(f"it has no section KafkaServer or {listener.lower()}.KafkaServer; add one")
    entries = [read_entry(entry[0]) for entry in _ENTRY.finditer(section)]
    if not all(module.startswith(_STANDARD_MODULES) for module, _ in entries):
        raise ValueError("it names a Java class, which cannot run here; remove the module if you can do without it")
    return entries


def _expanded(value: str, properties: Mapping[str, str]) -> str:
    """In a file, Java replaces ${name} by a system property."""

    def replacement(match: re.Match[str]) -> str:
        if match[1] not in properties:
            raise ValueError("it has a placeholder for a Java property without a value; add -DNAME=VALUE to KAFKA_OPTS, or write the password itself")
        return properties[match[1]]

    return re.sub(r"\$\{([^}]+)\}", replacement, value)


def _sections(text: str) -> dict[str, str]:
    sections: dict[str, str] = {}
    position = 0
    while position < len(text):
        section = _SECTION.match(text, position)
        if section is None or _unquoted(section["name"]) in sections:
            raise ValueError(f'section {len(sections) + 1} is invalid or repeated; write NAME {{ MODULE required OPTION="VALUE"; }};')
        sections[_unquoted(section["name"])] = section["entries"]
        position = section.end()
    return sections


def _without_comments(text: str) -> str:
    return _COMMENT.sub(lambda match: match[1] or " ", text)


def _unquoted(word: str) -> str:
    if word[0] not in "\"'":
        return word
    return _ESCAPE.sub(lambda match: chr(int(match[1], 8)) if match[1] else _CONTROLS.get(match[2], match[2]), word[1:-1])
