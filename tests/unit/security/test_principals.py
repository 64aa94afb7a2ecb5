"""Users from certificates and from `sasl.jaas.config`."""

import random
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import NameOID

from broker.security.java_patterns import compile_java
from broker.security.principals import parse_rules, subject_of, user_of
from chronik._kafka.security.jaas import PLAIN_MODULE, plain_users

KEY = Ed25519PrivateKey.from_private_bytes(bytes(32))


def certificate(*attributes):
    name, day = x509.Name([x509.NameAttribute(*one) for one in attributes]), datetime(2020, 1, 1, tzinfo=UTC)
    built = x509.CertificateBuilder().subject_name(name).issuer_name(x509.Name.from_rfc4514_string("CN=ca")).public_key(KEY.public_key())
    return built.serial_number(1).not_valid_before(day).not_valid_after(day).sign(KEY, None).public_bytes(Encoding.DER)


def test_subjects_are_written_as_java_does():
    made = certificate((NameOID.DOMAIN_COMPONENT, "org"), (NameOID.COMMON_NAME, " é,CN=b# "), (NameOID.EMAIL_ADDRESS, "a@b"))
    assert subject_of(made) == r"1.2.840.113549.1.9.1=#1603614062,CN=\ é\,CN\=b\#\ ,DC=org"


def test_random_subjects_can_be_read_back_and_damage_is_a_value_error():
    rng = random.Random(1)
    for _ in range(300):
        made = certificate(*((NameOID.ORGANIZATION_NAME, "".join(rng.choices('aé ,=+#"\\<;', k=rng.randint(1, 30)))) for _ in range(4)))
        assert x509.Name.from_rfc4514_string(subject_of(made)) == x509.load_der_x509_certificate(made).subject
        position = rng.randrange(len(made))
        with suppress(ValueError):
            subject_of(made[:position] + rng.randbytes(1) + made[position + 1 :])


@pytest.mark.parametrize(
    ("rules", "user"),
    [
        ("DEFAULT", "CN=Ann,OU=a/b"),
        ("RULE:CN=(\\w+)/$1/, DEFAULT", "CN=Ann,OU=a/b"),
        ("RULE:^CN=(.*?),OU=(.*)$/$1@$2/U,DEFAULT", "ANN@A/B"),
        (r"RULE:x/y/ ,RULE:CN=(?<n>[^,]+),OU=a\/b/${n}\/$12$7/L", "ann/ann2$7"),
        (r"RULE:\QCN=\E(\p{Upper}[\p{L}&&[^x]]+),(?i)ou=.*\z/$1/", "Ann"),
    ],
)
def test_rules(rules, user):
    assert user_of("CN=Ann,OU=a/b", rules) == user


@pytest.mark.parametrize("rules", ["RULE:x/y/", "RULE:.*//,DEFAULT", "default", "RULE:(/x/", r"RULE:\p{IsGreek}/x/,DEFAULT", "RULE:.*/x"])
def test_invalid_rules_and_missing_names(rules):
    with pytest.raises(ValueError, match="mapping"):
        user_of("CN=Ann", rules)


@pytest.mark.parametrize(
    ("pattern", "matched", "unmatched"),
    [
        (r"[a-c[x-z]]", "a y", "d ["),
        (r"[^a-c[x]]", "d", "b x"),
        (r"[a-z&&[^b]&&[^c]]", "a", "b c &"),
        (r"[]\w-.]+", "a-.]", ","),
        (r"\p{Alpha}\P{Digit}\pL", "a-é", "é-a a1a"),
        (r"a(?i)b|c", "aB C", "AB"),
        (r"(a(?i)b)c", "aBc", "aBC"),
        (r"(?<one>.)\k<one>\x{41}\0101", "xxAA", "xyAA"),
        (r"\Q.[\E+\\Q", ".[[\\Q", "a[\\Q"),
    ],
)
def test_patterns_are_read_as_java_does(pattern, matched, unmatched):
    assert [text for text in f"{matched} {unmatched}".split() if compile_java(pattern).fullmatch(text)] == matched.split()


@pytest.mark.parametrize("rule", ["CN=(?<name>.*)/${nmae}/", "CN=(.*)/${1}/", "CN=(?<name>.*)/$name/", "CN=(.{,3}).*/$1/"])
def test_rules_that_kafka_refuses_do_not_give_many_certificates_one_user(rule):
    with pytest.raises(ValueError, match="rules has the"):
        parse_rules(f"RULE:{rule}")


@pytest.mark.parametrize("end", "\n\r\x85\u2028\u2029")
def test_a_dot_matches_no_end_of_a_line(end):
    subject = f"CN=admin{end}x"
    assert [user_of(subject, rf"RULE:{flag}CN=(\w+).*/$1/,DEFAULT") for flag in ("", "(?s)")] == [subject, "admin"]


def test_random_rules_are_read_or_refused():
    rng, read = random.Random(2), 0
    for _ in range(2_000):
        with suppress(ValueError):
            read += len(parse_rules("RULE:" + "".join(rng.choices([*"///,\\()$1L*[]p", "&&", "DEFAULT"], k=5))))
    assert read


def test_random_passwords_are_read_back_and_never_shown():
    rng = random.Random(3)
    for _ in range(500):
        password = "hush" + "".join(rng.choices("a1 ;=\"'\\/*é", k=10))
        written = password.replace("\\", "\\\\").replace('"', '\\"')
        text = f'{PLAIN_MODULE} required username="x" /* user_old="x" */ user_a.b-c = "{written}"\n user_bob=word ;'
        assert plain_users(text) == {"a.b-c": password, "bob": "word"}
        with pytest.raises(ValueError, match="not valid") as refused:
            plain_users(text[: rng.randrange(len(text))])
        assert "hush" not in str(refused.value)
