"""Names the reasons why due jobs wait. Leaders find them, and the command, the console and the metrics show them."""

from enum import StrEnum


class Obstacle(StrEnum):
    """An obstacle keeps due jobs waiting; members that are busy are none. The admin API and the metrics show these values."""

    NEVER_READ = "never_read"
    NO_MEMBERS = "no_members"
    NO_LEADER = "no_leader"
    MEMBER_LIMIT = "member_limit"
    SESSION_LIMIT = "session_limit"
    GROUP_LIMIT = "group_limit"
    LOCK_LIMIT = "lock_limit"
    KEY_LIMIT = "key_limit"
    RUN_LIMIT = "run_limit"
    DYING_JOBS = "dying_jobs"
    OPEN_TRANSACTION = "open_transaction"
    DEAD_LETTER_TOPIC = "dead_letter_topic"
    DISK_FULL = "disk_full"
    LONG_RUNNING = "long_running"
    KEY_BLOCKED = "key_blocked"
    PAUSED = "paused"
    REPLACED_TOPIC = "replaced_topic"
    NO_COORDINATOR = "no_coordinator"
    RATE_LIMIT = "rate_limit"
    KEY_CONCURRENCY = "key_concurrency"
    KEY_ORDER = "key_order"
    KEY_LATEST = "key_latest"


CHOSEN_OBSTACLES = frozenset((Obstacle.RATE_LIMIT, Obstacle.KEY_CONCURRENCY, Obstacle.KEY_ORDER, Obstacle.KEY_LATEST))
"""These are the group's own limits. Jobs that wait for them are no fault."""
