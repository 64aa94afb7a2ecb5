"""A value is stored, checked and shown as it was typed, or refused with its field."""

import random
import struct
from decimal import Decimal

import pytest

from chronik._formats.exact_json import COMPACT, dumps, encode, loads
from cli.ctl.output import yaml_lines
from cli.ctl.records import LineParser
from gateway.registry.errors import DataError
from tests.unit.gateway.registry.harness import record
from tests.unit.gateway.registry.schemas import P3, codec, parse

AMOUNT = {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 18}


def numbers():
    chance = random.Random(1)
    yield from (str(sign * 2**bits + step) for bits in (24, 31, 32, 53, 63, 64) for sign in (1, -1) for step in (-1, 0, 1))
    yield from ("9007199254740993.0", "1e400", "1e-400", "0.1", "1.50", "0.0000001")
    for _ in range(200):
        whole, fraction = (chance.randrange(10 ** chance.choice([1, 3, 9, 18])) for _ in range(2))
        yield f"{chance.choice(['', '-'])}{whole}" + chance.choice(["", "", f".{fraction}", f".{fraction}E{chance.randint(-40, 40)}"])


def check_exact_or_refused(coder, field):
    stored = 0
    for typed in numbers():
        try:
            data = coder.encode(loads(f'{{"{field}": {typed}}}'), 1)
        except DataError as error:
            assert field in str(error)
            continue
        stored += 1
        shown = loads(encode(coder.decode(data).value))
        assert coder.encode(shown, 1) == data
        number = Decimal(*shown[field].values()) if isinstance(shown[field], dict) else Decimal(shown[field])
        if number != Decimal(typed):  # a float is shown with its fewest digits, but its bits must have all the typed ones
            digits = len(Decimal(typed).as_tuple().digits)
            assert Decimal(typed) in [Decimal(f"{struct.unpack(size, struct.pack(size, number))[0]:.{digits}g}") for size in "df"]
    assert stored > 20


@pytest.mark.parametrize("kind", ["int", "long", "float", "double", AMOUNT, ["null", AMOUNT], ["float", "int", "double", "long", AMOUNT]], ids=str)
def test_avro_numbers(kind):
    check_exact_or_refused(codec("AVRO", record(amount=kind)), "amount")


def test_protobuf_numbers():
    kinds = [f"{name}{bits}" for name in ("int", "uint", "sint", "fixed", "sfixed") for bits in (32, 64)] + ["float", "double"]
    kinds += [f"google.protobuf.{name}Value" for name in ("", "Int64", "Float")]
    fields = "".join(f"optional {kind} amount{number} = {number};" for number, kind in enumerate(kinds, 1))
    coder = codec("PROTOBUF", P3 + f'import "google/protobuf/struct.proto"; import "google/protobuf/wrappers.proto"; message M {{ {fields} }}')
    for number in range(len(kinds)):
        check_exact_or_refused(coder, f"amount{number + 1}")


def test_json_keeps_the_spelling_of_numbers():
    text = f'{{"é":[{",".join(numbers())}]}}'
    kept = text.replace(",-0,", ",0,")  # an integer has only one zero
    coder = codec("JSON", {})
    assert dumps(coder.decode(coder.encode(loads(text), 1)).value, COMPACT) == kept
    assert LineParser(0, None, (), None, True, print).parse(f'{{"value": {text}}}'.encode()).record.value == kept.encode()
    assert list(yaml_lines(loads("[1.123456789012345678, 1e-9]"))) == ["- 1.123456789012345678", "- 1.0e-9"]


@pytest.mark.parametrize(
    ("rule", "good", "bad"),
    [
        ('"multipleOf": 0.01', "19.99", "19.990000000000000001"),
        ('"maximum": 0.3', "0.30", "0.30000000000000000001"),
        ('"exclusiveMinimum": 1.00000000000000000001', "1.00000000000000000002", "1.00000000000000000001"),
        ('"type": "integer"', "1.0", "1.00000000000000000001"),
        ('"enum": [0.1]', "0.10", "0.10000000000000000001"),
        ('"uniqueItems": true', "[0.1,0.10000000000000000001]", "[0.1,0.10]"),
    ],
)
def test_json_constraints_are_exact(rule, good, bad):
    schema = parse("JSON", '{"properties": {"a": {' + rule + "}}}")
    assert good.encode() in schema.encode({"a": loads(good)}, None)
    with pytest.raises(DataError, match=r"\$\.a"):
        schema.encode({"a": loads(bad)}, None)


@pytest.mark.parametrize(("kind", "data"), [("int", b"\4\0"), ("int", b"\xfe\xff\xff\xff\x7f"), ("boolean", b"\7")])
def test_other_data_is_not_shown_as_avro(kind, data):
    with pytest.raises(DataError, match="not Avro"):
        parse("AVRO", record(a=kind)).decode(data)


def test_protobuf_shows_what_its_schema_does_not_describe():
    schema = parse("PROTOBUF", P3 + 'import "google/protobuf/any.proto"; message M { google.protobuf.Any a = 1; }')
    assert schema.decode(b"\0\n\x09\n\3t/X\x12\2\x08\1\x10\5")[0] == {"a": {"@type": "t/X", "@base64": "CAE="}, "@unknown_bytes": 2}
