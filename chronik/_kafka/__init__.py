"""The Kafka library: codec, record format and client. Private: its names may change in any release.

Users' programs import it, so it imports nothing of the broker (docs/adr/0097).
"""
