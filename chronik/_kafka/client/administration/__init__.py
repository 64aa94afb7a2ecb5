"""Requests that describe or change topics, groups, users and rights."""
