"""Keeps the state of each job of one queue. This layer is pure: it reads no log and no clock."""
