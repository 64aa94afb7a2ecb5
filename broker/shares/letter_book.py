"""The book of a dead-letter partition: a queue without members or coordinator, whose unfinished records are the open letters (docs/adr/0140). Pure.

One book serves all groups that share the topic. The failure of a run is the label of its group, followed by its exception.
"""

from __future__ import annotations

from hashlib import blake2b

from broker.metadata.image import MetadataImage, TopicImage
from broker.settings.share_groups import BOOK_PREFIX, TAKES_LETTERS
from broker.shares.window import Window
from chronik._jobs.dead_letters import LETTER_HOLD, origin_of, reason_of
from chronik._jobs.queries import LABEL_CHARACTERS, letter_exception
from chronik._kafka.records.builder import rebuilt
from chronik._kafka.records.reader import read_batch
from wal.entry import Buffer


def book_of(topic_id: bytes) -> str:
    """Return the name that it has among the share groups of a partition."""
    return BOOK_PREFIX + topic_id.hex()


def is_book(group: str) -> bool:
    return group.startswith(BOOK_PREFIX)


def label_of(group: str) -> str:
    return blake2b(group.encode(), digest_size=LABEL_CHARACTERS // 2).hexdigest()


def takes_letters(topic: TopicImage | None) -> bool:
    return topic is not None and topic.configs.get(TAKES_LETTERS, "").strip().lower() == "true"


def holds_letters(topic: TopicImage) -> bool:
    """Whether retention spares open letters. By default, only a limit that was set on the topic itself deletes them."""
    choice = topic.configs.get(LETTER_HOLD, "auto").strip().lower()
    if choice != "auto":
        return choice == "true"
    return takes_letters(topic) and all(int(topic.configs.get(name, -1)) < 0 for name in ("retention.ms", "retention.bytes"))


def book_holds(book: str, image: MetadataImage) -> bool:
    try:
        topic = image.topics_by_id.get(bytes.fromhex(book.removeprefix(BOOK_PREFIX)))
    except ValueError:
        return False  # a client has made the name up
    return topic is None or holds_letters(topic)


class LetterWindow(Window):
    """Finds the runs of a book. Records that are no letters get none."""

    def may_hold_back(self) -> bool:
        return True

    def _search_batch(self, batch: Buffer, plain: bytes, offsets: range, wall_ms: int, topic: str) -> None:
        for record in read_batch(rebuilt(batch, 0, plain, 0)):
            origin = origin_of(record)
            if origin is not None and record.offset in offsets:
                self._add(record.offset, record.offset + 1, 0, label_of(origin.group) + letter_exception(reason_of(record)))
