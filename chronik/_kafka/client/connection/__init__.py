"""Connections to brokers: addresses, logins, TLS, and the metadata that says which broker to ask."""
