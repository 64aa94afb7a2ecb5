"""Configuration: `load` reads and checks all sources, and `node_config` resolves them into one `broker.config.NodeConfig` (ADR 10)."""

from cli.config.loading import find_file, load
from cli.config.resolve import node_config
from cli.config.settings import ConfigError, Settings, nearest

__all__ = ["ConfigError", "Settings", "find_file", "load", "nearest", "node_config"]
