"""Our HTTP/2 against the library h2, which raises an error for each broken rule, and against damaged input."""

from random import Random

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, PingAckReceived, RequestReceived, ResponseReceived
from h2.settings import SettingCodes

from raft import http2
from raft.http2 import CALLER_OPENING, PREFACE, SERVER_OPENING, EndedError, Http2, Http2Error, asks_for_one_stream, frame, message_prefix
from raft.transport.headers import metadata_of, request_headers, response_headers, status_of
from tests.support.examples import examples

LIMIT = 100_000
REQUEST = request_headers("node:9093", False, "/a/B", [("text", "x" * 300), ("data-bin", bytes(range(200)))])
RESPONSE = response_headers([("text", "y")])


class End:
    """Our end. It admits the peer at once."""

    def __init__(self, is_caller):
        self.is_caller, self.headers, self.messages = is_caller, [], []
        self.http2 = Http2(self, is_caller, LIMIT)
        self.output = CALLER_OPENING + self.http2.headers(REQUEST, False) if is_caller else SERVER_OPENING

    def on_headers(self, headers):
        self.headers.append(headers)
        metadata_of(headers)
        status_of(headers)
        if not self.is_caller:
            self.output += self.http2.headers(RESPONSE, False)

    def on_message(self, message):
        assert type(message) is bytes
        self.messages.append(message)

    def reply(self, frames):
        self.output += frames

    def feed(self, data, random=None):
        """In random pieces, through a buffer that is overwritten."""
        at = 0
        while at < len(data):
            piece = data[at : at + random.choice((1, 2, 5, 9, 100, 20_000))] if random else data
            buffer = bytearray(piece + b"rest")
            self.http2.feed(memoryview(buffer), len(piece))
            buffer[:] = bytes(len(buffer))
            at += len(piece)


class Talk:
    """Random steps of both ends. `transcript`: all that h2 has sent."""

    def __init__(self, seed, sizes=(0, 1, 4, 5, 300, 16_379, 16_384, 70_000, LIMIT)):
        self.random, self.sizes = Random(seed), sizes
        self.ours = End(is_caller=seed % 2 == 0)
        self.peer = H2Connection(H2Configuration(client_side=not self.ours.is_caller))
        self.transcript = self.received = self.sent = self.our_rest = self.their_rest = b""
        self.their_messages, self.their_headers, self.pings = [], [], 0
        self.peer.initiate_connection()
        if not self.ours.is_caller:
            self.peer.send_headers(1, REQUEST, **self.random.choice(({}, {"priority_weight": 7})))
        self.exchange()
        if self.ours.is_caller:
            self.peer.send_headers(1, RESPONSE)
        self.exchange()

    def exchange(self):
        while (data := self.peer.data_to_send()) or self.ours.output:
            self.transcript += data
            self.ours.feed(data, self.random)
            output, self.ours.output = self.ours.output, b""
            for event in self.peer.receive_data(output):
                self.received += event.data if isinstance(event, DataReceived) else b""
                self.pings -= isinstance(event, PingAckReceived)
                if isinstance(event, RequestReceived | ResponseReceived):
                    self.their_headers.append([tuple(one) for one in event.headers])

    def message(self):
        return self.random.randbytes(self.random.choice(self.sizes))

    def they_write(self):
        self.their_messages.append(self.message())
        self.their_rest += message_prefix(len(self.their_messages[-1])) + self.their_messages[-1]

    def they_send(self):
        size = self.random.choice((0, 1, 3, 7, 1000, 200_000))
        self.peer.send_data(1, self.their_rest[:size], pad_length=self.random.choice((None, None, 0, 1, 255)))
        self.their_rest = self.their_rest[size:]

    def we_write(self):
        message = self.message()
        self.sent += message_prefix(len(message)) + message
        if not self.our_rest and http2.PREFIX_BYTES + len(message) <= self.ours.http2.room():
            self.ours.output += self.ours.http2.message_head(len(message)) + message
        else:
            self.our_rest += message_prefix(len(message)) + message

    def we_send(self):
        while (size := min(len(self.our_rest), self.ours.http2.room())) > 0:
            self.ours.output += self.ours.http2.data_head(size) + self.our_rest[:size]
            self.our_rest = self.our_rest[size:]

    def they_widen(self):
        self.peer.increment_flow_control_window(self.random.choice((1, 10, 100_000)), self.random.choice((None, 1)))

    def they_change_settings(self):
        choices = {
            SettingCodes.INITIAL_WINDOW_SIZE: (0, 1, 65_535, 1 << 20),
            SettingCodes.MAX_FRAME_SIZE: (16_384, 50_000),
            SettingCodes.HEADER_TABLE_SIZE: (0, 4096),
            0xF0: (1,),
        }
        key = self.random.choice(list(choices))
        self.peer.update_settings({key: self.random.choice(choices[key])})

    def they_ping(self):
        self.pings += 1
        self.peer.ping(self.random.randbytes(8))

    def run(self, steps):
        choices = (self.they_write, self.they_send, self.we_write, self.we_send, self.they_widen, self.they_change_settings, self.they_ping)
        for _ in range(steps):
            self.random.choice(choices)()
            self.exchange()
        for stream in (None, 1):
            self.peer.increment_flow_control_window(1 << 28, stream)
        while self.their_rest or self.our_rest:
            self.they_send()
            self.exchange()
            self.we_send()
            self.exchange()
        return self


def test_random_talks_keep_every_rule_and_every_byte():
    for seed in range(examples(100)):
        talk = Talk(seed).run(60)
        theirs, ours = (RESPONSE, REQUEST) if talk.ours.is_caller else (REQUEST, RESPONSE)
        assert (talk.ours.headers, talk.their_headers) == ([theirs], [ours]), seed
        assert talk.ours.messages == talk.their_messages, seed
        assert (talk.received, talk.pings) == (talk.sent, 0), seed


def outcome(is_caller, data, random=None):
    end, error = End(is_caller), ""
    try:
        end.feed(data, random)
    except Http2Error as raised:
        error = str(raised)
        assert error and len(end.http2.farewell(raised)) < 2000
    assert all(len(message) <= LIMIT for message in end.messages)
    return end.headers, end.messages, end.output, error


def damaged(data, random):
    data = bytearray(data)
    for _ in range(random.choice((1, 1, 2, 8))):
        at, other = random.randrange(len(data)), random.randrange(len(data))
        made_up = frame(random.randrange(12), random.randrange(64), random.choice((0, 1, 2, 3)), random.randbytes(random.randrange(10)))
        new = random.choice((random.randbytes(1), b"\0", b"\xff", bytes([data[at] ^ 1 << random.randrange(8)]), data[other : other + 20], made_up))
        data[at : at + random.choice((0, 1, len(new)))] = new
    return bytes(data)


@pytest.mark.parametrize("count", [examples(2_000), pytest.param(examples(200_000), marks=[pytest.mark.long, pytest.mark.timeout(1800)])])
def test_damaged_input_gives_only_our_error_and_the_same_result_in_any_pieces(count):
    talks, errors = [Talk(seed, sizes=(0, 1, 5, 30)).run(25) for seed in range(40)], set()
    for seed in range(count):
        random = Random(seed)
        talk = random.choice(talks)
        data = damaged(talk.transcript, random)
        whole = outcome(talk.ours.is_caller, data)
        assert outcome(talk.ours.is_caller, data, random) == whole, seed
        errors.add(whole[3][:12])
    assert len(errors) > 8


def block(*pieces):
    return b"".join(frame(kind, flags, 1, payload) for kind, flags, payload in pieces)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (frame(http2.DATA, 0, 1, message_prefix(LIMIT + 1)), f"the limit is {LIMIT}"),
        (frame(http2.DATA, 0, 1, b"\1\0\0\0\0"), "compressed by gRPC"),
        (frame(http2.DATA, 0, 3, b"x"), "has only one"),
        (frame(http2.DATA, http2.PADDED, 1, b"\2x"), "shorter than its padding"),
        (frame(http2.DATA, http2.PADDED, 1), "shorter than its padding"),
        (frame(http2.DATA, http2.END_STREAM, 1), "closed by the peer"),
        (frame(http2.HEADERS, http2.END_HEADERS, 3), "has only one"),
        (frame(http2.HEADERS, http2.END_HEADERS, 1, b"\xff\xff\xff"), "cannot be decoded"),
        (block((http2.HEADERS, 0, b""), (http2.DATA, 0, b"")), "out of order"),
        (block((http2.CONTINUATION, 0, b"")), "out of order"),
        (block((http2.HEADERS, 0, bytes(10_000)), (http2.CONTINUATION, 0, bytes(10_000))), "more than 16384 bytes"),
        (frame(http2.PING, 0, 0, bytes(7)), "cannot have 7 bytes"),
        (frame(77, 0, 0, bytes(20_000))[:9], "the limit is 16384"),
        (frame(http2.SETTINGS, 0, 0, b"\0\5\0\0\0\1"), "frames of at most 1 bytes"),
        (frame(http2.SETTINGS, 0, 0, b"\0\4\xff\xff\xff\xff"), "does not allow"),
        (frame(http2.WINDOW_UPDATE, 0, 1, bytes(4)), "grows by 0"),
        (frame(http2.WINDOW_UPDATE, 0, 0, b"\x7f\xff\xff\xff"), "does not allow"),
        (frame(http2.PUSH_PROMISE, 0, 1, bytes(4)), "pushes"),
        (frame(http2.RST_STREAM, 0, 1, b"\0\0\0\x08"), "reset the stream, with HTTP/2 error 8"),
        (frame(http2.GOAWAY, 0, 0, bytes(7) + b"\x0btoo_many_pings"), "error 11: 'too_many_pings'"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_what_ends_an_open_stream_has_a_reason(data, reason):
    for seed in (0, 1):
        with pytest.raises(Http2Error, match=reason):
            Talk(seed).ours.feed(data)


def test_a_caller_that_is_not_admitted_can_send_no_message():
    end = End(is_caller=False)
    end.on_headers = lambda headers: None
    end.http2 = Http2(end, False, LIMIT)
    with pytest.raises(Http2Error, match="before the stream was open"):
        end.feed(End(is_caller=True).output + frame(http2.DATA, 0, 1, message_prefix(LIMIT)))


def test_headers_may_come_in_pieces_with_padding_and_unknown_frames_are_ignored():
    encoded, end = End(True).http2.headers(RESPONSE, False)[9:], End(is_caller=True)
    pieces = block((http2.HEADERS, http2.PADDED, b"\2" + encoded[:3] + b"\0\0"), (http2.CONTINUATION, http2.END_HEADERS, encoded[3:]))
    end.feed(SERVER_OPENING + frame(77, 0, 0, b"new") + pieces)
    assert end.headers == [RESPONSE]
    with pytest.raises(EndedError):
        end.feed(block((http2.HEADERS, http2.END_HEADERS | http2.END_STREAM, b"")))


def test_the_window_is_renewed_before_it_is_used_up():
    talk, size = Talk(0), 90_000
    data = memoryview(frame(http2.DATA, 0, 1, (message_prefix(size) + bytes(size)) * 10))
    for _ in range(http2.WINDOW_BYTES // 2 // len(data)):
        talk.ours.http2.feed(data, len(data))
        talk.ours.messages.clear()
    before = talk.peer.local_flow_control_window(1)
    talk.exchange()
    assert talk.peer.local_flow_control_window(1) - before >= http2.WINDOW_BYTES // 4


def test_only_our_own_opening_asks_for_one_stream():
    other = H2Connection()
    other.initiate_connection()
    for opening, wanted in ((CALLER_OPENING, True), (other.data_to_send(), False), (PREFACE + frame(http2.SETTINGS, 0, 0), False), (b"GET", False)):
        answers = [asks_for_one_stream(opening[:size]) for size in range(1, len(opening) + 1)]
        assert answers[-1] is wanted and set(answers) <= {None, wanted}
