"""Logins, ACLs and quotas, as far as clients and the broker share them. The broker enforces them in `broker/security`."""
