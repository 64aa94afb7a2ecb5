"""Reads the addresses, login and TLS of a cluster from what a user gives: arguments or flags, a URL, a context, or a properties file."""
