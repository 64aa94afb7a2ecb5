"""The user of a client certificate: its subject as Java writes it (RFC 2253), changed by `ssl.principal.mapping.rules` (KIP-371).

ACLs from Kafka contain these names. Python's libraries write other names for e-mail addresses and for some characters.
"""

from __future__ import annotations

import re
from functools import cache, partial
from typing import NamedTuple

from broker.security.java_patterns import compile_java

_KEYWORDS = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
}
_ENCODINGS = {12: "utf-8", 19: "ascii", 20: "latin-1", 22: "ascii", 27: "ascii", 30: "utf-16-be"}  # by ASN.1 tag
_VERSION_TAG, _SUBJECT = 0xA0, 4
_SPECIAL = re.compile(r'\A[ \r]+|[ \r]+\Z|[,=+<>#;"\\]')
_RULE = re.compile(r"(?:DEFAULT|RULE:(?P<pattern>(?:[^/\\]|\\.)*)/(?P<name>(?:[^/\\]|\\.)*)/(?P<case>[LU]?))\s*(?:,[\s,]*|\Z)")


class _Element(NamedTuple):
    encoded: bytes
    content: bytes


def _elements(data: bytes) -> list[_Element]:
    """Split a series of DER elements. Raises ValueError."""
    found, position = [], 0
    while position < len(data):
        _, length = data[position : position + 2]
        start = position + 2 + max(length - 0x80, 0)
        end = start + (length if length < 0x80 else int.from_bytes(data[position + 2 : start], "big"))
        if length == 0x80 or end > len(data):
            raise ValueError("the certificate is not in DER format")
        found.append(_Element(data[position:end], data[start:end]))
        position = end
    return found


def _dotted(identifier: bytes) -> str:
    numbers = [0]
    for byte in identifier:
        numbers[-1] = numbers[-1] << 7 | byte & 0x7F
        if byte < 0x80:
            numbers.append(0)
    first = min(numbers[0] // 40, 2)
    return ".".join(map(str, (first, numbers[0] - 40 * first, *numbers[1:-1])))


def _attribute(element: _Element) -> str:
    identifier, value = _elements(element.content)
    name, encoding = _dotted(identifier.content), _ENCODINGS.get(value.encoded[0])
    if name not in _KEYWORDS or encoding is None:
        return f"{_KEYWORDS.get(name, name)}=#{value.encoded.hex()}"
    text = _SPECIAL.sub(lambda match: "".join("\\" + one for one in match[0]), value.content.decode(encoding))
    return _KEYWORDS[name] + "=" + text.replace("\0", "\\00")


def subject_of(certificate: bytes) -> str:
    """`certificate`: in DER format (RFC 5280, 4.1). Raises ValueError."""
    (whole,) = _elements(certificate)
    signed, _, _ = _elements(whole.content)
    fields = [one for one in _elements(signed.content) if one.encoded[0] != _VERSION_TAG]
    (subject,) = fields[_SUBJECT : _SUBJECT + 1]
    return ",".join("+".join(map(_attribute, _elements(part.content))) for part in reversed(_elements(subject.content)))


class Rule(NamedTuple):
    """`pattern` None: DEFAULT, which keeps the subject."""

    pattern: re.Pattern[str] | None
    name: str
    case: str


@cache
def parse_rules(text: str) -> tuple[Rule, ...]:
    """Raises ValueError."""
    rules, rest = [], text.strip()
    while rest:
        match = _RULE.match(rest)
        if match is None:
            raise ValueError(f"ssl.principal.mapping.rules is not valid at {rest[:100]!r}; write DEFAULT or RULE:pattern/replacement/[LU]")
        rules.append(Rule(None, "", "") if match["pattern"] is None else _rule(_compile(match["pattern"]), match["name"], match["case"]))
        rest = rest[match.end() :]
    return tuple(rules)


def _rule(pattern: re.Pattern[str], name: str, case: str) -> Rule:
    """A mistyped ${name} would give all certificates the same user. Kafka refuses them."""
    for reference in re.finditer(r"\\.|\$(?!\d)(?:\{(\w+)\})?", name):
        if reference[0].startswith("$") and reference[1] not in pattern.groupindex:
            raise ValueError(f"ssl.principal.mapping.rules has the replacement {name!r}, whose $ names no group; write $1, ${{name}} or \\$")
    return Rule(pattern, name, case)


def _compile(pattern: str) -> re.Pattern[str]:
    try:
        return compile_java(pattern)
    except re.error as error:
        raise ValueError(f"ssl.principal.mapping.rules has the pattern {pattern!r}: {error.msg}; correct it, or write it more simply") from None


def _expand(template: str, match: re.Match[str]) -> str:
    """Java's replacements: $1, ${name} and escapes. Numbers of groups that do not exist stay text, as in Kafka."""

    def value(part: re.Match[str]) -> str:
        return part[1] or match[int(part[2]) if part[2] else part[3]] or ""

    numbers, names = "|".join(map(str, range(match.re.groups, -1, -1))), "|".join(match.re.groupindex) or "(?!)"
    return re.sub(rf"\\(.)|\$({numbers})|\$\{{({names})\}}", value, template)


def user_of(subject: str, rules: str) -> str:
    """Apply the first rule that matches. Raises ValueError."""
    name = ""
    for rule in parse_rules(rules):
        if rule.pattern is None or rule.pattern.fullmatch(subject):
            name = subject if rule.pattern is None else rule.pattern.sub(partial(_expand, rule.name), subject)
            name = {"L": name.lower(), "U": name.upper()}.get(rule.case, name)
            break
    if not name:
        raise ValueError(f"ssl.principal.mapping.rules gives no name to the certificate of {subject[:300]!r}")
    return name
