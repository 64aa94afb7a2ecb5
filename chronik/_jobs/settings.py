"""Defines the names and values that mean the same to brokers and clients in topics, groups and their settings. `limits` has those of limits."""

UNREAD_MS = 100 * 365 * 86_400_000
"""As its retention.ms, this marks a topic that keeps everything until a group reads it."""
PAUSED_TOPICS = "share.paused.topics"
"""This setting of a group lists the topics that deliver no jobs to it."""
ALL_TOPICS = "*"
"""In `PAUSED_TOPICS`, this element pauses the whole group."""
SCHEDULE_PREFIX = "schedule."
"""The topic and the group of a schedule have the same name, which begins with this."""
