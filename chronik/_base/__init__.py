"""Exceptions, addresses and small helpers that all layers share, the Kafka library included. Private; knows neither Raft nor Kafka."""
