"""Schedules: functions that run once for each tick, in any number of processes (docs/adr/0143)."""
